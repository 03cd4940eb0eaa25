#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Relays that fail or cannot be reached, and what must not harm their processes."""

import ctypes
import json
import os
import signal
import socket
import subprocess
from pathlib import Path

from home_harness import (
    JOB,
    NOBODY,
    PATIENCE,
    TOOL,
    Evaluator,
    Moved,
    ask,
    main,
    relays,
    run,
    shell,
    state,
    until,
    wait_for,
)

TIES = ("parent", "pipe")
PTRACE_POKEUSER, PTRACE_ATTACH, PTRACE_DETACH, RIP = 6, 16, 17, 16 * 8


def failures(host, pid):
    listed = json.loads(run(host, f"{TOOL} --json ties"))["relay_failures"]
    return [one["message"] for one in listed if one["pid"] == pid]


def reported(host, pid, text):
    wait_for(lambda: any(text in one for one in failures(host, pid)), f"{text!r} on node{host + 1}")
    assert text in run(host, f"{TOOL} status") and text in ask("log", host)[1]


def sleeper(*argv):
    quiet = subprocess.DEVNULL
    child = subprocess.Popen([*NOBODY, *argv, "sleep", "3600"], cwd="/", stdin=quiet, stdout=quiet, stderr=quiet, start_new_session=True)
    wait_for(lambda: Path(f"/proc/{child.pid}/comm").read_text() != "setpriv\n", "the program")
    return child, Moved(child.pid)


def linked(child, moved):
    moved.move(1, "parent")
    wait_for(lambda: any(one["pid"] == child.pid and one["connected"] for one in relays(0)), "the link")
    return child, moved


def goes_on(moved, has_view=True):
    """Checks that it has outlived its relay, and ends it. Only `sever` takes its view."""
    wait_for(lambda: [one["ties"] for one in relays(1)] == ([["files"]] if has_view else []), "the end of the relay")
    moved.wait_for_state("S")
    run(1, f"kill {moved.pid}")
    until(1, 'test -z "$(ls /var/lib/pmig/ties)"')


def crash(pid):
    ptrace = ctypes.CDLL(None).ptrace
    ptrace.argtypes = [ctypes.c_long] * 4
    assert ptrace(PTRACE_ATTACH, pid, 0, 0) == 0
    os.waitpid(pid, 0)
    assert ptrace(PTRACE_POKEUSER, pid, RIP, 16) == 0 and ptrace(PTRACE_DETACH, pid, 0, 0) == 0


def severs_only_after_migration(moved):
    """The destination of a migration would not learn of the order."""
    ask("kill", 0)
    ask("start", 0, "--fault destination:transfer:delay=60000")
    held = ask("log", 0)[1].count("a fault was asked for here")
    run(1, f"setsid -f {TOOL} migrate {moved.pid} node1 </dev/null >/dev/null 2>&1")
    wait_for(lambda: ask("log", 0)[1].count("a fault was asked for here") > held, "the freeze")
    assert "[busy]" in run(1, f"! {TOOL} sever {moved.pid} 2>&1")
    ask("kill", 0)
    ask("start", 0)
    wait_for(lambda: not json.loads(run(1, f"{TOOL} --json status"))["active"], "the abort")
    run(1, f"{TOOL} sever {moved.pid}")
    goes_on(moved, has_view=False)


def ends():
    events = subprocess.Popen([TOOL, "events"], stdout=subprocess.PIPE, text=True)
    events.stdout.readline()

    # An error in the deputy: poll() takes no more files than the limit.
    child, moved = linked(*sleeper())
    run(0, f"prlimit --pid {child.pid} --nofile=1 && kill -WINCH {child.pid}")
    reported(0, child.pid, "the deputy has failed")
    reported(1, moved.pid, "the deputy has failed")
    assert "the deputy has failed" in next(line for line in events.stdout if "relay-failure" in line)
    events.kill()
    events.wait()
    run(0, f"{TOOL} sever {child.pid}")
    goes_on(moved, has_view=False)
    assert child.poll() is None
    child.terminate()
    assert child.wait() == -signal.SIGTERM

    child, moved = linked(*sleeper())
    crash(child.pid)
    assert child.wait() == -signal.SIGSEGV
    reported(0, child.pid, "the deputy has crashed")
    goes_on(moved)

    child, moved = linked(*sleeper())
    run(1, f"kill -KILL $(ps -o ppid= {moved.pid})")
    reported(1, moved.pid, "the proxy has ended (signal: 9")
    reported(0, child.pid, "the proxy has ended (signal: 9")
    goes_on(moved)
    assert child.poll() is None
    child.kill()
    child.wait()

    # The user cannot execute the agent's copy of the program.
    child, moved = sleeper()
    program = run(0, f"find /proc/$(pgrep -f '^{TOOL} .*agent')/fd -lname '/memfd:pmig-relay*'")
    os.chmod(program, 0o100)
    report = json.loads(run(0, f"{TOOL} --json migrate {child.pid} node2"))
    os.chmod(program, 0o111)
    assert "the deputy has crashed (exit status: 126)" in report["relay_failures"][0], report
    child.wait()
    moved.pid, moved.host = report["destination_pid"], 1
    goes_on(moved)

    # A kill is still meant for the process, and that of the group for its descendants too.
    child, moved = sleeper("timeout", "3600")
    until(0, f"pgrep -x -P {child.pid} sleep")
    linked(child, moved)
    descendant = run(1, f"pgrep -P {moved.pid}")
    os.killpg(child.pid, signal.SIGKILL)
    child.wait()
    until(1, f"test ! -e /proc/{moved.pid} -a ! -e /proc/{descendant}")
    reported(0, child.pid, "the deputy was killed")

    child, moved = linked(*sleeper())
    severs_only_after_migration(moved)
    child.terminate()
    assert child.wait() == -signal.SIGTERM

    # The same for one that has only its view left.
    child, moved = linked(*sleeper())
    crash(child.pid)
    child.wait()
    wait_for(lambda: [one["ties"] for one in relays(1)] == [["files"]], "the end of the relay")
    severs_only_after_migration(moved)


def ptrace_scope():
    os.makedirs("/srv/home-scope", exist_ok=True)
    os.chmod("/srv/home-scope", 0o777)
    worker = Evaluator("/srv/home-scope").move(1, *TIES, "files")
    terminal = shell(*NOBODY)
    terminal.type(f"{JOB}\n")
    Moved(int(terminal.expect(r"ready (\d+)\.")[1])).move(1, "parent", "terminal")
    # This one runs on the destination, and has no deputy yet.
    late = Evaluator("/")
    ask("kill", 0)
    ask("start", 0, "--fault source:release:kill")
    ask("run", 0, f"{TOOL} migrate {late.pid} node2")
    ask("await-death", 0)
    for host in (0, 1):
        run(host, "sysctl -q -w kernel.yama.ptrace_scope=3")
    ask("kill", 1)
    ask("start", 0)
    ask("start", 1)

    terminal.type("one\n")
    terminal.expect("got one on node2")
    terminal.type("exit 42\n")
    terminal.expect("prompt> ")
    terminal.type("echo status $?.\n")
    terminal.expect(r"status 42\.")
    terminal.close()
    worker("os.write(os.open('result', os.O_CREAT | os.O_WRONLY | os.O_SYNC), b'done')", 4)
    assert Path("/srv/home-scope/result").read_text() == "done"
    worker.end()

    wait_for(lambda: any("its deputy cannot be started" in one for one in failures(0, late.pid)), "the report")
    assert state(late.pid) != "Z"
    run(0, f"{TOOL} sever {late.pid}")
    assert late.child.wait(PATIENCE) == -signal.SIGKILL


def own_terminal():
    for is_master_of_child in (False, True):
        job = Evaluator("/", start_new_session=True)
        job("watched = {signal.SIGHUP, signal.SIGCONT, signal.SIGIO, signal.SIGUSR1}")
        job("before = signal.pthread_sigmask(signal.SIG_BLOCK, watched)")
        job("master, slave = os.openpty(); import termios; fcntl.ioctl(slave, termios.TIOCSCTTY, 0)")
        if is_master_of_child:
            # Its end hangs up the terminal and signals the pipe, perhaps after the deputy has started.
            job("reader, writer = os.pipe(); fcntl.fcntl(reader, fcntl.F_SETOWN, os.getpid()); fcntl.fcntl(reader, fcntl.F_SETFL, os.O_ASYNC)")
            job("child = subprocess.Popen(['sleep', '3600'], pass_fds=[master, reader, writer]); os.close(master); os.close(writer)")
        job.move(1, *TIES)
        # Signals arrive in order.
        job.child.send_signal(signal.SIGUSR1)
        job("int(signal.sigwait([signal.SIGUSR1]))", signal.SIGUSR1)
        job("sorted(map(int, signal.sigpending() & watched))", [])
        job.child.send_signal(signal.SIGHUP)
        job("int(signal.sigwait([signal.SIGHUP]))", signal.SIGHUP)
        if is_master_of_child:
            job("child.kill(); child.wait()")
        job.end()
        job.wait_for_end()


def large_messages():
    data = bytes(range(250)) * 1200
    # The default since Linux 6.18.
    for host in (0, 1):
        run(host, "sysctl -q -w net.core.wmem_max=4194304")
    pairs = [socket.socketpair(type=kind) for kind in (socket.SOCK_SEQPACKET, socket.SOCK_DGRAM)]
    numbers = [theirs.fileno() for _, theirs in pairs]
    for end in (end for pair in pairs for end in pair):
        end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 200_000)
    job = Evaluator("/", pass_fds=numbers)
    job(f"ends = [socket.socket(fileno=number) for number in {numbers}]")
    for _, theirs in pairs:
        theirs.close()

    def echo(message, size):
        for index, (own, _) in enumerate(pairs):
            own.settimeout(PATIENCE)
            own.send(message)
            job(f"ends[{index}].getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF)", size)
            job(f"ends[{index}].send(ends[{index}].recv(1 << 21))", len(message))
            assert own.recv(1 << 21) == message

    job.move(1, *TIES, "unix-socket")
    echo(data, 400_000)
    job("for end in ends: end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1_000_000)")
    for own, _ in pairs:
        own.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1_000_000)
    echo(data * 4, 2_000_000)
    job.come_home()
    echo(data * 4, 2_000_000)

    # The home node's limit does not let the deputy send what the process can.
    job.move(1, *TIES, "unix-socket")
    limit = run(0, "sysctl -n net.core.wmem_max")
    run(0, "sysctl -q -w net.core.wmem_max=1000000")
    job("for end in ends: end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 2_000_000); end.send(bytes(2_050_000))")
    reported(0, job.home_pid, "a relayed unix datagram cannot be delivered")
    reported(0, job.home_pid, "a relayed unix connection was ended")
    run(0, f"sysctl -q -w net.core.wmem_max={limit}")
    assert pairs[0][0].recv(1) == b""
    job.end()


main({"ends": ends, "ptrace-scope": ptrace_scope, "own-terminal": own_terminal, "large-messages": large_messages})
