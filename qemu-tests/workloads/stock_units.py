#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""A service is the same unit on its new host, or it is refused."""

import random
import re
import shlex

from home_harness import ask, main, refusals_of, run, try_pmigctl, until

# It erases its environment, as php-fpm does for its title, and sends no keep-alives.
SLEEPER = "/usr/bin/env -i /usr/bin/sleep infinity"
# What `systemctl set-property` takes too.
LIMITS = ["MemoryMax=200M", "IPAddressDeny=any", "TasksMax=77", "CPUWeight=55", "MemoryHigh=150M", "IOWeight=33"]
SETTINGS = [
    "Restart=on-abnormal",
    "RestartSec=7",
    "WatchdogSec=1h",
    "TimeoutStopSec=13",
    "KillMode=mixed",
    "KillSignal=SIGINT",
    "ExecReload=/usr/bin/true",
    "ExecStopPost=/usr/bin/true",
    "Environment=WORD=kept",
    "LimitNOFILE=999",
    "PrivateTmp=yes",
    "RuntimeDirectory=generated",
    "SuccessExitStatus=7",
    "LoadCredential=token",
    "ImportCredential=imported.*",
]
# The properties that describe one host or one start, and no setting.
OF_THE_RUN = re.compile(
    r".*Timestamp.*|InvocationID|ControlGroupId|ExecMainPID|Memory(Current|Peak|Available|SwapCurrent|SwapPeak|ZSwapCurrent)"
    r"|CPUUsageNSec|IO(Read|Write)(Bytes|Operations)|Effective(Memory.*|TasksMax)|Limit(NPROC|SIGPENDING|MEMLOCK)(Soft)?"
)


def write(host: int, path: str, *lines: str) -> None:
    run(host, f"mkdir -p $(dirname {path}) && printf '%s\\n' {shlex.join(lines)} >{path}")


def shown(host: int, unit: str) -> dict[str, list[str]]:
    """Sets are in no particular order, and a command is followed by how it last ran."""
    until(host, f"! systemctl show -p DropInPaths {unit} | grep zz-pmig")
    lines = [re.sub(r" ; start_time=.*", "", line).partition("=") for line in run(host, f"systemctl show {unit}").splitlines()]
    return {name: sorted(value.split()) for name, _, value in lines if not OF_THE_RUN.fullmatch(name)}


def moves_as_it_is(source: int, unit: str) -> None:
    before = shown(source, unit)
    run(source, f"pmigctl migrate {unit} node{2 - source}")
    after = shown(1 - source, unit)
    differences = {name: (before.get(name), after.get(name)) for name in before | after if before.get(name) != after.get(name)}
    assert not differences, differences


def generated(seed: int) -> None:
    """Each setting is in one of the places where an administrator can put it."""
    chance, unit = random.Random(seed), "generated.service"
    places = [f"/etc/systemd/system/{unit}", f"/etc/systemd/system/{unit}.d/edit.conf", f"/run/systemd/system/{unit}.d/runtime.conf"]
    files: dict[str, list[str]] = {place: [] for place in places}
    for setting in SETTINGS:
        files[chance.choice(places)].append(setting)
    files[places[0]].append(f"ExecStart={SLEEPER}")
    for path, lines in files.items():
        write(0, path, "[Service]", *lines)
    for name in ("token", "imported.key"):
        write(0, f"/etc/credstore/{name}", f"secret-{name}")
    limits = chance.sample(LIMITS, len(LIMITS))
    run(0, f"systemctl add-wants multi-user.target {unit} && systemctl start {unit}")
    run(0, f"systemctl set-property {unit} {' '.join(limits[:3])} && systemctl set-property --runtime {unit} {' '.join(limits[3:])}")
    for source in (0, 1):
        moves_as_it_is(source, unit)
        root = f"/proc/$(systemctl show --value -p MainPID {unit})/root"
        found = run(1 - source, f"cat {root}/run/credentials/{unit}/{{token,imported.key}} /sys/fs/cgroup/system.slice/{unit}/memory.max")
        assert found.split() == ["secret-token", "secret-imported.key", str(200 << 20)], found
    assert run(1, f"find /etc/systemd/system /etc/systemd/system.control /run/systemd/system* -path '*{unit}*' ! -type d 2>/dev/null || true") == ""
    write(0, "/etc/credstore/token", "rotated")
    assert "its credential token" in refusals(unit)["service-state"]
    run(0, f"systemctl disable --now {unit} && rm -rf /{{etc,run}}/systemd/system{{,.control}}/{unit}* /etc/credstore/{{token,imported.key}}")


def transient() -> None:
    unit = "passing.service"
    run(0, f"systemd-run --unit {unit} -p Restart=always -p MemoryMax=200M -p DynamicUser=yes -p Slice=passing.slice {SLEEPER}")
    moves_as_it_is(0, unit)
    run(1, f"systemctl kill --signal KILL {unit}")
    until(1, f"test $(systemctl show --value -p NRestarts {unit}) = 1 && systemctl is-active {unit}")
    run(1, f"systemctl stop {unit}")
    for host in (0, 1):
        until(host, f"test ! -e /run/systemd/transient/{unit}")


def refusals(unit: str, code: int = 4) -> dict[str, str]:
    status, answer = try_pmigctl(0, f"migrate --dry-run {unit} node2 2>/dev/null")
    assert status == code and "error" in answer, (status, answer)
    return {refusal["code"]: refusal["object"] for refusal in refusals_of(answer)}


def refused() -> None:
    unit, own = "picky.service", "/etc/systemd/system/picky.service"
    assert refusals("pikcy.service", 3) == {"no-such-unit": "pikcy.service"}
    assert "there is no unit pikcy.service" in ask("run", 0, "pmigctl explain pikcy.service")[1]

    conditions = ["ConditionPathExists=/run/licence", f"AssertPathExists={own}"]
    store = ["FileDescriptorStoreMax=1", "NotifyAccess=all", "ExecReload=/usr/bin/systemd-notify --fd=0 --fdname=kept"]
    write(0, own, "[Unit]", "OnFailure=alarm.service", *conditions, "[Service]", f"ExecStart={SLEEPER}", *store)
    alarm = ("/etc/systemd/system/alarm.service", "[Service]", "ExecStart=/usr/bin/true")
    write(0, *alarm)
    run(0, f"touch /run/licence && systemctl start {unit}")
    assert refusals(unit) == {"service-differs": f"alarm.service (ExecStart in the source's {alarm[0]})"}
    write(1, *alarm)
    assert refusals(unit) == {"service-condition": f"{unit} ({conditions[0]})"}
    run(1, "touch /run/licence")
    run(0, f"pmigctl migrate --dry-run {unit} node2 && systemctl reload {unit}")
    assert refusals(unit) == {"service-state": f"{unit} (its file descriptor store)"}
    run(0, f"systemctl stop {unit}")
    for host in (0, 1):
        run(host, f"rm -f /run/licence {own} {alarm[0]}")


def pulled_in() -> None:
    """It is not enabled itself, and what wants it is disabled on the destination."""
    unit, parent = "pulled.service", "/etc/systemd/system/umbrella.service"
    write(0, f"/etc/systemd/system/{unit}", "[Service]", f"ExecStart={SLEEPER}", "[Install]", "WantedBy=multi-user.target")
    for host in (0, 1):
        write(host, parent, "[Unit]", f"Wants={unit}", "[Service]", "ExecStart=true", "RemainAfterExit=yes", "[Install]", "WantedBy=multi-user.target")
    run(0, f"systemctl enable --now umbrella && pmigctl migrate {unit} node2")
    # As a boot does.
    run(1, f"systemctl stop {unit} && systemctl daemon-reload && systemctl start multi-user.target")
    until(1, f"systemctl is-active {unit}")
    run(1, f"! systemctl is-active umbrella && pmigctl migrate {unit} node1 && test ! -L /etc/systemd/system/multi-user.target.wants/{unit}")
    assert ask("run", 0, f"systemctl is-enabled {unit}")[1] == "disabled"
    run(0, f"systemctl disable --now umbrella {unit} && rm {parent} /etc/systemd/system/{unit}")
    run(1, f"rm {parent}")


def postgres() -> None:
    """A generator makes postgresql.service want each cluster."""
    unit = "postgresql@17-main.service"
    run(0, "pg_createcluster 17 main -- --no-sync")
    run(1, "systemctl disable postgresql")
    run(0, f"systemctl enable postgresql && systemctl start {unit}")
    is_wanted = f"systemctl list-dependencies --all --plain multi-user.target | grep -F {unit}"
    run(0, f"{is_wanted} && pmigctl migrate {unit} node2")
    run(1, f"{is_wanted} && pmigctl migrate {unit} node1")
    until(1, f"! {is_wanted}")
    run(0, f"test $(systemctl is-enabled {unit}) = enabled-runtime && systemctl disable postgresql && systemctl stop {unit} && pg_dropcluster 17 main")


def next_start() -> None:
    """Only a restart on the destination would show these."""
    unit, own, key = "later.service", "/etc/systemd/system/later.service", "/etc/security/later.key"
    write(0, own, "[Service]", "ExecCondition=/usr/bin/test -e /run/permit", f"ExecStart={SLEEPER}", f"LoadCredential=key:{key}", "LimitNOFILE=999")
    for host in (0, 1):
        write(host, key, f"of-{host}")
    run(0, f"touch /run/permit && systemctl start {unit}")
    assert f"systemd gives it {key}, which differs" in refusals(unit)["service-differs"]
    write(1, key, "of-0")

    defaults = "/etc/systemd/system.conf.d/later.conf"
    write(1, defaults, "[Manager]", "DefaultTimeoutStopSec=5")
    assert "DefaultTimeoutStopSec=" in refusals(unit)["service-differs"]
    write(1, defaults, "[Manager]", "DefaultLimitNOFILE=2000")
    run(0, "systemctl set-environment PROXY=here")
    assert "$PROXY" in refusals(unit)["service-differs"]
    run(1, "systemctl set-environment PROXY=here")

    code, text = ask("run", 0, f"pmigctl migrate {unit} node2")
    assert code != 0 and "ExecCondition=" in text, (code, text)
    run(1, f"! systemctl is-active {unit} && touch /run/permit")
    run(0, f"systemctl is-active {unit} && pmigctl migrate {unit} node2")
    run(1, f"systemctl restart {unit} && grep -x of-0 /run/credentials/{unit}/key && systemctl stop {unit}")
    for host in (0, 1):
        run(host, f"rm -f /run/permit {own} {key} {defaults} && systemctl unset-environment PROXY")
    run(0, f"pmigctl set-aside --forget {unit}")


if __name__ == "__main__":
    main({"generated": generated, "transient": transient, "refused": refused, "pulled_in": pulled_in, "postgres": postgres, "next_start": next_start})
