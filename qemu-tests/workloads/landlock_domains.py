# SPDX-License-Identifier: GPL-2.0
"""Threads and processes that share and nest Landlock domains. On each host, each tries what it may and what it may not."""

import fcntl
import os
import socket
import termios
import threading
from collections.abc import Callable
from errno import EACCES, ENOTTY, EPERM

import landlock
from check import Check
from landlock import (
    ABSTRACT_SOCKETS,
    ALL_FS,
    BIND_TCP,
    READ_DIR,
    READ_FILE,
    SIGNALS,
    WRITE_FILE,
)

check = Check("landlock_domains")
check.beating = 0
main = os.getpid()
top = check.log + ".d"
for name in ("open/inner", "append", "closed"):
    os.makedirs(f"{top}/{name}")
for name in ("open/file", "open/inner/file", "append/file", "closed/one", "closed/other"):
    os.close(os.open(f"{top}/{name}", os.O_CREAT))


def expect(error: int, action: Callable[..., object], *arguments: object) -> None:
    try:
        action(*arguments)
        got = 0
    except OSError as failure:
        got = failure.errno or -1
    check.equal(f"errno of {action.__name__}{arguments} in {threading.get_native_id()}", got, error)


def read(path: str) -> None:
    os.close(os.open(path, os.O_RDONLY))


def write(path: str) -> None:
    os.close(os.open(path, os.O_WRONLY))


def bind(port: int) -> None:
    with socket.socket() as one:
        one.bind(("127.0.0.1", port))


def connect(name: str) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as one:
        one.connect(f"\0{top}/{name}")


def listen(name: str) -> socket.socket:
    one = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    one.bind(f"\0{top}/{name}")
    return one


def inspect(pid: int) -> None:
    """Needs the rights of a tracer."""
    os.readlink(f"/proc/{pid}/exe")


class Worker:
    """A thread or a child that runs `setup` once, and `probe` when it is asked."""

    def __init__(self, is_thread: bool, setup: Callable[[], None], probe: Callable[[], None]) -> None:
        self.near, far = socket.socketpair()

        def serve() -> None:
            setup()
            while far.recv(1) == b"p":
                probe()
                far.send(b"k")

        if is_thread:
            threading.Thread(target=serve).start()
            return
        self.pid = os.fork()
        if self.pid == 0:
            serve()
            os._exit(0)
        far.close()

    def probe(self) -> None:
        self.near.send(b"p")
        check.equal("the answer of a worker", self.near.recv(1), b"k")


def unconfined() -> None:
    expect(0, write, f"{top}/closed/other")
    expect(0, bind, 4712)
    expect(0, os.kill, 1, 0)
    expect(0, connect, "outside")


def outer() -> None:
    """What holds in the first domain, and in those within it."""
    for path in (f"{top}/open/file", f"{top}/closed/one", "/usr/bin/env", "/etc/passwd", "/proc/version"):
        expect(0, read, path)
    for path in (f"{top}/closed/other", f"{top}/closed", "/etc/group", "/"):
        expect(EACCES, read, path)
    expect(0, write, f"{top}/open/inner/file")
    expect(EACCES, write, f"{top}/closed/one")
    expect(0, bind, 4711)
    expect(EACCES, bind, 4712)
    expect(0, os.ftruncate, early, 0)
    expect(EACCES, os.ftruncate, appended, 0)
    expect(ENOTTY, fcntl.ioctl, 0, termios.TIOCGWINSZ, bytes(8))
    expect(EACCES, fcntl.ioctl, device, termios.TIOCGWINSZ, bytes(8))
    expect(0, connect, "inside")
    expect(EPERM, connect, "outside")
    expect(EPERM, os.kill, free.pid, 0)
    expect(EACCES, inspect, free.pid)


def first() -> None:
    outer()
    expect(0, write, f"{top}/open/file")
    expect(0, os.kill, main, 0)
    expect(0, os.kill, zombie, 0)
    expect(0, inspect, main)


def second() -> None:
    outer()
    expect(EACCES, write, f"{top}/open/file")


def second_child() -> None:
    second()
    expect(EPERM, os.kill, main, 0)
    expect(EACCES, inspect, main)


def nest() -> None:
    landlock.restrict({f"{top}/open/inner": WRITE_FILE}, fs=WRITE_FILE, scope=SIGNALS)


# On virtiofs, only the inodes of open files have a known path. The rules for /usr, /etc, /proc and /dev are for closed ones.
held = [os.open(f"{top}/{name}", os.O_RDONLY) for name in ("open/inner", "closed/one")]
early = os.open(f"{top}/append/file", os.O_WRONLY)
outside = listen("outside")
free = Worker(False, lambda: None, unconfined)
workers = [free, Worker(True, lambda: None, unconfined)]
landlock.restrict(
    {
        "/usr": READ_FILE | READ_DIR,
        "/proc": READ_FILE,
        "/etc/passwd": READ_FILE,
        "/dev/zero": READ_FILE,
        f"{top}/open": ALL_FS,
        f"{top}/append": WRITE_FILE,
        f"{top}/closed/one": READ_FILE,
        4711: BIND_TCP,
    },
    fs=ALL_FS,
    net=BIND_TCP,
    scope=ABSTRACT_SOCKETS | SIGNALS,
)
appended = os.open(f"{top}/append/file", os.O_WRONLY)
device = os.open("/dev/zero", os.O_RDONLY)
inside = listen("inside")
zombie = os.fork()
if zombie == 0:
    os._exit(0)
os.waitid(os.P_PID, zombie, os.WEXITED | os.WNOWAIT)
nested = Worker(False, nest, second_child)
workers += [nested, Worker(False, lambda: None, first), Worker(True, nest, second)]


def probe_all() -> str:
    host = os.uname().nodename
    first()
    for worker in workers:
        worker.probe()
    expect(0, os.kill, nested.pid, 0)
    expect(0, inspect, nested.pid)
    check.say(f"CHECKED {host}")
    return host


here = probe_all()
check.ready()
while not check.turn():
    if os.uname().nodename != here:
        here = probe_all()
probe_all()
for worker in workers:
    worker.near.send(b"q")
check.done(1)
