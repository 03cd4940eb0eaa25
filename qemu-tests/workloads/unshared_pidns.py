#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""The first process of a PID namespace that `unshare --pid --fork --mount-proc` has made, with a daemon beside it."""

import mmap
import os
import sys

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from check import Check


def daemon():
    """Leaves its starter as daemons do: whoever led its session has ended. Returns its PID and both ends."""
    (mine, ask), (answers, answer) = os.pipe(), os.pipe()
    starter = os.fork()
    if not starter:
        os.setsid()
        if os.fork():
            os._exit(0)
        os.close(ask)
        os.write(answer, b"%d" % os.getpid())
        while os.read(mine, 1):
            os.write(answer, b"%d" % os.getppid())
        os._exit(0)
    os.close(mine)
    os.close(answer)
    os.waitpid(starter, 0)
    return int(os.read(answers, 16)), ask, answers


check = Check("unshared_pidns")
# Files and memory that whoever makes them needs a procfs for.
shared = mmap.mmap(-1, 1 << 16)
shared[:5] = b"inner"
memory = os.memfd_create("pmig")
os.write(memory, b"inner")
pid, ask, answers = daemon()
check.ready()
turns = 0
while not check.turn():
    check.equal("its PID", (os.getpid(), os.getppid()), (1, 0))
    check.equal("its procfs", os.readlink("/proc/self"), "1")
    found = sorted(int(name) for name in os.listdir("/proc") if name.isdigit())
    check.equal("all that are in its namespace", found, [1, pid])
    os.write(ask, b"?")
    check.equal("the parent of the daemon", os.read(answers, 16), b"1")
    check.equal("shared memory", (shared[:5], os.pread(memory, 9, 0)), (b"inner", b"inner"))
    turns += 1
check.done(turns)
