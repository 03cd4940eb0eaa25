#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Programs with what scripts, sandboxes and careless parents leave them."""

import os
import pty
import subprocess
from pathlib import Path

from home_harness import (
    TOOL,
    USER,
    Evaluator,
    Moved,
    codes,
    enter,
    main,
    ok,
    run,
    shell,
    tool,
    until,
    wait_for,
)

FULL_SERVER = """
import os, socket, time
server = socket.create_server(('', 7001), backlog=0)
first = socket.create_connection(('node2', 7001))
while not os.path.exists('/tmp/accept'):
    time.sleep(0.1)
while True:
    server.accept()[0].send(b'hello')
"""
ADDRESSES = """
import os, signal, socket
def bound(port):
    own = socket.socket()
    own.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
    own.bind(('', port))
    return own
def listener():
    if os.path.exists(path):
        os.unlink(path)
    return socket.create_server(path, family=socket.AF_UNIX)
path = os.path.abspath('socket')
tcp, unix = [bound(port) for port in (7002, 7002, 7002, 7003, 7003)], [listener() for _ in range(3)]
for one in (tcp[0], tcp[1], tcp[3], tcp[4]):
    one.listen()
for one in tcp[3:]:
    one.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 0)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
print('ready', flush=True)
signal.sigwait([signal.SIGUSR1])
client = socket.socket(socket.AF_UNIX)
client.connect(path)
unix[2].accept()[0].send(b'new')
shares = [one.getsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT) for one in tcp]
print([one.getsockname()[1] for one in tcp], shares, {one.getsockname() for one in unix} == {path}, client.recv(9))
"""


def move(job, to, options=""):
    run(job.host, f"{TOOL} migrate {options} {job.pid} node{to + 1}")
    job.host = to


def sudo():
    here = enter("/srv")
    Path("/etc/sudoers.d/user").write_text("user ALL=NOPASSWD: ALL\n")
    ok("printf '#!/bin/sh\\necho ready.; read line; echo $line $(id -un) $(uname -n) >built; exit 3' >build.sh; chmod +x build.sh")
    terminal = shell(*USER.split())
    terminal.type(f"cd {here}; sudo ./build.sh; echo status $?.\n")
    terminal.expect(r"ready\.")
    move(Moved(int(ok("pgrep -ox sudo"))), 1)
    terminal.type("typed\n")
    terminal.expect(r"status 3\.")
    assert Path("built").read_text() == "typed root node2\n"
    terminal.close()
    Path("/etc/sudoers.d/user").unlink()


def logs():
    here = enter("/srv")
    ok("mkfifo go")
    step = "import os, signal; signal.pthread_sigmask(0, [10]); [(print(os.uname()[1], flush=True), signal.sigwait([10])) for _ in range(3)]"
    for places in ([1, 1], [1, 0]):
        log = here / f"log{places[1]}"
        script = subprocess.Popen(["sh", "-c", f'exec >{log}; echo first; (read _ <go; echo beside) & python3 -c "$0"; wait; echo last', step])
        wait_for(lambda log=log: log.exists() and "node1" in log.read_text(), "the step")
        job = Moved(int(ok(f"pgrep -P {script.pid} python3")))
        tool(f"checkpoint --force {job.pid} step.pmig")
        for count, place in enumerate(places, 3):
            if place != job.host:
                move(job, place)
            os.kill(job.home_pid, 10)
            wait_for(lambda log=log, count=count: len(log.read_text().split()) == count, "its line")
        ok("echo >go")
        wait_for(lambda log=log: "beside" in log.read_text(), "the other writer")
        os.kill(job.home_pid, 10)
        assert script.wait() == 0
        assert log.read_text().split() == ["first", "node1", "node2", f"node{places[1] + 1}", "beside", "last"], log.read_text()
    before, report = log.read_text(), tool("restore step.pmig")
    os.kill(report["pid"], 9)
    assert "file-appended" in codes(report) and log.read_text() == before

    here.chmod(0o777)
    job = Evaluator(here)
    job("own = open('own', 'wb', 0); own.write(b'one ')")
    helper = "setsid -f sh -c 'until [ -e next ]; do sleep 0.2; done; printf \"$(uname -n) \" >&3; : >done' 3>&%d </dev/null >/dev/null 2>&1"
    job(f"subprocess.call({helper!r} % own.fileno(), shell=True, pass_fds=[own.fileno()])", 0)
    move(job, 1)
    Path("next").touch()
    wait_for(Path("done").exists, "the helper")
    job("own.write(b'three'); os.fsync(own)")
    job.end()
    assert Path("own").read_text() == "one node2 three"


def descriptors():
    here = enter("/shared")
    here.chmod(0o777)
    program = "import os, signal; own = open('/proc/self/status'); os.setuid(1000); print(flush=True); signal.pthread_sigmask(0, [10]); "
    program += "signal.sigwait([10]); print([line for line in own if 'Uid' in line])"
    pid = int(ok(f'setsid python3 -c "{program}" >sandbox 2>&1 & echo $!'))
    wait_for(lambda: Path("sandbox").stat().st_size, "the sandbox")
    ok(f"{TOOL} checkpoint --stop {pid} sandbox.pmig && {TOOL} restore -d sandbox.pmig && {TOOL} migrate {pid} node2")
    run(1, f"kill -USR1 {pid}")
    wait_for(lambda: "Uid:\\t1000" in Path("sandbox").read_text(), "its status")

    master, slave = pty.openpty()
    job = Evaluator(here, pass_fds=[master, slave])
    job("import ctypes, errno, select; libc = ctypes.CDLL(None); init, net = open('/proc/1/status'), open('/proc/self/ns/net')")
    with open("/tmp/watched", "w"):
        job("own = open('/tmp/own', 'w'); watcher = libc.inotify_init()")
        job("[libc.inotify_add_watch(watcher, path, 0x402) for path in (b'/tmp/own', b'/tmp/watched')]", [1, 2])
        ok("rm /tmp/own /tmp/watched")
        # The first SYN finds a full accept queue.
        Path("server").write_text(FULL_SERVER)
        run(1, f"setsid -f python3 {here}/server </dev/null &>/dev/null")
        until(1, "ss -Htn dport 7001 | grep -q ESTAB")
        job("early = socket.socket(); early.setblocking(False)")
        job("errno.errorcode[early.connect_ex(('node2', 7001))]", "EINPROGRESS")
        move(job, 1)
    run(1, "touch /tmp/accept")
    job("len(select.select([early], [], [], 80)[0]), early.recv(9)", (1, b"hello"))
    job("'Pid:\\t1\\n' in init, os.fstat(net.fileno()).st_ino == os.stat('/proc/self/ns/net').st_ino", (True, True))
    job("own.write('x'); own.flush(); events = os.read(watcher, 99)")
    job("[list(memoryview(events[start : start + 8]).cast('i')) for start in range(0, len(events), 16)]", [[2, 0x400], [2, 0x8000], [1, 2]])
    # The stray master takes nothing from its owner.
    os.write(slave, b"output")
    assert os.read(master, 9) == b"output"
    job("odd = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, 16)")
    assert "AF_NETLINK, SOCK_RAW, protocol 16" in run(1, f"! {TOOL} migrate {job.pid} node1")
    job.end()
    run(1, f"pkill -f '^python3 {here}/server'")


def addresses():
    here = enter("/shared")
    Path("job").write_text(ADDRESSES)
    for options in ("--home=never", "--home=always"):
        pid = int(ok("setsid python3 job >log 2>&1 & echo $!"))
        wait_for(lambda: Path("log").stat().st_size, "its sockets")
        run(1, f"kill -USR1 {tool(f'migrate {options} {pid} node2')['destination_pid']}")
        until(1, f"test ! -e /proc/{pid}")
        assert run(1, f"cat {here}/log") == "ready\n[7002, 7002, 7002, 7003, 7003] [1, 1, 1, 0, 0] True b'new'"


def library():
    here = enter("/srv")
    for host in (0, 1):
        run(host, f"mkdir -p {here} && cd {here} && echo 'int f(void) {{ return {host}; }}' | gcc -shared -xc -o libf.so -")
    program = "import ctypes, signal; own = ctypes.CDLL('./libf.so'); signal.pthread_sigmask(0, [10]); print(flush=True); signal.sigwait([10]); print('has', own.f())"
    pid = int(ok(f'setsid python3 -c "{program}" >log 2>&1 & echo $!'))
    wait_for(lambda: Path("log").stat().st_size, "the library")
    before = run(1, f"sha1sum {here}/libf.so")
    assert "private-copy" in codes(tool(f"migrate --copy-files {pid} node2"))
    run(1, f"kill -USR1 {pid}")
    until(1, f'grep -q "has 0" {here}/log')
    assert run(1, f"sha1sum {here}/libf.so") == before


main({one.__name__: one for one in (sudo, logs, descriptors, addresses, library)})
