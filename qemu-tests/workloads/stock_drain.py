#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""What a drain of node2 takes along, and what pmig tells its administrator. This script is on node1."""

import json

from home_harness import ask, is_active, main, run, until, write
from stock_maintenance import SERVER, reboot, shown

DRAIN = "pmigctl drain --temporary --system --no-twin --to node1"
PACKAGED = ["redis-server", "nginx", "memcached"]
# Settings that daemons of the host have too. The first is that of Debian's supervisor.
OWN = {"supervising": "KillMode=process", "early": "[Unit]\nDefaultDependencies=no", "resolver": "[Unit]\nBefore=nss-lookup.target", "plain": ""}
UNITS = [*PACKAGED, *OWN]


def start(units: dict[str, str], hosts: tuple[int, ...] = (SERVER,)) -> None:
    for host in hosts:
        for name, settings in units.items():
            write(host, f"/etc/systemd/system/{name}.service", f"[Service]\nExecStart=/bin/sleep infinity\n{settings}\n")
        run(host, f"systemctl daemon-reload && systemctl start {' '.join(units)}")


def is_brief(text: str, units: list[str]) -> None:
    lines = text.splitlines()
    assert len(lines) <= 25, text
    for unit in units:
        assert any(f"{unit}.service" in line.split()[:2] for line in lines), (unit, text)


def forwarding() -> dict[str, object]:
    """Returns its state for each workload that waits on node1 for the recall."""
    away = json.loads(run(SERVER, "pmigctl status --json")).get("away", [])
    return {workload["name"]: workload["forwarding"] for workload in away if workload["is_recallable"] and workload["host"] == "node1"}


def block(host: int) -> None:
    """Rejects new connections to the agent of `host`."""
    rule = "type filter hook input priority 0; tcp dport 7788 tcp flags syn reject with tcp reset;"
    run(host, f"nft 'table inet blocked {{ chain input {{ {rule} }}; }}'")


def unblock(host: int) -> None:
    run(host, "nft delete table inet blocked")


def drain() -> None:
    start(OWN)
    run(SERVER, f"systemctl start {' '.join(PACKAGED)} && sed -i '1i metrics = \"127.0.0.1:9788\"' /etc/pmig/pmig.toml")

    block(SERVER)
    code, text = ask("run", SERVER, f"{DRAIN} --dry-run")
    assert code == 12 and text.count("[home-unreachable]") == 1 and "could not send it back" in text.splitlines()[2], text
    unblock(SERVER)

    plan, _, result = shown(SERVER, DRAIN).partition("Drained to")
    is_brief(plan, UNITS)
    is_brief(result, UNITS)
    assert all(is_active(0, unit) for unit in UNITS)
    history = shown(SERVER, "pmigctl history")
    assert all(any(f"{unit}.service" in line and "went to node1" in line for line in history.splitlines()) for unit in UNITS), history


def check_status() -> None:
    until(SERVER, "redis-cli ping && pmigctl status | grep -c 'clients are forwarded' | grep -qx 3")
    status = shown(SERVER, "pmigctl status")
    is_brief(status, UNITS)
    assert "failures" not in status, status
    assert forwarding() == {f"{unit}.service": "works" if unit in PACKAGED else "none" for unit in UNITS}
    block(0)
    assert "clients are NOT forwarded" in shown(SERVER, "pmigctl status")
    metrics = run(SERVER, "curl --silent http://127.0.0.1:9788/metrics").splitlines()
    labels = '{workload="nginx.service",host="node1"}'
    assert f"pmig_workload_away{labels} 1" in metrics and f"pmig_workload_forwarded{labels} 0" in metrics, metrics
    unblock(0)


def recall() -> None:
    plan = shown(SERVER, "pmigctl undrain --recall --dry-run")
    is_brief(plan, UNITS)
    assert "can be moved" not in plan, plan
    assert is_active(0, "nginx") and json.loads(run(SERVER, "pmigctl status --json"))["drained"]
    text = shown(SERVER, "pmigctl undrain --recall")
    is_brief(text, UNITS)
    assert "destination" not in text and all(is_active(SERVER, unit) for unit in UNITS), text
    assert forwarding() == {}
    run(SERVER, f"systemctl stop {' '.join(UNITS)}")


def maintenance() -> None:
    drain()
    reboot()
    check_status()
    recall()


def linked_at_shutdown() -> None:
    # The database is refused, because node1 runs its own.
    start({"database": ""}, (0, SERVER))
    start({"application": "[Unit]\nAfter=database.service", "unrelated": ""})
    run(SERVER, "printf '%s\\n' PMIG_DRAIN_TO=node1 'PMIG_DRAIN_OPTIONS=\"--system --no-twin\"' >>/etc/default/pmig && systemctl enable --now pmig-drain")
    reboot()
    assert is_active(0, "unrelated") and not is_active(0, "application")

    # Once the database listens, anything may be its client.
    start({"database": "ExecStart=\nExecStart=/usr/bin/python3 -m http.server --bind 127.0.0.1 --directory /usr/share/doc 3306", "idle": ""})
    until(SERVER, "ss -Hltn sport 3306 | grep .")
    reboot()
    assert not is_active(0, "idle")
    run(SERVER, "systemctl start idle && systemctl is-active idle")


def interrupted() -> None:
    start({"hurried": ""})
    for phase, code, outcome in (("freeze", 130, "[cancelled]"), ("commit:end", 0, "runs on node1")):
        run(SERVER, f"echo 'PMIG_AGENT_OPTIONS=--fault=source:{phase}:delay=5000' >>/etc/default/pmig && systemctl restart pmig-agent")
        is_held = "journalctl --invocation=0 --unit pmig-agent | grep -q 'a fault was asked for'"
        migrate = "env --default-signal=INT pmigctl migrate hurried.service node1 2>&1"
        found, text = ask("run", SERVER, f"{migrate} & until {is_held}; do sleep 0.1; done; kill -INT $!; wait $!")
        assert found == code and "cancelling" in text and outcome in text, (found, text)
        assert is_active(0, "hurried") == (code == 0)
    run(SERVER, "sed -i '/--fault=/d' /etc/default/pmig && systemctl restart pmig-agent")
    run(0, "systemctl stop hurried")


if __name__ == "__main__":
    main({scenario.__name__: scenario for scenario in (maintenance, linked_at_shutdown, interrupted)})
