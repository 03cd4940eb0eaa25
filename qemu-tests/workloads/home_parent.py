#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Scripts and supervisors whose children are migrated."""

import json
import os
import re
import signal
import subprocess
import time
from pathlib import Path

from home_harness import (
    JOB,
    NOBODY,
    PATIENCE,
    TOOL,
    Moved,
    ask,
    main,
    relays,
    run,
    state,
    until,
    wait_for,
)

TIES = ("parent", "pipe")


def start(*argv, cwd="/"):
    child = subprocess.Popen(
        argv,
        cwd=cwd,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        text=True,
        bufsize=1,
        start_new_session=True,
    )
    return child, ready(child)


def ready(child):
    return Moved(int(re.fullmatch(r"ready (\d+)\.\n", child.stdout.readline())[1]))


def answer(child, line):
    child.stdin.write(f"{line}\n")
    return child.stdout.readline()


def waits():
    script, moved = start("sh", "-c", f"{JOB}; echo status $?; read rest; echo $rest")
    moved.move(1, *TIES)
    assert answer(script, "one") == f"got one on node2, tty False, parent {script.pid}.\n"
    assert answer(script, "exit 42") == "status 42\n"
    assert answer(script, "for the script") == "for the script\n"
    assert script.wait() == 0

    loop, moved = start("sh", "-c", f"while :; do {JOB}; done")
    moved.move(1, *TIES)
    assert answer(loop, "one").startswith("got one on node2")
    assert run(0, f"pgrep -P {loop.pid}") == str(moved.home_pid)
    run(1, f"kill -KILL {moved.pid}")
    assert ready(loop).pid != moved.home_pid
    os.killpg(loop.pid, signal.SIGKILL)
    loop.wait()

    # A descendant goes on writing after the parent has got the status.
    child, moved = start("sh", "-c", "echo ready $$.; read a; exec 3<&0; (read b <&3; echo $b) & exit 7")
    moved.move(1, *TIES)
    child.stdin.write("go\n")
    assert child.wait() == 7
    assert answer(child, "late") == "late\n"
    assert child.stdout.read() == ""


def signals():
    child, moved = start(*NOBODY, JOB)
    moved.move(1, *TIES)
    status = dict(re.findall(r"(\w+):\s+(.*)", Path(f"/proc/{child.pid}/status").read_text()))
    assert status["Uid"].split() == ["65534"] * 4 and int(status["CapPrm"], 16) == 0, status
    assert status["Name"] == "home_job.py" and status["PPid"] == str(os.getpid()), status
    assert answer(child, "one").startswith("got one on node2")
    rollup = Path(f"/proc/{child.pid}/smaps_rollup").read_text()
    own = int(re.search(r"Anonymous:\s+(\d+) kB", rollup)[1])
    print(f"the deputy has {own} KiB of anonymous memory")
    assert own < 1024, rollup
    assert "[migrated-already]" in ask("run", 0, f"{TOOL} explain {child.pid}")[1]

    moved.wait_for_read()
    child.send_signal(signal.SIGUSR1)
    assert child.stdout.readline() == "usr1 on node2.\n"
    child.send_signal(signal.SIGSTOP)
    moved.wait_for_state("T")
    child.send_signal(signal.SIGCONT)
    moved.wait_for_state("S")
    # What happens to it there shows here.
    run(1, f"kill -STOP {moved.pid}")
    wait_for(lambda: state(child.pid) == "T", "the deputy to stop")
    run(1, f"kill -CONT {moved.pid}")
    wait_for(lambda: state(child.pid) == "S", "the deputy to continue")
    # An agent that finds the deputy stopped must not take that for a SIGSTOP at home.
    run(1, f"kill -STOP {moved.pid}")
    wait_for(lambda: state(child.pid) == "T", "the deputy to stop")
    ask("kill", 0)
    proxy = run(1, f"ps -o ppid= {moved.pid}")
    run(1, f"kill -STOP {proxy} && kill -CONT {moved.pid}")
    ask("start", 0)
    wait_for(lambda: relays(0)[0]["connected"], "the link")
    # The agent looks at a deputy five times a second, and shows no sign of it.
    time.sleep(1)
    run(1, f"kill -CONT {proxy}")
    wait_for(lambda: state(child.pid) == "S", "the deputy to continue")
    assert answer(child, "two").startswith("got two on node2")
    child.terminate()
    assert child.wait() == -signal.SIGTERM

    child, moved = start(JOB)
    moved.move(1, *TIES)
    child.kill()
    assert child.wait() == -signal.SIGKILL
    moved.wait_for_end()


def shutdown():
    child, moved = start(JOB)
    # No deputy could start under these.
    run(0, f"prlimit --pid {child.pid} --nofile=3:3 --stack=8192:8192 --data=4096:4096")
    moved.move(1, *TIES)
    run(1, f"prlimit --pid {moved.pid} --stack=unlimited --data=unlimited")
    assert answer(child, "one").startswith("got one on node2")
    child.stdin.write("exit 42\n")
    assert child.wait() == 42

    for is_deputy_late in (False, True):
        child = subprocess.Popen(["sleep", "600"], cwd="/", stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        moved = Moved(child.pid).move(1, "parent")
        wait_for(lambda: relays(0)[0]["connected"], "the link")
        agent, witness = map(int, run(0, f"pgrep -f '^{TOOL} .*agent'; pgrep -P {child.pid}").split())
        if is_deputy_late:
            # The deputy asks it about each signal.
            os.kill(witness, signal.SIGSTOP)
        # All get it at once, as from kill(-1).
        os.kill(agent, signal.SIGSTOP)
        child.terminate()
        run(0, "pkill -x pmig-export; while pgrep -r RSD -x pmig-export; do sleep 0.1; done")
        os.kill(agent, signal.SIGTERM)
        os.kill(agent, signal.SIGCONT)
        assert child.wait(PATIENCE) == -signal.SIGTERM
        ask("await-death", 0)
        ask("start", 0)
        until(1, 'test -z "$(ls /var/lib/pmig/ties)"')
        moved.wait_for_state("S")
        run(1, f"kill {moved.pid}")


def is_idle(host: int) -> bool:
    status = json.loads(ask("run", host, f"{TOOL} --json status")[1])
    return not (status["active"] or status["in_doubt"] or status["sessions"])


def commit(host, fault):
    """Lets an agent die during a first and a second migration. The process must be on one host, with its ties."""
    os.makedirs("/srv/home-commit", exist_ok=True)
    child, moved = start(JOB, cwd="/srv/home-commit")
    for source in (0, 1):
        if moved.host != source:
            moved.move(source, *TIES, "files")
        victim = source if host == "source" else 1 - source
        ask("kill", victim)
        ask("start", victim, f"--fault {fault}")
        ask("run", source, f"timeout 10 {TOOL} migrate {moved.pid} node{2 - source}")
        ask("await-death", victim)
        ask("start", victim)
        moved.host = int(re.match(r"got one on node(\d)", answer(child, "one"))[1]) - 1
        wait_for(lambda: is_idle(0) and is_idle(1), "the end of the migration")
        here = [one["pid"] for one in relays(moved.host) if not one["is_home"]]
        moved.pid = here[0] if here else moved.home_pid
        print(f"{fault} from node{source + 1}: it is on node{moved.host + 1}")
    child.stdin.write("exit 42\n")
    assert child.wait() == 42


def commits():
    for fault in ("commit", "commit:end", "thaw:end", "release"):
        commit("source", f"source:{fault}:kill")
    for fault in ("rebuild:end", "thaw", "thaw:end"):
        commit("destination", f"destination:{fault}:kill")


def early_proxy() -> None:
    """The proxy starts before the freeze, and forks the restore helper, whose threads open a user's many files."""
    fds = range(10, 34)
    os.makedirs("/srv/early-proxy", exist_ok=True)
    for fd in fds:
        Path(f"/srv/early-proxy/{fd}").write_text(f"{fd}\n")
    child, moved = start(*NOBODY, "bash", "-c", f"exec {JOB} " + " ".join(f"{fd}<{fd}" for fd in fds), cwd="/srv/early-proxy")
    ask("kill", 1)
    ask("start", 1, "--fault destination:precopy:end:kill")
    assert ask("run", 0, f"{TOOL} migrate --strategy pre-copy {moved.pid} node2")[0] != 0
    ask("await-death", 1)
    until(1, "! pgrep '^pmig-(vessel|proxy)' && ! pgrep -f ^pmig-proxy")
    ask("start", 1)
    assert answer(child, "one").startswith("got one on node1")

    # In a new PID namespace, the host does not show which PIDs the helper and the proxy have.
    last, pid = "/proc/sys/kernel/ns_last_pid", moved.pid
    take = f"echo {pid - 1} >{last}; setsid sleep 4242 </dev/null &>/dev/null & test $! = {pid} || kill $!"
    run(1, f"before=$(cat {last}); until test -e /proc/{pid}; do {take}; done; echo $before >{last}")
    moved.move(1, *TIES)
    assert moved.pid != pid, moved.notes
    assert answer(child, "two").startswith("got two on node2")
    assert run(1, f"{' '.join(NOBODY)} cat /proc/{moved.pid}/fd/{{10,33}}").split() == ["10", "33"]
    # The process that has kept the helper's fds is gone.
    assert run(1, f"pgrep -P $(ps -o ppid= -p {moved.pid})") == str(moved.pid)
    # Its relays do not spin.
    nanoseconds = "$(($(for pid in $(pgrep ^pmig-); do cut -d' ' -f1 /proc/$pid/task/*/schedstat; done | paste -sd+)))"
    until(1, f"before={nanoseconds} && sleep 1 && test $(({nanoseconds} - before)) -lt 100000000")
    child.stdin.write("exit 42\n")
    assert child.wait() == 42
    ask("run", 1, "pkill -fx 'sleep 4242'")


main({"waits": waits, "signals": signals, "commits": commits, "early-proxy": early_proxy, "shutdown": shutdown})
