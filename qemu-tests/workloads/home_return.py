#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Processes that come home, and take their deputy's place."""

import fcntl
import os
import random
import re
import socket
import subprocess
import termios
import zlib
from pathlib import Path

from home_harness import (
    JOB,
    NOBODY,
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

TIES = ("parent", "pipe", "unix-socket", "connection")
DATA = random.Random(3).randbytes(1 << 16) * 512
# What the process knows of itself, and which files it has.
IDENTITY = "os.getpid(), os.getppid(), os.getpgrp(), os.getsid(0), [os.fstat(fd).st_ino for fd in (0, 1, *ends)]"
ALLOW_ALL = """import ctypes; libc = ctypes.CDLL(None); code = ctypes.create_string_buffer(struct.pack('HBBI', 6, 0, 0, 0x7fff0000))
libc.prctl(38, 1, 0, 0, 0), libc.prctl(22, 2, struct.pack('HP', 1, ctypes.addressof(code)), 0, 0)"""
FILL = """def fill(fd, start):
    os.set_blocking(fd, False)
    try:
        while True: start += os.write(fd, data[start : start + 8192])
    except BlockingIOError:
        os.set_blocking(fd, True)
        return start
def take(fd, count):
    found = b''
    while len(found) < count: found += os.read(fd, count - len(found))
    return found
"""


def outside(pid):
    """Returns what others see of a process."""
    stat = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    status = dict(re.findall(r"(\w+):\s+(.*)", Path(f"/proc/{pid}/status").read_text()))
    names = ("Name", "Uid", "Gid", "CapPrm", "CapEff", "NSpid")
    return stat[1:4], stat[19], [status[name] for name in names], Path(f"/proc/{pid}/cgroup").read_text()


class Clogged:
    """A process whose pipes and sockets are full in both directions."""

    def __init__(self):
        (down, self.source), (self.sink, up) = os.pipe(), os.pipe()
        pairs = [socket.socketpair(), tcp_pair("127.0.0.1"), socket.socketpair(type=socket.SOCK_SEQPACKET)]
        self.peers, self.packets = [own for own, _ in pairs[:2]], pairs[2][0]
        for end in pairs[1]:
            for option in (socket.SO_SNDBUF, socket.SO_RCVBUF):
                end.setsockopt(socket.SOL_SOCKET, option, 1 << 16)
        ends = [down, up, *(theirs.detach() for _, theirs in pairs)]
        self.job = Evaluator("/", pass_fds=ends)
        for end in ends:
            os.close(end)
        self.job(f"import random, zlib; ends = {ends}; data = random.Random(3).randbytes(1 << 16) * 512; exec({FILL!r})")
        self.scope = {"os": os, "data": DATA}
        exec(FILL, self.scope)  # noqa: S102
        # Its file descriptor and the peer's, for each way.
        self.inputs = list(zip([down, *ends[2:4]], [self.source, *(own.fileno() for own in self.peers)], strict=True))
        self.outputs = list(zip([up, *ends[2:4]], [self.sink, *(own.fileno() for own in self.peers)], strict=True))

    def clog(self):
        self.sent, self.written = [0] * 3, [0] * 3

        def is_full():
            before = self.written
            self.sent = [self.scope["fill"](own, start) for (_, own), start in zip(self.inputs, self.sent, strict=True)]
            self.job.tell(f"[fill(*one) for one in {[(fd, start) for (fd, _), start in zip(self.outputs, self.written, strict=True)]}]")
            self.written = self.job.answer()
            # The writer's pipe and the relay's window. The reader's pipe earns no credit if it ends within a piece of data.
            return before == self.written and min(self.sent + self.written) >= (64 + 256) << 10

        wait_for(is_full, "the relay to fill up")
        for size in (1, 3000, 20):
            self.packets.send(b"x" * size)

    def drain(self):
        """Checks that each byte arrives once, and in order."""
        for (fd, own), count in zip(self.inputs, self.sent, strict=True):
            self.job(f"zlib.crc32(take({fd}, {count}))", zlib.crc32(DATA[:count]))
            os.write(own, b"end")
            self.job(f"take({fd}, 3)", b"end")
        for (fd, own), count in zip(self.outputs, self.written, strict=True):
            assert self.scope["take"](own, count) == DATA[:count]
            self.job(f"os.write({fd}, b'end')", 3)
            assert self.scope["take"](own, 3) == b"end"
        self.job("[len(os.read(ends[4], 9999)) for _ in range(3)]", [1, 3000, 20])


def place():
    clogged = Clogged()
    job = clogged.job
    job(ALLOW_ALL.splitlines()[0])
    job(ALLOW_ALL.splitlines()[1], (0, 0))
    job.tell(IDENTITY)
    identity, seen = job.answer(), outside(job.pid)
    job.move(1, *TIES)
    clogged.clog()

    # The restore fails when the deputy has become the process, and when the agent has died too.
    for fault in ("rebuild:end:error", "transfer:end:kill"):
        witness = run(0, f"pgrep -P {job.home_pid}")
        ask("kill", 0)
        ask("start", 0, f"--fault destination:{fault}")
        # This waits for the new agent's link, without which a visitor is refused.
        job("bool(os.statvfs('/'))", True)
        assert ask("run", 1, f"{TOOL} migrate {job.pid} node1")[0] == 10
        if fault.endswith("kill"):
            ask("await-death", 0)
            ask("start", 0)
        job("socket.gethostname()", "node2")
        assert outside(job.home_pid) == seen
        # A new one shows that the deputy has been executed again.
        children = run(0, f"ps -o pid=,comm= --ppid {job.home_pid}").split()
        assert children[0] != witness and children[1:] == ["pmig-witness"], children

    job.come_home()
    assert outside(job.pid) == seen
    job(IDENTITY, identity)
    assert "Seccomp_filters:\t1\n" in Path(f"/proc/{job.pid}/status").read_text()
    # It needs no agent any more.
    ask("kill", 0)
    clogged.drain()
    ask("start", 0)
    # What it has written outlives its end of the pipe, and what it has not read outlives the other end.
    job.move(1, *TIES)
    clogged.clog()
    os.close(clogged.source)
    job("os.close(ends[1])")
    job.options = "--strategy post-copy"
    job.come_home()
    job("zlib.crc32(open(ends[0], 'rb').read())", zlib.crc32(DATA[: clogged.sent[0]]))
    with open(clogged.sink, "rb") as sink:
        assert sink.read() == DATA[: clogged.written[0]]
    job.end()


def jobs():
    terminal = shell(*NOBODY)
    # The last part of a pipeline does not lead its process group. It is stopped, and has a new child.
    terminal.type(f"sleep 999 | sh -c 'echo ready $$.; read a </dev/tty; {JOB} </dev/tty; echo after $?.'\n")
    moved = Moved(int(terminal.expect(r"ready (\d+)\.")[1]))
    seen = outside(moved.pid)
    moved.move(1, "parent", "terminal", "pipe")
    terminal.type("go\n")
    child = int(terminal.expect(r"ready (\d+)\.")[1])
    terminal.type("\x1a")
    terminal.expect(r"Stopped(?s:.*)prompt> ")
    moved.come_home()
    moved.wait_for_state("T")
    assert outside(moved.pid) == seen and os.getpgid(child) == os.getpgid(moved.pid) != moved.pid
    terminal.type("fg\n")
    moved.wait_for_state("S")
    terminal.type("one\n")
    terminal.expect(rf"got one on node1, tty True, parent {moved.pid}\.")
    terminal.type("exit 42\n")
    terminal.expect(r"after 42\.")
    terminal.type("\x03")
    terminal.expect("prompt> ")

    # The shell itself leads the session, and its job has the terminal.
    moved = Moved(terminal.pid).move(1, "parent", "terminal")
    terminal.type(f"{JOB}\n")
    child = int(terminal.expect(r"ready (\d+)\.")[1])
    moved.come_home()
    assert int.from_bytes(fcntl.ioctl(terminal.master, termios.TIOCGPGRP, bytes(4)), "little") == child
    terminal.type("two\n")
    terminal.expect(rf"got two on node1, tty True, parent {terminal.pid}\.")
    terminal.type("\x03")
    terminal.expect("prompt> ")
    terminal.close()

    # A PID that is in use at home keeps the process beside its deputy.
    job = Evaluator("/").move(1, "parent", "pipe")
    job.tell("(child := subprocess.Popen(['sleep', '999'])).pid")
    taken = job.answer()
    last = Path("/proc/sys/kernel/ns_last_pid")
    before = last.read_text()
    last.write_text(str(taken - 1))
    with subprocess.Popen(["sleep", "999"]) as rival:
        last.write_text(before)
        assert Path(f"/proc/{taken}").exists()
        notes = job.move(0, "parent", "pipe").notes
        assert any("beside its deputy" in note and str(taken) in note for note in notes), notes
        rival.kill()
    job("socket.gethostname(), child.kill(), child.wait()", ("node1", None, -9))
    assert len(relays(0)) == 2
    job.end()


main({"place": place, "jobs": jobs})
