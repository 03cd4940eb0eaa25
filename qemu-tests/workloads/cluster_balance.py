#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""An administrator who switches load balancing on."""

import mmap
import os
import re
import signal
import subprocess
import threading
import time
from pathlib import Path

from cluster_harness import (
    configure,
    ctl,
    decisions,
    offers,
    poll,
    wait_for_cluster,
    wait_for_states,
)
from home_harness import (
    NOBODY,
    TOOL,
    Evaluator,
    ask,
    main,
    run,
    shell,
    start_orphan,
    until,
)

ON = ("[balance]", 'users = ["nobody"]')


def spawn(script):
    nothing = subprocess.DEVNULL
    return subprocess.Popen([*NOBODY, "sh", "-c", script], cwd="/", stdin=nothing, stdout=nothing, stderr=nothing)


def moved(host, cause):
    return [one for one in decisions(host) if one["reason"].startswith(cause) and not one["failure"]]


def load():
    wait_for_cluster()
    # On one CPU, so that the guests leave the machine some time.
    work = "exec taskset 1 sha1sum /dev/zero"
    jobs = [spawn(script) for script in (f": >/tmp/balanced; tail --pid $$ -f /tmp/balanced & {work}", f"SLURM_JOB_ID=1 {work}", work, work)]
    roots = start_orphan(0, work.removeprefix("exec "))
    poll(lambda: offers(1)["node1"]["load"] >= 5, "the load")
    assert "balancing is off" in run(0, f"{TOOL} balance --dry-run")
    configure(0, *ON, "max-per-minute = 0")
    poll(lambda: len(ctl(0, "balance --dry-run")["decisions"]) == 3, "a plan")
    assert not decisions(0)
    for host in range(3):
        configure(host, *ON)
    first = poll(lambda: moved(0, "load: "), "a move")[0]
    # The next job must have used twice that migration's time, and has had a fifth of a CPU.
    poll(lambda: len(moved(0, "load: ")) == 2, "a second move", extra_seconds=10 * first["total_us"] / 1e6)
    code = "inotify-leaves"
    poll(lambda: any(f"[{code}]" in one["reason"] for one in decisions(0)), "a refusal")
    assert {one["pid"] for one in moved(0, "load: ")} == {job.pid for job in jobs[2:]}, decisions(0)
    assert {one["pid"] for one in decisions(0) if one["failure"] == "not-movable"} == {jobs[0].pid}, decisions(0)
    os.kill(roots, signal.SIGKILL)
    for host in range(3):
        poll(lambda host=host: not ctl(host, "balance --dry-run")["decisions"], "an empty plan")
    for job in jobs:
        job.terminate()
        assert job.wait() == -signal.SIGTERM
    os.unlink("/tmp/balanced")


def grow(available):
    held = []
    for size in range(0, available * 85 // 100, 2):
        held.append(mmap.mmap(-1, 2 << 20, mmap.MAP_PRIVATE | mmap.MAP_POPULATE))
        time.sleep(0.02 if size < available // 2 else 0.25)
        # The migration must have begun by now. Its speed is that of the emulator.
        if int(re.search(r"MemAvailable: +(\d+)", Path("/proc/meminfo").read_text())[1]) < 32 << 10:
            while "'migration'" in str(ctl(0, "status")):
                time.sleep(2)


def memory():
    """Two jobs together want more than the host has. The second is root's, and may not move."""
    available = offers(0)["node1"]["available_bytes"] >> 20
    job = Evaluator("/")
    job(f"len(data := b'x' * ({available // 4} << 20))", available // 4 << 20)
    kills = run(0, "grep oom_kill /proc/vmstat")
    grow(available)
    assert [one["pid"] for one in poll(lambda: moved(0, "memory: "), "the record")] == [job.pid]
    assert run(0, "grep oom_kill /proc/vmstat") == kills
    job("data.count(b'x') == len(data) and os.uname().nodename != 'node1'", True)
    job.end()


def owner():
    own = spawn("exec sleep 999")
    configure(0, "[owner]", 'idle = "10s"', "max-load = 4")
    guest = start_orphan(1, "sleep 998")
    run(1, f"{TOOL} migrate {guest} node1")
    terminal = shell()
    poll(lambda: terminal.type("\n") or moved(0, "owner: "), "the eviction")
    assert [one["pid"] for one in moved(0, "owner: ")] == [guest]
    poll(lambda: terminal.type("\n") or offers(1)["node1"]["state"] == "in-use", "the state")
    terminal.close()
    wait_for_states(1, "ready", "ready", "ready")
    own.kill()


def ties():
    configure(1, *ON)
    job = Evaluator("/")
    configure(2, "broken")
    wait_for_states(0, "ready", "ready", "bad-config")
    assert ctl(0, f"migrate --to-best {job.pid}")["destination"] == "node2:7788"

    def talk():
        job.tell("os.uname().nodename")
        while job.answer() != "node1":
            job.tell("os.uname().nodename")

    client = threading.Thread(target=talk, daemon=True)
    client.start()
    client.join(120)
    assert not client.is_alive(), (decisions(1), offers(1), ctl(1, "balance --dry-run"))
    assert [one["peer"] for one in poll(lambda: moved(1, "ties: "), "the record")] == ["node1"]
    job.end()


def causes():
    configure(0, *ON)
    wait_for_cluster()
    memory()
    owner()
    ties()


def settings():
    ask("kill", 0)
    ask("start", 0, "--fault source:prepare:end:delay=15000")
    configure(2, 'labels = ["batch"]')
    wait_for_cluster()
    others = [spawn("exec taskset 1 sha1sum /dev/zero") for _ in range(3)]
    job = Evaluator("/")
    job("import ctypes; libc = ctypes.CDLL(None); threading.Thread(target=exec, args=['while True: pass'], daemon=True).start()")
    run(0, f"mkdir /sys/fs/cgroup/batch && echo {job.pid} >/sys/fs/cgroup/batch/cgroup.procs")
    configure(0, "[balance]", 'cgroups = ["/batch"]', 'where = ["batch"]')

    # A watch that is added after the admission would be lost as well.
    poll(lambda: "prepare" in str(ctl(0, "status")), "the admission")
    job("libc.inotify_add_watch(watch := libc.inotify_init(), b'/srv', 0x100)", 1)
    assert "[inotify-leaves]" in poll(lambda: decisions(0), "the refusal")[0]["reason"], decisions(0)
    job("os.close(watch)")
    assert [(one["pid"], one["peer"]) for one in poll(lambda: moved(0, "load: "), "the move")] == [(job.pid, "node3")]
    configure(0, 'labels = ["batch"]', "[owner]", 'idle = "1s"')
    wait_for_states(2, "in-use", "ready", "ready")

    # The guest's own load is not the owner's.
    configure(1, 'labels = ["batch"]')
    configure(2, "[owner]", "max-load = 0.8")
    poll(lambda: [one["labels"] for one in offers(0).values()] == [["batch"], ["batch"], []], "the labels")
    job("os.uname().nodename", "node3")
    own = start_orphan(2, "sha1sum /dev/zero")
    assert [one["peer"] for one in poll(lambda: moved(2, "owner: "), "the eviction")] == ["node2"]
    run(2, f"kill {own}")

    for one in others:
        one.kill()
    wait_for_states(1, "ready", "ready", "in-use")
    run(1, f"{TOOL} drain")
    job("os.uname().nodename", "node1")
    job.end()


def units():
    """Also gossip over IPv6."""
    unit = r"[Service]\nUser=nobody\nCPUAffinity=0\nRestart=always\nExecStart=sha1sum /dev/zero\n"
    for host in (0, 1):
        run(host, f"printf '{unit}' >/run/systemd/system/hash@.service && systemctl daemon-reload")
        run(host, f"ip address add fd77::1{host}/64 dev $(ls /sys/class/net | grep -m 1 ^e) nodad")
        ask("kill", host)
    # The harness would wait for an agent on IPv4.
    for host in (0, 1):
        configure(host, 'nodes = ["fd77::10"]', *ON, 'units = ["hash@1"]')
        run(host, f"systemd-run --property Type=notify {TOOL} agent --listen [fd77::1{host}]:7788")
    wait_for_states(0, "ready", "ready")
    run(0, "systemctl start hash@{1,2,3,4}")
    pid = run(0, "systemctl show --value -p MainPID hash@1")
    assert [(one["pid"], one["failure"]) for one in poll(lambda: decisions(0), "a move")] == [(int(pid), None)], decisions(0)
    until(1, f"systemctl show -p MainPID hash@1 | grep -x MainPID={pid}")
    until(0, "systemctl is-active hash@1 | grep -x inactive")
    assert ctl(0, "balance --dry-run")["jobs"] == 0


main({"load": load, "causes": causes, "settings": settings, "units": units})
