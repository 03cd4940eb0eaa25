#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Away from home, a job sees what it saw at home."""

import json
import os
import shutil
import signal
import socket
import sqlite3
import struct
import subprocess
from pathlib import Path

from home_harness import (
    NOBODY,
    PATIENCE,
    TOOL,
    Evaluator,
    Moved,
    ask,
    is_refused,
    main,
    run,
    until,
    wait_for,
)

TOP = Path("/srv/home-view")
SOURCES = TOP / "project/src"
TIES = ("parent", "pipe")
ONLY_AT_HOME = "/usr/bin/only-at-home"


def prepare():
    shutil.rmtree(TOP, ignore_errors=True)
    for path in (SOURCES, TOP / "project/results", TOP / "data"):
        path.mkdir(parents=True)
    (TOP / "data/input").write_text("input")
    shutil.copy("/usr/bin/echo", TOP / "built")
    shutil.copy("/usr/bin/cat", TOP / "cat")
    shutil.copy("/usr/bin/echo", ONLY_AT_HOME)
    run(0, f"chown -R 65534:65534 {TOP}; rm -f /tmp/quick.out")


def serve(family, address):
    server = socket.create_server(address, family=family)
    server.settimeout(PATIENCE)
    if str(address).startswith("/"):
        os.chmod(address, 0o777)
    return server


def is_locked(path):
    return subprocess.call(["flock", "-n", path, "true"]) == 1


def sandboxes(job, other):
    """Children of a visitor confine themselves with Landlock, and try two ports, an abstract socket and a signal at home."""
    with serve(socket.AF_INET, ("127.0.0.1", 0)) as first, serve(socket.AF_INET, ("127.0.0.1", 0)) as second, serve(socket.AF_UNIX, "\0sandbox"):
        ports = [server.getsockname()[1] for server in (first, second)]
        program = f"""
import ctypes, os, socket, struct, sys
libc = ctypes.CDLL(None)
ruleset = libc.syscall(444, struct.pack('3Q', *map(int, sys.argv[1:])), 24, 0)
libc.syscall(445, ruleset, 2, struct.pack('2Q', 2, {ports[0]}), 0)
assert libc.prctl(38, 1, 0, 0, 0) == libc.syscall(446, ruleset, 0) == 0
print(*(socket.socket().connect_ex(('127.0.0.1', port)) for port in {ports}), end=' ')
print(socket.socket(socket.AF_UNIX).connect_ex(bytes(1) + b'sandbox'), libc.kill({other}, 0), end='')"""
        for handled, expected in ((["1", "0", "0"], b"0 0 0 0"), (["0", "2", "3"], b"0 13 1 -1")):
            job(f"subprocess.check_output({['python3', '-c', program, *handled]})", expected)


def confined_at_home():
    """A ring is a risk, and a domain from before the move holds for connections to the home node."""
    job = Evaluator(SOURCES)
    job("import ctypes; libc = ctypes.CDLL(None)")
    job("ring = libc.syscall(425, 1, ctypes.create_string_buffer(120))")
    is_refused(job.pid, "io-uring-network")
    job("os.close(ring)")
    with serve(socket.AF_INET, ("127.0.0.1", 0)) as first, serve(socket.AF_INET, ("127.0.0.1", 0)) as second:
        ports = [server.getsockname()[1] for server in (first, second)]
        job("ruleset = libc.syscall(444, struct.pack('3Q', 0, 2, 0), 24, 0)")
        job(f"libc.syscall(445, ruleset, 2, struct.pack('2Q', 2, {ports[0]}), 0)", 0)
        job("libc.prctl(38, 1, 0, 0, 0), libc.syscall(446, ruleset, 0), libc.close(ruleset)", (0, 0, 0))
        job.move(1, *TIES)
        job(f"[socket.socket().connect_ex(('127.0.0.1', port)) for port in {ports}]", [0, 13])
    job.end()


def day(by_user=0):
    """A job of a user with files, services and other processes on its host, which root or he himself migrates."""
    prepare()
    servers = [serve(socket.AF_INET, ("127.0.0.1", 0)), serve(socket.AF_UNIX, str(TOP / "server")), serve(socket.AF_UNIX, "\0home-view")]
    other = subprocess.Popen([*NOBODY, "sleep", "7044"])
    job = Evaluator(SOURCES)
    job("quick = open('/tmp/quick.out', 'a', 1); quick.write('home\\n')")
    job("own = socket.create_server('own', family=socket.AF_UNIX)")
    job("database = sqlite3.connect('wal', isolation_level=None); _ = database.executescript('PRAGMA journal_mode=WAL; CREATE TABLE t(n)')")
    if by_user:
        job.prefix = " ".join(NOBODY)
    job.move(1, *TIES)
    job("_ = open('../results/fit', 'w').write(socket.gethostname()); quick.write('away\\n'); quick.close()")
    job(f"open('{TOP}/data/input').read()", "input")
    assert (SOURCES / "../results/fit").read_text() == "node2" and Path("/tmp/quick.out").read_text() == "home\naway\n"
    job(f"[subprocess.check_output([path, 'runs']) for path in ('{TOP}/built', 'only-at-home')]", [b"runs\n"] * 2)
    job("open('/root/.profile')", "EACCES")
    job("_ = database.executemany('INSERT INTO t VALUES (?)', [(1,), (2,)]); database.close()")
    assert list(sqlite3.connect(SOURCES / "wal").execute("SELECT n FROM t")) == [(1,), (2,)]
    for server in servers:
        job(f"client = socket.socket({int(server.family)}); client.connect({server.getsockname()!r}); _ = client.send(b'new'); client.close()")
        with server, server.accept()[0] as connection:
            assert connection.recv(9) == b"new"
            uid = struct.unpack("3i", connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[1]
            assert uid == (65534 if server.family == socket.AF_UNIX else -1)
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind(("127.0.0.1", 0))
        server.settimeout(PATIENCE)
        job(f"socket.socket(type=socket.SOCK_DGRAM).sendto(b'metric', {server.getsockname()})", 6)
        assert server.recv(9) == b"metric"
    job(f"running = subprocess.Popen(['{TOP}/cat'], stdin=subprocess.PIPE)")
    assert "Text file busy" in run(0, f"! cp /usr/bin/echo {TOP}/cat 2>&1")
    job("_ = running.communicate()")
    until(0, f"cp /usr/bin/echo {TOP}/cat")
    sandboxes(job, other.pid)
    job("port = socket.create_server(('127.0.0.1', 7044)); _ = os.listdir()")

    def reach():
        for name, family, address in (("own", socket.AF_UNIX, str(SOURCES / "own")), ("port", socket.AF_INET, ("127.0.0.1", 7044))):
            with socket.socket(family) as client:
                wait_for(lambda: client.connect_ex(address) == 0, "the listener")  # noqa: B023
                job(f"{name}.accept()[0].send(b'answer')", 6)
                assert client.recv(9) == b"answer"

    reach()
    job(f"os.kill({other.pid}, 0), os.kill({other.pid}, signal.SIGUSR1)", (None, None))
    assert other.wait(PATIENCE) == -signal.SIGUSR1
    job(f"os.kill({other.pid}, 0)", "ESRCH")
    job("os.kill(1, 0)", "EPERM")
    job("fcntl.flock(inner := os.open('.', os.O_RDONLY), fcntl.LOCK_EX)")
    assert is_locked(SOURCES)
    job("os.close(inner)")
    wait_for(lambda: not is_locked(SOURCES), "the unlock")
    assert run(1, f"test ! -e {TOP} && test ! -e /tmp/quick.out && echo clean") == "clean"

    job.prefix = ""
    job.come_home()
    job("os.stat('.').st_dev, 'Seccomp:\\t0' in open('/proc/self/status').read()", (SOURCES.stat().st_dev, True))
    reach()
    job.end()
    if not by_user:
        confined_at_home()
    os.unlink(ONLY_AT_HOME)


def onward():
    """A visitor with a seccomp filter of its own and a program of its home node moves on, and is checkpointed."""
    prepare()
    (TOP / "closed").mkdir(0o700)
    with (TOP / "closed/log").open("ab") as log:
        os.fchmod(log.fileno(), 0o600)
        job = Evaluator(SOURCES, pass_fds=[log.fileno()])
        number = log.fileno()
    job("import ctypes; libc = ctypes.CDLL(None); assert libc.prctl(38, 1, 0, 0, 0) == 0")
    # `sync` fails with EDOM.
    job("code = ctypes.create_string_buffer(struct.pack('HBBI' * 4, 0x20, 0, 0, 0, 0x15, 0, 1, 162, 6, 0, 0, 0x50021, 6, 0, 0, 0x7FFF0000))")
    job("libc.prctl(22, 2, struct.pack('HP', 4, ctypes.addressof(code)))", 0)
    job(f"program = open('{ONLY_AT_HOME}', 'rb'); mapped = mmap.mmap(program.fileno(), 0, prot=mmap.PROT_READ)")
    job("fcntl.flock(os.open('..', os.O_RDONLY), fcntl.LOCK_EX)")
    with serve(socket.AF_INET, ("127.0.0.1", 0)) as server:
        for host in (1, 2):
            job.move(host, *TIES)
            assert is_locked(TOP / "project")
            job(f"libc.syscall(162), mapped[1:4], os.write({number}, b'{host}'), os.fsync({number})", (-1, b"ELF", 1, None))
            job(f"open('{TOP}/closed/log')", "EACCES")
            job(f"socket.create_connection({server.getsockname()}).close(); _ = open('../results/{host}', 'w')")
            server.accept()[0].close()
    assert (TOP / "closed/log").read_text() == "12" and sorted(os.listdir(TOP / "project/results")) == ["1", "2"]
    job.end()

    script = "while sleep 0.2; do uname -n >>log; done"
    start = f"cd /; setsid sh -c 'cd {SOURCES}; {script}' </dev/null >/dev/null 2>&1 & echo $!"
    moved = Moved(int(run(0, start)))
    until(0, f"test -s {SOURCES}/log")
    moved.move(1, "files")
    until(0, f"grep -q node2 {SOURCES}/log")
    run(1, f"{TOOL} checkpoint --stop {moved.pid} /shared/visitor.pmig")
    pid = json.loads(run(0, f"{TOOL} --json restore --detach /shared/visitor.pmig"))["pid"]
    until(0, f"tail -1 {SOURCES}/log | grep -q node1")
    run(0, f"kill {pid}")

    # Without a tie it visits only on request.
    moved = Moved(int(run(0, "cd /; setsid sleep 7045 </dev/null >/dev/null 2>&1 & echo $!")))
    moved.options = "--home=always"
    moved.move(1, "files")
    assert run(1, f"cat /proc/{moved.pid}/root{TOP}/data/input; kill {moved.pid}") == "input"
    os.unlink(ONLY_AT_HOME)


def visible():
    """The children of a script are found and signalled at home, and have their PIDs again when they come back."""
    prepare()
    script = "for n in 1 2 3; do (sleep 705$n; echo $? $(uname -n) >>statuses) & done; wait"
    child = subprocess.Popen([*NOBODY, "sh", "-c", script], cwd=SOURCES, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    shown = "ps -U nobody -o pid=,user=,comm=,args= | grep ' sleep 705.$'"

    def shows(count):
        wait_for(lambda: len(ask("run", 0, shown)[1].splitlines()) == count, f"{count} processes")
        return run(0, shown).splitlines()

    def ends(number, option, status):
        run(0, f"{' '.join(NOBODY)} pkill {option} -fx 'sleep 705{number}'")
        until(0, f'grep -qx "{status}" {SOURCES}/statuses')

    before = shows(3)
    moved = Moved(child.pid).move(1, "parent")
    assert shows(3) == before
    ends(1, "", "143 node2")
    moved.move(2, "parent")
    for name, state in (("STOP", "T"), ("CONT", "S")):
        run(0, f"pkill -{name} -fx 'sleep 7052'")
        until(2, f'pgrep -r {state} -fx "sleep 7052"')
    ends(2, "-KILL", "137 node3")
    last = shows(1)
    moved.come_home()
    assert shows(1) == last and last[0].split() in [line.split() for line in before]
    ends(3, "", "143 node1")
    assert child.wait(PATIENCE) == 0

    # Without a deputy, and by its process group.
    pid = int(run(0, f"cd {SOURCES}; setsid {' '.join(NOBODY)} sh -c 'sleep 7054 & sleep 7055; :' </dev/null >/dev/null 2>&1 & echo $!"))
    shows(2)
    Moved(pid).move(1, "files")
    until(0, f"[ $(pgrep -r S -c -g {pid}) = 3 ]")
    run(0, f"kill -- -{pid}")
    until(1, '! pgrep -f "^sleep 705"')
    os.unlink(ONLY_AT_HOME)


def killed():
    """The user kills a job whose host is unreachable."""
    prepare()
    job = Evaluator(SOURCES).move(1, *TIES)
    job("fcntl.flock(lock := open('lock', 'w'), fcntl.LOCK_EX)")
    ask("cut", 1)
    assert is_locked(SOURCES / "lock")
    job.child.kill()
    wait_for(lambda: not is_locked(SOURCES / "lock"), "the unlock")
    ask("restore", 1)
    job.wait_for_end()
    os.unlink(ONLY_AT_HOME)


def bare():
    """The destination has neither numpy, nor a compiler, nor R."""
    prepare()
    hidden = "/usr/lib/python3/dist-packages/numpy /usr/bin/make /usr/bin/cc /usr/bin/gcc /usr/libexec/gcc /usr/include /usr/lib/R /etc/R /usr/bin/Rscript"
    run(1, f"for path in {hidden}; do mv $path $path.away; done")
    try:
        run(0, f"{' '.join(NOBODY)} python3 -m venv --without-pip --system-site-packages {TOP}/venv")
        for n in range(4):
            (SOURCES / f"f{n}.c").write_text(f"#include <stdint.h>\nint32_t f{n}(void) {{ return {n}; }}\n")
        (SOURCES / "main.c").write_text("int f0(), f1(), f2(), f3(); int main() { return f0() + f1() + f2() + f3(); }\n")
        (SOURCES / "Makefile").write_text("main: main.o f0.o f1.o f2.o f3.o\n")
        job = Evaluator(SOURCES, python=[f"{TOP}/venv/bin/python"])
        job("import numpy; numbers = numpy.arange(9.0)")
        job.move(1, *TIES)
        job("import numpy.fft; numpy.savetxt('../results/sum', numpy.fft.fft(numbers).real[:1], '%d')")
        job("subprocess.call(['make', '-s', '-j4'])", 0)
        job.end()
        fit = "x <- 1:9; cat('\\n'); n <- scan('stdin', quiet = TRUE); library(splines); cat(round(coef(lm(x * n ~ x))[2]), file = '../results/slope')"
        script = subprocess.Popen([*NOBODY, "Rscript", "-e", fit], cwd=SOURCES, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        script.stdout.readline()
        Moved(script.pid).move(1, *TIES)
        assert (script.communicate(b"3\n")[0], script.returncode, (TOP / "project/results/slope").read_text()) == (b"", 0, "3")
    finally:
        run(1, f"for path in {hidden}; do mv $path.away $path; done")
    assert (TOP / "project/results/sum").read_text() == "36\n" and subprocess.call(SOURCES / "main") == 6
    os.unlink(ONLY_AT_HOME)


def reboot():
    """The home node is the second host, since this script runs on the first."""
    work = "n=0; until test -e stop; do n=$((n + 1)); read x <next-input; echo $n $x >>log; mkdir d$n; rmdir d$n; done; echo done $(uname -n)"
    run(1, f"mkdir -p {TOP}; cd {TOP}; echo input >next-input; echo '{work}' >work; chown -R 1000 .")
    start = f"cd {TOP}; setsid setpriv --reuid=1000 --regid=1000 --clear-groups sh -e work </dev/null >out 2>&1 & echo $!"
    pid = int(run(1, start))

    def goes_on():
        count = run(1, f"cat {TOP}/log | wc -l")
        until(1, f"[ $(wc -l <{TOP}/log) -gt $(({count} + 1)) ] || test -s {TOP}/out")
        assert run(1, f"cat {TOP}/out") == ""

    until(1, f"test -s {TOP}/log")
    run(1, f"{TOOL} drain --temporary --pid {pid} --to node1")
    for number in range(20):
        goes_on()
        for verb in ("cut", "restore") if number % 4 < 2 else ("kill", "start"):
            ask(verb, number % 2)
    goes_on()
    ask("stop", 1)
    run(1, "sync")
    ask("crash", 1)
    goes_on()
    (recalled,) = json.loads(run(1, f"{TOOL} --json undrain --recall"))["recalled"]
    assert (recalled["pid"], recalled["host"], recalled["failure"]) == (pid, "node1", None), recalled
    goes_on()
    run(1, f"touch {TOP}/stop")
    until(1, f"test -s {TOP}/out")
    lines = run(1, f"cat {TOP}/log").splitlines()
    assert run(1, f"cat {TOP}/out") == "done node2" and lines == [f"{n + 1} input" for n in range(len(lines))], lines[-9:]


def crash():
    """A job whose file server has crashed does not take the destination's paths for its own."""
    prepare()
    run(1, f"mkdir -p {SOURCES}; chown 65534 {SOURCES}")
    job = Evaluator(SOURCES).move(1, *TIES)
    run(0, "pkill -KILL -x pmig-export")
    job.tell("open('result', 'w').write('late')")
    for host in (0, 1):
        until(host, f'{TOOL} ties | grep -q "file access waits"')
    run(1, f"test ! -e {SOURCES}/result && grep -q fuse_ /proc/{job.pid}/stack")
    job.child.kill()
    job.wait_for_end()
    run(1, f"rm -r {TOP}")
    os.unlink(ONLY_AT_HOME)


def emigrants():
    """What is told to leave for good stays if it would lose its working directory."""
    start = "cd ~user; setsid setpriv --reuid=1000 --regid=1000 --clear-groups sleep 7046 </dev/null >/dev/null 2>&1 & echo $!"
    pid = int(run(0, start))
    until(0, f"grep -q ^sleep /proc/{pid}/comm")
    for command, expected in ((f"drain --copy-files --pid {pid} --to node2", 12), (f"migrate --home=never {pid} node2", 4)):
        status, text = ask("run", 0, f"{TOOL} {command}")
        assert status == expected and "directory-lost" in text and "--temporary" in text, text
    run(0, f"kill {pid}")

    # Nor can a job wait through a reboot with a file on a tmpfs other than /tmp.
    pid = int(run(0, "cd /; setsid sleep 7047 </dev/null >/run/visitor.out 2>&1 & echo $!"))
    until(0, f"grep -q ^sleep /proc/{pid}/comm")
    status, text = ask("run", 0, f"{TOOL} drain --temporary --pid {pid} --to node2")
    assert status == 12 and "visit-impossible" in text and "/run/visitor.out" in text, text
    run(0, f"kill {pid}; rm /run/visitor.out")


if __name__ == "__main__":
    main({"day": day, "onward": onward, "visible": visible, "killed": killed, "bare": bare, "crash": crash, "reboot": reboot, "emigrants": emigrants})
