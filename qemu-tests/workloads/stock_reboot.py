#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""An administrator who reboots node2 with `pmigctl reboot`. This script is on node1, and is the client."""

import json
import shlex
import smtplib
import socket
import subprocess
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial

from home_harness import HERE, ask, main, main_pid, pmigctl, run, until, write
from stock_maintenance import (
    CLIENT_TIMEOUT,
    PG_VERSION,
    PSQL,
    REDIS,
    SERVER,
    SERVICE_ADDRESS,
    Check,
    compose,
    incus,
    lxc,
    postgres,
    shown,
    site,
    steady_client,
    temporary_file,
    tmux,
)

ADDRESS, CLIENT = "10.77.0.12", "10.77.0.11"
DIRECTORY = "/var/lib/pmig/reboot"
OUTPUT = "/var/tmp/reboot.out"
JOBS = "pgrep -l -u user 'tmux|python3|bash' || true"
WRITE_NOTES = "exec cache bash -c 'for place in / /data /dev/shm; do echo $place >$place/note; done'"
Part = Callable[[int, ExitStack], list[Check]]

# The runner is the guest's network manager.
NETWORK = f"[Unit]\nAfter=network-pre.target\n[Service]\nExecStartPost=ip address replace {SERVICE_ADDRESS}/24 dev eth0\n"
# The resets of all but the agent, and the ICMP errors that quote a packet of TCP. "Host unreachable" prompts a peer (RFC 6069).
REFUSALS = f"""table ip refusals {{
    chain input {{
        type filter hook input priority 0
        ip saddr {{ {ADDRESS}, {SERVICE_ADDRESS} }} tcp sport != 7788 tcp flags rst counter
        ip saddr {{ {ADDRESS}, {SERVICE_ADDRESS} }} icmp type destination-unreachable icmp code != host-unreachable @th,136,8 6 counter
    }}
}}"""
FIREWALL = """flush ruleset
table inet filter {
    chain input {
        type filter hook input priority 0; policy drop
        ct state established,related accept
        iifname != eth0 accept
        th dport { 22, 25, 80, 5432, 6379, 6380, 7600, 7788 } accept
    }
}
"""
# The runner mounts the modules of an older kernel too late.
LOAD_NFTABLES = "ExecStartPre=/bin/sh -c 'modprobe nft_ct || { mount /dev/vdc /usr/lib/modules/%v && modprobe nft_ct; }'"
LEDGER = """import socket, sqlite3
database = sqlite3.connect("/var/tmp/ledger.db", autocommit=True)
database.execute("create table entries (n)")
client = socket.create_server(("", 7600)).accept()[0]
while client.recv(99):
    client.sendall(b":%d" % database.execute("insert into entries values (1)").lastrowid)
"""


def prepare_boot() -> None:
    """Also counts the packets with which the server would refuse its clients."""
    write(SERVER, "/etc/systemd/system/pmig-runner.service.d/network.conf", NETWORK)
    # It also mounts the disk that has the module of the running kernel.
    write(SERVER, "/etc/modprobe.d/pmig.conf", "install pmig mount -r /dev/vdb /mnt && insmod /mnt/pmig.ko && umount /mnt\n")
    run(SERVER, f"ip address replace {SERVICE_ADDRESS}/24 dev eth0 && systemctl daemon-reload")
    write(0, "/tmp/refusals.nft", REFUSALS)
    run(0, "nft -f /tmp/refusals.nft && sysctl -q net.ipv4.tcp_syn_retries=15")


def prepare() -> None:
    prepare_boot()
    # As behind a router. On its own segment, a `connect` to a host that is down fails without any packet.
    hardware = run(SERVER, "cat /sys/class/net/eth0/address")
    for address in (ADDRESS, SERVICE_ADDRESS):
        run(0, f"ip neighbour replace {address} lladdr {hardware} dev eth0 nud permanent")


def await_boot() -> dict:
    """Returns what `pmigctl status` says about the reboot."""
    run(SERVER, f"while test -e {DIRECTORY} && ! systemctl --quiet is-failed pmig-resume; do sleep 1; done")
    until(SERVER, "! systemctl show --value --property ActiveState pmig-resume | grep -q ing$ && pmigctl status")
    assert run(SERVER, f"find /etc/systemd/system.attached {DIRECTORY} -type f 2>/dev/null; true") == "", journal()
    return pmigctl(SERVER, "status").get("reboot", {})


def journal() -> str:
    return run(SERVER, "journalctl --boot --unit pmig-guard --unit pmig-resume --unit pmig-agent --output short-monotonic --lines 60")


def reboot(command: str = "pmigctl reboot", verb: str = "reboot-by") -> dict:
    ask("show", SERVER, f"node2# {command}")
    ask(verb, SERVER, f"{command} &>{OUTPUT} || {{ cat {OUTPUT}; false; }}")
    for line in run(SERVER, f"cat {OUTPUT}").splitlines():
        ask("show", SERVER, line)
    return await_boot()


def keeps(parts: list[Part], *reboots: Callable[[], dict]) -> None:
    prepare()
    with ExitStack() as stack:
        checks = [check for part in parts for check in part(0, stack)]
        jobs = run(SERVER, JOBS)
        for step in reboots:
            outcome = step()
            assert outcome.get("kept") and not outcome["lost"] and not outcome["faults"], (outcome, journal())
            print(f"RESULT {len(outcome['kept'])} workloads, pause {outcome['pause_ms']} ms")
            shown(SERVER, "pmigctl status")
            for check in checks:
                check(SERVER)
            counters = run(0, "nft list table ip refusals")
            assert counters.count("packets 0 ") == 2, counters
            assert run(SERVER, JOBS) == jobs


def same_pid(unit: str) -> Check:
    pid = main_pid(SERVER, unit)

    def check(host: int) -> None:
        assert main_pid(host, unit) == pid, unit
        run(host, f"test $(grep ^NSpid /proc/{pid}/status | wc -w) = 2 && test -z \"$(systemctl show --value -p DropInPaths {unit} | grep zz-pmig)\"")

    return check


def start_redis() -> None:
    run(SERVER, "printf '%s\\n' 'bind * -::*' 'protected-mode no' 'appendonly yes' >>/etc/redis/redis.conf")
    shown(SERVER, f"systemctl --quiet enable --now {REDIS}")


def pushes(port: int, stack: ExitStack) -> Check:
    """A client with one connection, which adds to a list all the time."""
    client = stack.enter_context(socket.create_connection((ADDRESS, port), CLIENT_TIMEOUT))

    def push() -> int:
        client.sendall(b"rpush numbers 1\r\n")
        return int(client.recv(99)[1:])

    is_served = stack.enter_context(steady_client(push))
    return lambda _: is_served()


def redis(_spare: int, stack: ExitStack) -> list[Check]:
    start_redis()

    def connect() -> int:
        with socket.create_connection((ADDRESS, 6379), CLIENT_TIMEOUT) as client:
            client.sendall(b"incr connections\r\n")
            return int(client.recv(99)[1:])

    is_served = stack.enter_context(steady_client(connect))
    return [same_pid(REDIS), pushes(6379, stack), lambda _: is_served()]


def outgoing(_spare: int, stack: ExitStack) -> list[Check]:
    """A job that has connected to this host, and counts its requests in files that a boot deletes."""
    listener = stack.enter_context(socket.create_server((CLIENT, 7500)))
    job = f"exec 3<>/dev/tcp/{CLIENT}/7500 4>/tmp/open; while read -u 3; do echo >&4; echo >>/dev/shm/closed; cat /tmp/open /dev/shm/closed | wc -l >&3; done"
    run(SERVER, f"systemd-run --scope runuser -u user -- env -C / setsid --fork bash -c {shlex.quote(job)} </dev/null &>/dev/null")
    connection = stack.enter_context(listener.accept()[0])

    def request() -> int:
        connection.sendall(b"\n")
        return int(connection.recv(99)) // 2

    is_served = stack.enter_context(steady_client(request))
    return [lambda _: is_served()]


def firewall(_spare: int, _: ExitStack) -> list[Check]:
    write(SERVER, "/etc/nftables.conf", FIREWALL)
    write(SERVER, "/etc/systemd/system/nftables.service.d/modules.conf", f"[Service]\n{LOAD_NFTABLES}\n")
    run(SERVER, "systemctl enable --now nftables")
    return [lambda host: print(run(host, "nft list chain inet filter input | grep 'policy drop'"))]


def cron(_spare: int, _: ExitStack) -> list[Check]:
    write(SERVER, "/etc/cron.d/task", "@reboot root echo started >>/var/tmp/task; sleep infinity\n")
    run(SERVER, "systemctl enable --now cron")
    task = "pgrep --cgroup /system.slice/cron.service -x sleep"
    until(SERVER, task)
    pid = run(SERVER, task)

    def runs_on(host: int) -> None:
        assert (run(host, task), run(host, "cat /var/tmp/task")) == (pid, "started")
        run(host, "test -e /run/crond.reboot")

    return [same_pid("cron"), runs_on]


def database(spare: int, stack: ExitStack) -> list[Check]:
    """PostgreSQL, with a client that has one connection."""
    run(SERVER, "echo \"listen_addresses = '*'\" >>/etc/postgresql-common/createcluster.conf")
    checks = postgres(spare, stack)
    run(SERVER, f"echo 'host all all {CLIENT}/32 trust' >>/etc/postgresql/{PG_VERSION}/main/pg_hba.conf")
    run(SERVER, f"systemctl reload postgresql@{PG_VERSION}-main && {PSQL} 'create table remote ()'")
    command = ["psql", "-Atq", "-v", "ON_ERROR_STOP=1", "-h", ADDRESS, "-U", "postgres"]
    client = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))

    def insert() -> int:
        print("insert into remote default values; select count(*) from remote;", file=client.stdin, flush=True)
        return int(client.stdout.readline())

    is_served = stack.enter_context(steady_client(insert))
    return [*checks, lambda _: is_served()]


def postfix(_spare: int, stack: ExitStack) -> list[Check]:
    run(SERVER, f"postconf inet_interfaces=all mynetworks={CLIENT} smtpd_peername_lookup=no && systemctl enable --now postfix")
    until(SERVER, "ss -Hltn sport 25 | grep -q .")
    run(0, "nft flush table ip refusals && nft -f /tmp/refusals.nft")
    client, accepted = stack.enter_context(smtplib.SMTP(ADDRESS, local_hostname="node1", timeout=CLIENT_TIMEOUT)), []

    def send() -> int:
        accepted.append(client.sendmail("root@localhost", "root@localhost", "Subject: remote\r\n\r\n"))
        return len(accepted)

    is_served = stack.enter_context(steady_client(send))

    def delivers(host: int) -> None:
        subject = f"Subject: {time.monotonic_ns()}"
        run(host, f"echo '{subject}' | sendmail user")
        until(host, f"grep -q '{subject}' /var/mail/user")
        is_served()
        until(host, f"test $(cat /var/mail/* | grep -c '^Subject: remote') -ge {len(accepted)}")

    return [same_pid("postfix"), delivers]


def supervised(_spare: int, stack: ExitStack) -> list[Check]:
    """An application with SQLite, under supervisor."""
    write(SERVER, "/srv/ledger.py", LEDGER)
    write(SERVER, "/etc/supervisor/conf.d/ledger.conf", "[program:ledger]\ncommand=python3 /srv/ledger.py\nuser=www-data\n")
    run(SERVER, "systemctl enable --now supervisor")
    until(SERVER, "ss -Hltn sport 7600 | grep -q . && supervisorctl status ledger | grep RUNNING")
    pid = run(SERVER, "supervisorctl pid ledger")

    def is_supervised(host: int) -> None:
        assert run(host, "supervisorctl pid ledger") == pid
        assert run(host, "sqlite3 -readonly -cmd '.timeout 60000' /var/tmp/ledger.db 'pragma integrity_check'") == "ok"

    return [same_pid("supervisor"), pushes(7600, stack), is_supervised]


def cache(engine: str, start: str, image: str, policy: str, describe: str, stack: ExitStack) -> list[Check]:
    """A container with redis behind its engine's NAT. `describe` are the arguments of an `inspect` whose output must not change."""
    options = f"--name cache --restart {policy} --publish 6380:6379 --volume data:/data"
    run(SERVER, f"{start} {options} {image} redis-server --protected-mode no --hz 1 --dir /data --appendonly yes")
    run(SERVER, f"{engine} {WRITE_NOTES}")
    until(0, f"redis-cli -h {ADDRESS} -p 6380 ping | grep PONG")
    run(0, "nft flush table ip refusals && nft -f /tmp/refusals.nft")
    before = run(SERVER, f"{engine} inspect {describe}")

    def is_same(host: int) -> None:
        assert (now := run(host, f"{engine} inspect {describe}")) == before, (before, now)
        assert has_notes(engine, "/", "/data", "/dev/shm")

    return [pushes(6380, stack), is_same]


def published(_spare: int, stack: ExitStack) -> list[Check]:
    """A container of the image of `compose`."""
    describe = "--format '{{.Id}} {{.Created}} {{.NetworkSettings.Ports}} {{.HostConfig.RestartPolicy.Name}}' cache"
    return cache("docker", "docker run --detach", "shop", "unless-stopped", describe, stack)


def busy_containerd(_spare: int, _: ExitStack) -> list[Check]:
    """Once, containerd cannot reach the shim that pmig has started, and starts its own."""
    shim, armed = "containerd-shim-runc-v2", "/var/tmp/bypass"
    bypass = f'case "$PWD $*" in /run/*/moby/*start) rm {armed} 2>/dev/null && rm "$(ls -t /run/containerd/s/* | head -1)"; esac'
    write(SERVER, f"/usr/local/bin/{shim}", f'#!/bin/sh\n{bypass}\nexec /usr/bin/{shim} "$@"\n')
    run(SERVER, f"chmod +x /usr/local/bin/{shim} && touch {armed}")

    def was_repeated(host: int) -> None:
        assert "containerd has bypassed the shim" in run(host, "journalctl --boot --unit 'pmig*' --output cat")
        assert run(host, "pgrep -c containerd-shim") == run(host, "docker ps --quiet | wc -l")

    return [was_repeated]


def podman(_spare: int, stack: ExitStack) -> list[Check]:
    """Two containers. `cache` has not the first address, which a plain start would give it."""
    run(SERVER, f"{HERE}/make_root.sh /var/tmp/box bash sleep redis-server && tar -cC /var/tmp/box . | podman import - box")
    run(SERVER, "systemctl unmask podman-restart && systemctl enable --now podman-restart && podman run --rm box sleep 0")
    start = "env -u INVOCATION_ID podman run --detach"
    run(SERVER, f"{start} --name idle box sleep infinity")
    describe = "--format '{{.Id}} {{.State.Status}} {{.State.StartedAt}} {{.NetworkSettings.IPAddress}} {{.HostConfig.RestartPolicy.Name}}' cache idle"
    return cache("podman", start, "box", "always", describe, stack)


def compose_unit(_spare: int, stack: ExitStack) -> list[Check]:
    """Units that run `docker compose up` and `docker run` in the foreground."""
    run(SERVER, "systemctl enable --now docker")
    run(SERVER, f"{HERE}/make_root.sh /var/tmp/box redis-server && tar -cC /var/tmp/box . | docker import - box")
    redis = {"image": "box", "command": "redis-server --protected-mode no --hz 1", "ports": ["6380:6379"]}
    write(SERVER, "/srv/box/compose.yaml", json.dumps({"services": {"redis": redis}}))
    unit = "[Unit]\nAfter=docker.service\n[Service]\nWorkingDirectory=/srv/box\nExecStart=docker compose up\n[Install]\nWantedBy=multi-user.target\n"
    write(SERVER, "/etc/systemd/system/box.service", unit)
    write(SERVER, "/etc/systemd/system/plain.service", unit.replace("compose up", "run --name plain box redis-server --hz 1"))
    run(SERVER, "systemctl enable --now box plain")
    until(SERVER, "docker logs plain | grep -q Ready")
    until(0, f"redis-cli -h {ADDRESS} -p 6380 ping | grep PONG")
    run(0, "nft flush table ip refusals && nft -f /tmp/refusals.nft")
    container = run(SERVER, "docker ps --quiet")

    def is_supervised(host: int) -> None:
        until(host, "systemctl is-active box && systemctl is-active plain")
        assert run(host, "docker ps --all --quiet") == container

    return [pushes(6380, stack), is_supervised]


def has_notes(engine: str, *places: str) -> bool:
    return all(run(SERVER, f"{engine} exec cache bash -c 'echo $(<{place}/note)'") == place for place in places)


def keeps_container(engine: str, parts: list[Part], policy: str) -> None:
    """After a second reboot, with a damaged checkpoint, `cache` runs anew with its files."""
    keeps(parts, reboot)
    length = f"redis-cli -h {ADDRESS} -p 6380 llen numbers"
    written, pid = run(0, length), run(SERVER, f"{engine} inspect --format {{{{.State.Pid}}}} cache")
    damage = f"dd if=/dev/urandom of={DIRECTORY}/{pid}.pmig bs=4k seek=1 count=1 conv=notrunc"
    write(SERVER, "/etc/systemd/system/pmig-guard.service.d/damage.conf", f"[Service]\nExecStartPre={damage}\n")
    outcome = reboot()
    assert outcome["kept"] and ["checkpoint-damaged" in lost["cause"] for lost in outcome["lost"]] == [True], (outcome, journal())
    until(0, f"{length} | grep -x {written}")
    assert has_notes(engine, "/", "/data")
    assert run(SERVER, f"{engine} inspect --format {{{{.HostConfig.RestartPolicy.Name}}}} cache") == policy


def keeps_server_then_falls_back() -> None:
    """After a second reboot, without the module, each service and container runs anew with its data."""
    keeps(WHOLE_SERVER, upgrade)
    counts = (
        "mariadb -Ne 'select count(*) from site.visits'",
        f"{PSQL} 'select count(*) from remote'",
        "sqlite3 -readonly /var/tmp/ledger.db 'select count(*) from entries'",
        "docker exec cache redis-cli -e llen numbers",
        "docker ps --quiet | sort | xargs",
        "incus list --format csv --columns ns",
        "pgrep -cx 'mariadbd|master|supervisord'",
        "systemctl is-active cron",
    )
    before = [run(SERVER, count) for count in counts]
    write(SERVER, "/etc/systemd/system/pmig-guard.service.d/unload.conf", "[Service]\nExecStartPre=rmmod pmig\n")
    outcome = reboot()
    assert not outcome["kept"] and all("not loaded" in lost["cause"] and not lost["not_started"] for lost in outcome["lost"]), outcome
    for count, value in zip(counts, before, strict=True):
        until(SERVER, f'test "$({count})" = {shlex.quote(value)}')
    until(0, f"curl -fsS http://{SERVICE_ADDRESS}/visit.php | grep -x {int(before[0]) + 1}")


def by_kexec() -> dict:
    """Goes to the newest kernel, although the guest's disks and command line remain those of the old one."""
    old = run(SERVER, "uname -r")
    release = run(SERVER, f"ls /usr/lib/modules | grep -vxF {old}")
    runner = "cp /run/pmig-runner runner && echo runner | busybox cpio -o -H newc"
    install = f"cp /mnt/vmlinuz /boot/vmlinuz-{release} && ({runner}) | cat /mnt/initramfs.cpio - >/boot/initrd.img-{release}"
    run(SERVER, f"mount -t virtiofs shared /mnt && cd /var/tmp && {install} && cp /mnt/pmig.ko /boot && umount /mnt")
    write(SERVER, "/etc/modprobe.d/pmig.conf", "install pmig insmod /boot/pmig.ko\n")
    write(SERVER, "/etc/systemd/system/pmig-runner.service.d/modules.conf", f"[Service]\nExecStartPost=-umount /usr/lib/modules/{release}\n")
    outcome = reboot("pmigctl reboot --kexec")
    assert run(SERVER, "uname -r") == release
    # The boot protocol's ID of the loader.
    run(SERVER, "test $(($(cat /proc/sys/kernel/bootloader_type) >> 4)) = 13")
    return outcome


def from_tmux() -> dict:
    window = "systemd-run --scope tmux new-session -d -s admin </dev/null &>/dev/null"
    outcome = reboot(f"{window} && tmux send-keys 'pmigctl reboot; echo status $?' Enter")
    assert not outcome["lost"], (outcome, journal())
    pane = run(SERVER, "tmux capture-pane -p -J -S -")
    assert "so that tmux: server" in pane and "status 0" in pane, pane
    return outcome


def by_systemctl(settings: str = "PMIG_REBOOT=yes") -> dict:
    run(SERVER, "mkdir -p /var/log/journal && journalctl --flush")
    run(SERVER, f"printf '%s\\n' {settings} >>/etc/default/pmig && systemctl start pmig-drain")
    outcome = reboot("systemctl reboot")
    assert outcome, run(SERVER, "journalctl --boot -1 --unit pmig-drain --unit pmig-agent --lines 40")
    return outcome


def by_drain() -> dict:
    """A host on its own, which saves what it would drain."""
    run(SERVER, "rm -r /etc/pmig/trust && systemctl restart pmig-agent")
    outcome = by_systemctl("PMIG_DRAIN_CHECKPOINT=/var/lib/pmig/drained PMIG_DRAIN_OPTIONS=--system")
    assert run(SERVER, "ls -A /var/lib/pmig/drained") == ""
    return outcome


def tells_of_shutdown() -> None:
    """What a shutdown cannot keep is told after the boot, with and without other work."""
    prepare()
    for kept in ([], [f"{REDIS}.service"]):
        run(SERVER, "systemd-run --unit monitor busctl monitor")
        until(SERVER, "ss -xp | grep -q busctl")
        outcome = by_systemctl()
        assert outcome["kept"] == kept and ["busctl" in fault for fault in outcome["faults"]] == [True], outcome
        assert outcome["faults"][0] in shown(SERVER, "pmigctl status") and "has not kept" in run(SERVER, "cat /run/motd.d/pmig")
        start_redis()
    assert not reboot("pmigctl reboot")["faults"]


def changed_address() -> None:
    """A service whose address is gone after the boot starts anew, with its data."""
    prepare()
    start_redis()
    run(SERVER, "ip address add 10.77.0.99/24 dev eth0")
    with socket.create_connection(("10.77.0.99", 6379), CLIENT_TIMEOUT) as client:
        client.sendall(b"set note kept\r\n")
        assert client.recv(99) == b"+OK\r\n"
        outcome = reboot()
    assert ["10.77.0.99" in lost["cause"] for lost in outcome["lost"]] == [True], (outcome, journal())
    until(0, f"redis-cli -h {ADDRESS} get note | grep -x kept")


def refuses() -> None:
    """It changes nothing while a workload would be restarted."""
    run(SERVER, "systemd-run --unit monitor busctl monitor")
    until(SERVER, "ss -xp | grep -q busctl")
    pid, boot = main_pid(SERVER, "monitor"), run(SERVER, "cat /proc/sys/kernel/random/boot_id")
    code, text = ask("run", SERVER, "pmigctl reboot --except monitr.service")
    assert code != 0 and "no unit monitr.service" in text, text
    code, text = ask("run", SERVER, "pmigctl reboot")
    assert code == 4 and f"--except {pid}" in text, text
    plan = json.loads(run(SERVER, f"pmigctl --json reboot --dry-run --except {pid} 2>/dev/null"))
    assert [work["name"] for work in plan["kept"]] == [f"{REDIS}.service"] and plan["excepted"] == [f"busctl ({pid})"], plan
    assert run(SERVER, "systemctl stop monitor; cat /proc/sys/kernel/random/boot_id") == boot
    assert not pmigctl(SERVER, "status")["drained"]


def failures() -> None:
    """Whatever fails, redis runs once afterwards with all that it has acknowledged, and a job's checkpoint is kept."""
    prepare()
    start_redis()
    refuses()
    written = []

    def has_data() -> None:
        until(SERVER, "redis-cli ping | grep PONG")
        assert run(SERVER, "redis-cli lrange numbers 0 -1").split() == written
        assert run(SERVER, "pgrep -x redis-server") == str(main_pid(SERVER, REDIS))
        written.append(str(len(written)))
        run(SERVER, f"redis-cli rpush numbers {written[-1]} && sync")

    def before_guard(command: str) -> None:
        """Runs a command once, early in the next boot."""
        drop_in = "/etc/systemd/system/pmig-guard.service.d/once.conf"
        write(SERVER, "/root/once", f"rm {drop_in} && sync && {command}\n")
        write(SERVER, drop_in, "[Service]\nExecStartPre=/bin/sh /root/once\n")

    def restarts(cause: str, outcome: dict) -> dict:
        lost = {entry["name"]: entry for entry in outcome["lost"]}
        assert cause in lost[f"{REDIS}.service"]["cause"] and "has not kept" in run(SERVER, "cat /run/motd.d/pmig"), outcome
        has_data()
        return lost

    def reset_when(condition: str) -> None:
        run(SERVER, "systemd-run --unit pmig-asks pmigctl reboot")
        run(SERVER, f"until {condition}; do sleep 0.01; done; pkill -STOP --oldest -x pmigctl; sync")
        ask("crash", SERVER)

    has_data()
    pid = main_pid(SERVER, REDIS)
    run(SERVER, "mkdir /var/tmp/full && fallocate -l $(($(stat -f -c '%f * %S' /) - (2 << 20))) /var/tmp/full/file; true")
    code, text = ask("run", SERVER, "pmigctl reboot; status=$?; rm -r /var/tmp/full; exit $status")
    assert code != 0 and "checkpoint-unwritable" in text and main_pid(SERVER, REDIS) == pid, text
    has_data()

    reset_when(f"test -e /etc/systemd/system.attached/{REDIS}.service.d/zz-pmig-fence.conf")
    restarts("before the work was saved", await_boot())

    pid = main_pid(SERVER, REDIS)
    reset_when(f"test -e {DIRECTORY}/commit.json")
    assert await_boot()["kept"] == [f"{REDIS}.service"] and main_pid(SERVER, REDIS) == pid, journal()
    has_data()

    job = int(run(SERVER, "systemd-run --quiet --scope setsid --fork sleep infinity </dev/null &>/dev/null; until pgrep -fx 'sleep infinity'; do :; done"))
    before_guard(f"dd if=/dev/urandom of={DIRECTORY}/{pid}.pmig bs=4k seek=1 count=1 conv=notrunc")
    outcome = reboot()
    restarts("checkpoint-damaged", outcome)
    assert outcome["kept"] == [f"sleep ({job})"], outcome

    before_guard("rmmod pmig")
    checkpoint = restarts("not loaded", reboot())[f"sleep ({job})"]["checkpoint"]
    assert pmigctl(SERVER, f"restore --detach {checkpoint}")["pid"] == job

    write(SERVER, "/etc/systemd/system/pmig-resume.service.d/once.conf", "[Service]\nExecStartPre=/bin/sh -c 'rm /etc/systemd/system/pmig-resume.service.d/once.conf; sync; sleep infinity'\n")
    ask("reboot-by", SERVER, "pmigctl reboot")
    until(SERVER, "test ! -e /etc/systemd/system/pmig-resume.service.d/once.conf && sync")
    ask("crash", SERVER)
    restarts("again during the restore", await_boot())


def longest_wait(way: Callable[[], dict]) -> float:
    """Returns how long a client of redis waits at most during a `way` to reboot. It connects again at once."""
    is_over = threading.Event()

    def ask_steadily() -> float:
        client, longest, answered = None, 0.0, time.monotonic()
        while not is_over.wait(0.05) or client is None:
            try:
                client = client or socket.create_connection((ADDRESS, 6379), 0.2)
                client.settimeout(CLIENT_TIMEOUT)
                client.sendall(b"incr requests\r\n")
                if not (reply := client.recv(99)):
                    client = None
            except OSError:
                client, reply = None, b""
            if reply.startswith(b":"):
                longest, answered = max(longest, time.monotonic() - answered), time.monotonic()
        return longest

    with ThreadPoolExecutor() as pool:
        waits = pool.submit(ask_steadily)
        outcome = way()
        assert not outcome.get("lost"), outcome
        # It has loaded its data, and has answered the client.
        until(SERVER, "redis-cli ping | grep PONG")
        until(SERVER, f"test $(redis-cli get requests) -gt $(({run(SERVER, 'redis-cli get requests')} + 1))")
        is_over.set()
    return waits.result()


def fill_redis(mib: int) -> None:
    run(SERVER, "! grep -x 'appendonly yes' /etc/redis/redis.conf || { sed -i /^appendonly.yes/d /etc/redis/redis.conf && systemctl restart redis-server; }")
    fill = f"for n = 1, {mib * 1024} do redis.call('set', n, string.rep(redis.sha1hex(n), 25)) end"
    run(SERVER, f"redis-cli eval {shlex.quote(fill)} 0")


def waits(*sizes: int) -> None:
    """Prints the longest wait under `pmigctl reboot` and under `systemctl reboot`, with so many MiB in redis."""
    prepare()
    start_redis()
    for mib in sizes:
        fill_redis(mib)
        for command in ("pmigctl reboot", "systemctl reboot", "systemctl reboot", "pmigctl reboot"):
            print(f"RESULT {mib} MiB, {command}: {longest_wait(partial(reboot, command)):.1f} s")
        assert int(run(SERVER, "redis-cli dbsize")) == mib * 1024 + 1


WHOLE_SERVER: list[Part] = [firewall, incus, compose, published, database, postfix, supervised, cron, tmux, outgoing, site]
upgrade = partial(reboot, verb="upgrade-by")
if __name__ == "__main__":
    main(
        {
            "one_service": partial(keeps, [redis], upgrade),
            "jobs": partial(keeps, [tmux, temporary_file, outgoing], by_systemctl, from_tmux, by_kexec),
            "drained": partial(keeps, [redis, outgoing], by_drain),
            "failures": failures,
            "shutdown": tells_of_shutdown,
            "changed_address": changed_address,
            "lxc": partial(keeps, [lxc], reboot),
            "docker": partial(keeps_container, "docker", [compose, published, busy_containerd], "unless-stopped"),
            "podman": partial(keeps_container, "podman", [podman], "always"),
            "waits": waits,
            "server": keeps_server_then_falls_back,
            "compose_unit": partial(keeps, [compose_unit], reboot, reboot),
            "server_by_kexec": partial(keeps, WHOLE_SERVER, by_kexec),
        }
    )
