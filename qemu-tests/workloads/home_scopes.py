#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Under systemd, nothing that must outlive an agent is in its cgroup."""

import json
import re

from home_harness import (
    NOBODY,
    TOOL,
    Evaluator,
    Moved,
    ask,
    main,
    run,
    start_orphan,
    until,
)

UNIT = "scoped-agent.service"
TOP = "/srv/home-scopes"
TIES = ("parent", "pipe", "files")
ARRIVAL = r"0::/pmig\.slice/run-pmig-\w+\.scope"
NO_SCOPES = 'test -z "$(systemctl list-units --all --plain --no-legend "run-pmig-*" "pmig-relay-*")"'


def start_unit(host):
    properties = "-p Type=notify -p KillMode=process -p OOMPolicy=continue -p TasksMax=infinity -p KeyringMode=inherit"
    run(host, f"systemd-run --quiet --collect --unit {UNIT} {properties} {TOOL} agent --peer-timeout 90")


def kill_unit(host):
    run(host, f"systemctl kill --signal KILL {UNIT}")
    until(host, f"! systemctl --quiet is-active {UNIT}")


def cgroup(host, pid):
    return run(host, f"grep ^0:: /proc/{pid}/cgroup")


def sleeper():
    moved = Moved(start_orphan(0, f"{' '.join(NOBODY)} sleep 9876"))
    until(0, f"grep -qx sleep /proc/{moved.pid}/comm")
    return moved


def jobs():
    """A plain job, one with a proxy and served files, and one whose proxy must leave the job's own scope."""
    run(0, f"install -d -o 65534 {TOP} && echo input >{TOP}/input")
    plain, tied, limited = sleeper().move(1), Evaluator(TOP), Evaluator("/")
    call = "busctl call org.freedesktop.systemd1 /org/freedesktop/systemd1 org.freedesktop.systemd1.Manager StartTransientUnit"
    run(0, f"{call} 'ssa(sv)a(sa(sv))' limited.scope fail 1 PIDs au 1 {limited.pid} 0")
    until(0, f"grep -q limited.scope /proc/{limited.pid}/cgroup")
    tied.move(1, *TIES)
    limited.move(1, "parent", "pipe")
    for host in (0, 1):
        kill_unit(host)
    run(1, f"kill -0 {plain.pid} {tied.pid} {limited.pid}")
    scopes = {cgroup(1, one.pid) for one in (plain, tied)}
    assert len(scopes) == 2 and all(re.fullmatch(ARRIVAL, one) for one in scopes), scopes
    assert run(1, "cat /sys/fs/cgroup/system.slice/limited.scope/cgroup.procs") == str(limited.pid)
    for host in (0, 1):
        start_unit(host)
    tied("open('input').read()", "input\n")
    limited("os.uname().nodename", "node2")
    limited.end()
    tied.come_home()
    tied("os.uname().nodename", "node1")
    tied.end()
    return plain


def moves_on(plain):
    """Its scope stays behind. A drain selects it, and a checkpoint of it gets a new one."""
    before = cgroup(1, plain.pid)
    plan = json.loads(ask("run", 1, f"{TOOL} --json drain --dry-run --user 65534 --to node1")[1])
    assert [one["outcome"] for one in plan["processes"] if one["pid"] == plain.pid] == ["would-move"], plan
    plain.move(0)
    assert not [one for one in plain.notes if "cgroup" in one], plain.notes
    after = cgroup(0, plain.pid)
    assert re.fullmatch(ARRIVAL, after) and after != before, after
    until(1, NO_SCOPES)
    run(0, f"{TOOL} checkpoint --stop {plain.pid} {TOP}/job.pmig")
    plain.pid = json.loads(run(0, f"{TOOL} --json restore {TOP}/job.pmig"))["pid"]
    kill_unit(0)
    assert re.fullmatch(ARRIVAL, cgroup(0, plain.pid))
    start_unit(0)


def needs_its_scope(plain):
    run(1, "systemctl stop pmig.slice; systemctl mask --runtime pmig.slice")
    status, text = ask("run", 0, f"{TOOL} migrate {plain.pid} node2")
    run(1, "systemctl unmask --runtime pmig.slice")
    assert status != 0 and "cannot create a scope" in text, text
    run(0, f"kill {plain.pid}")


def outlive():
    for host in (0, 1):
        ask("kill", host)
        start_unit(host)
    try:
        plain = jobs()
        moves_on(plain)
        needs_its_scope(plain)
        for host in (0, 1):
            until(host, NO_SCOPES)
    finally:
        for host in (0, 1):
            print(ask("run", host, f"journalctl -q -b -o cat -n 30 -u {UNIT}; systemctl stop {UNIT}; rm -rf {TOP}")[1])
            ask("start", host)


main({"outlive": outlive})
