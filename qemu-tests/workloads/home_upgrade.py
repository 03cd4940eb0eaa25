#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Jobs with ties, and checkpoints, on hosts that are upgraded from the previous release."""

import ast
import fcntl
import filecmp
import json
import os
import re
import select
import shutil
import socket
import subprocess
from pathlib import Path

from home_harness import (
    HERE,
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
    tcp_pair,
    wait_for,
)

PREVIOUS = "/pmig/previous"
TOP = Path("/srv/home-upgrade")
JOB = TOP / "job"
TIES = ("parent", "terminal", "pipe", "unix-socket", "connection", "files")
# Takes its files from a socket, and copies each line of input in a thread.
SETUP = """
door = socket.socket(socket.AF_UNIX); door.connect("\\0home-upgrade")
down, up, unix, tcp = socket.recv_fds(door, 1, 4)[1]; door.close()
log = open("log", "wb", 0)
def copy(source, *sinks):
    for line in open(source, "rb", closefd=False):
        for sink in sinks: os.write(sink, line)
for files in ((down, 1, log.fileno(), up), (unix, unix), (tcp, tcp)):
    threading.Thread(target=copy, args=files, daemon=True).start()
"""


def version(host):
    return json.loads(run(host, f"{TOOL} --json status"))["agent"]


def upgrade(host, meanwhile=lambda: None):
    """Does what the packages do. Calls `meanwhile` just before the old agent stops, while none runs, and afterwards."""
    before = version(host)
    run(host, f"{HERE}/install_release.sh /pmig")
    for step in ("stop", "start"):
        meanwhile()
        ask(step, host)
    meanwhile()
    assert version(host) != before


def prepare():
    for host in (0, 1):
        run(host, f"rm -rf {TOP}")
    JOB.mkdir(parents=True)
    shutil.chown(JOB, 65534, 65534)


def read(fd, count):
    found = b""
    while len(found) < count:
        assert select.select([fd], [], [], PATIENCE)[0], f"nothing follows {found[-100:]!r}"
        more = os.read(fd, count - len(found))
        assert more, f"end of file after {found[-100:]!r}"
        found += more
    return found


def is_locked():
    with (JOB / "posix").open("r+") as file:
        try:
            fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False


class TiedJob(Evaluator):
    """The foreground job of a shell, with two pipes, two sockets, and a log in a directory of its home node."""

    def __init__(self):
        prepare()
        self.terminal = shell(*NOBODY)
        self.terminal.type(f"cd {JOB}; stty -echo; {HERE}/home_eval.py; echo status=$?.\n")
        Moved.__init__(self, int(self.terminal.expect(r"ready (\d+)\.\r\n")[1]))
        (down, source), (sink, up) = os.pipe(), os.pipe()
        unix, tcp = ([end.detach() for end in pair] for pair in (socket.socketpair(), tcp_pair("127.0.0.1")))
        theirs = [down, up, unix[1], tcp[1]]
        self.inputs, self.outputs = (source, unix[0], tcp[0]), (sink, unix[0], tcp[0])
        self.sent, self.checked, self.rival = [], 0, None
        with socket.create_server("\0home-upgrade", family=socket.AF_UNIX) as door:
            self.tell(f"exec({SETUP!r})")
            with door.accept()[0] as connection:
                socket.send_fds(connection, [b"."], theirs)
        for fd in theirs:
            os.close(fd)
        assert self.answer() is None

    def tell(self, line):
        self.terminal.type(f"{line}\n")

    def answer(self):
        line = self.terminal.expect(r"(?m)^(?!line )([^\r\n]+)\r\n")[1].decode()
        assert not line.startswith(("Traceback", "Exception", "status=")), self.terminal.seen[-1500:]
        return ast.literal_eval(line)

    def send(self):
        """Writes to all its inputs, and does not wait."""
        lines = [b"line %d\n" % (len(self.sent) + n) for n in range(20)]
        self.sent += lines
        for fd in self.inputs:
            os.write(fd, b"".join(lines))

    def check(self):
        """Checks that each byte has come back once and in order, by each route."""
        expected, self.checked = b"".join(self.sent[self.checked :]), len(self.sent)
        for fd in self.outputs:
            assert read(fd, len(expected)) == expected
        self("socket.gethostname(), os.getppid(), os.getcwd()", (f"node{self.host + 1}", self.terminal.pid, str(JOB)))
        assert re.findall(rb"line \d+\n", self.terminal.seen.replace(b"\r", b"")) == self.sent, self.terminal.seen
        self("os.fsync(log)")
        assert (JOB / "log").read_bytes() == b"".join(self.sent)
        assert not self.rival or (is_locked() and self.rival.poll() is None), "a lock is lost"

    def lock(self):
        self("whole, posix = open('whole', 'w'), open('posix', 'w')")
        self("fcntl.flock(whole, fcntl.LOCK_EX); fcntl.lockf(posix, fcntl.LOCK_EX)")
        # It would get the lock if that were free for a moment.
        self.rival = subprocess.Popen(["flock", JOB / "whole", "true"])

    def migrate(self, host):
        self.move(host, *TIES)
        if self.rival:
            # A POSIX lock is the server's once the frozen copy has ended.
            self("fcntl.lockf(posix, fcntl.LOCK_EX | fcntl.LOCK_NB)")
        self.send()
        self.check()

    def end(self):
        self.tell("os._exit(42)")
        assert self.terminal.expect(r"status=(\d+)\.")[1] == b"42"
        assert [os.read(fd, 1) for fd in self.outputs] == [b""] * 3
        self.terminal.close()
        if self.rival:
            assert self.rival.wait(PATIENCE) == 0
            wait_for(lambda: not is_locked(), "the POSIX lock to end with its process")


def away(first):
    """Both hosts have the previous release, and are upgraded while a job and a small shell are away.

    The job takes the place of its old deputy, and its locks from the old file server. If the home node is first, the shell comes
    home too. Otherwise it ends while it is away.
    """
    job = TiedJob()
    job.lock()
    job.migrate(1)
    null = subprocess.DEVNULL
    child = subprocess.Popen(["sh", "-c", "read -r code; exit $code"], cwd="/", stdin=subprocess.PIPE, stdout=null, stderr=null)
    wait_for(lambda: Path(f"/proc/{child.pid}/syscall").read_text().startswith("0 0x0 "), "the shell to read")
    small = Moved(child.pid)
    small.move(1, "parent", "pipe")

    def listed(host):
        return sorted((one["pid"], one["ties"]) for one in relays(host))

    before = [listed(host) for host in (0, 1)]
    upgrade(first, job.send)
    # The relays wait while the hosts speak different protocols, and nothing moves in either direction.
    for host in (0, 1):
        sleeper = int(run(host, "cd /; setsid sleep 7004 </dev/null >/dev/null 2>&1 & echo $!"))
        code, text = ask("run", host, f"{TOOL} migrate {sleeper} node{2 - host}")
        assert code == 7 and "[peer-version]" in text and "source-running" in text, text
        assert host != first or "install the same release of pmig on both hosts" in text, text
        run(host, f"kill {sleeper}")
    upgrade(1 - first, job.send)
    job.check()
    assert [listed(host) for host in (0, 1)] == before
    assert filecmp.cmp(f"/proc/{job.home_pid}/exe", f"{PREVIOUS}/pmig-relay", shallow=False)
    if first == 0:
        small.come_home()
    child.communicate(b"43\n", PATIENCE)
    assert child.returncode == 43
    job.come_home().send()
    job.check()
    job.end()


def checkpoints():
    """Both hosts have the previous release, and are upgraded between the checkpoints and their restores."""
    prepare()
    series, schedule = "/shared/series", "/shared/schedule"
    job = Evaluator(JOB)
    job("data = bytearray(os.urandom(1 << 20)); log = open('log', 'ab', 0); log.write(b'first\\n')")
    run(0, f"{TOOL} checkpoint --every 1h {job.pid} {series}")
    job("import zlib; data[:4096] = os.urandom(4096); log.write(b'second\\n')")
    job.tell("zlib.crc32(data)")
    checksum = job.answer()
    assert json.loads(run(0, f"{TOOL} --json checkpoint --stop {job.pid} {series}"))["incremental"]
    assert job.child.wait() == -9
    sleeper = int(run(0, "cd /; setsid sleep 7003 </dev/null >/dev/null 2>&1 & echo $!"))
    wait_for(lambda: Path(f"/proc/{sleeper}/syscall").read_text().startswith("230 "), "clock_nanosleep")
    run(0, f"{TOOL} checkpoint --every 1h {sleeper} {schedule}")
    released = version(0)
    upgrade(0)

    assert json.loads(run(0, f"{TOOL} --json inspect {series}"))["release"] == released
    pipe = subprocess.PIPE
    job.child = subprocess.Popen([TOOL, "restore", series], stdin=pipe, stdout=pipe, text=True, bufsize=1)
    job("zlib.crc32(data), log.write(b'third\\n')", (checksum, 6))
    assert (JOB / "log").read_text() == "first\nsecond\nthird\n"
    job.tell("os._exit(42)")
    assert job.child.wait(PATIENCE) == 42
    code, text = ask("run", 0, f"{TOOL} restore --detach {series}")
    assert code != 0 and "[checkpoint-claimed]" in text, text

    # The new agent has taken over the schedule, and adds a checkpoint to its series.
    schedules = json.loads(run(0, f"{TOOL} --json schedules"))["schedules"]
    assert [(one["pid"], one["directory"], one["every_ms"]) for one in schedules] == [(sleeper, schedule, 3_600_000)], schedules
    run(0, f"{TOOL} checkpoint --stop {sleeper} {schedule}")
    upgrade(1)
    pid = json.loads(run(1, f"{TOOL} --json restore {schedule}"))["pid"]
    assert run(1, f"xargs -0 </proc/{pid}/cmdline && kill {pid}") == "sleep 7003"


if __name__ == "__main__":
    main({"away": away, "checkpoints": checkpoints})
