#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Processes in several PID namespaces, one within the other: each keeps all of its numbers."""

import fcntl
import os
import subprocess
import sys
import threading

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from check import Check

F_SETOWN = 8
F_GETOWN = 9

check = Check("nested_pidns")


def numbers():
    """The PIDs that procfs shows."""
    return sorted(int(name) for name in os.listdir("/proc") if name.isdigit())


class Child:
    """Looks when it is asked to, with what it has made before."""

    def __init__(self, look, *, make=None):
        (mine, self.ask), (self.answers, answer) = os.pipe(), os.pipe()
        self.pid = os.fork()
        if self.pid:
            os.close(mine)
            os.close(answer)
            check.equal("a child is there", os.read(self.answers, 1), b"!")
            return
        os.close(self.ask)
        os.close(self.answers)
        found = make() if make else None
        os.write(answer, b"!")
        while os.read(mine, 1):
            look(found)
            os.write(answer, b"!")
        os._exit(0)

    def turn(self):
        os.write(self.ask, b"?")
        check.equal("a child has looked", os.read(self.answers, 1), b"!")

    def end(self):
        os.close(self.ask)
        _, status = os.waitpid(self.pid, 0)
        check.equal("how a child ends", status, 0)


def own_procfs():
    """Mounts what shows the PID namespace of the caller, for it and all that it makes."""
    os.unshare(os.CLONE_NEWNS)
    subprocess.run(["mount", "--make-rprivate", "/"], check=True)
    subprocess.run(["mount", "-t", "proc", "proc", "/proc"], check=True)


def innermost():
    """The first process of the innermost namespace."""
    check.equal("the innermost PID", os.getpid(), 1)
    own_procfs()


def look_innermost(_):
    check.equal("the innermost PID", (os.getpid(), os.getppid()), (1, 0))
    check.equal("all that are in the innermost namespace", numbers(), [1])


class Inner:
    """The first process of the namespace in between."""

    def __init__(self):
        own_procfs()
        self.group = os.getpgid(0)
        self.session = os.getsid(0)
        self.ended = os.fork()
        if not self.ended:
            os._exit(7)
        os.waitid(os.P_PID, self.ended, os.WEXITED | os.WNOWAIT)
        self.leader = Child(self.look_leader, make=os.setsid)
        self.thread = 0
        started = threading.Event()
        threading.Thread(target=self.run, args=[started], daemon=True).start()
        started.wait()
        self.owned, _ = os.pipe()
        fcntl.fcntl(self.owned, F_SETOWN, self.leader.pid)
        os.unshare(os.CLONE_NEWPID)
        self.innermost = Child(look_innermost, make=innermost)

    def run(self, started):
        self.thread = threading.get_native_id()
        started.set()
        threading.Event().wait()

    @staticmethod
    def look_leader(_):
        own = os.getpid()
        check.equal("the session of a child", (os.getsid(0), os.getpgid(0), os.getppid()), (own, own, 1))

    def look(self):
        check.equal("its PID", (os.getpid(), os.getppid()), (1, 0))
        check.equal("its procfs", os.readlink("/proc/self"), "1")
        check.equal("its group and session", (os.getpgid(0), os.getsid(0)), (self.group, self.session))
        known = [1, self.ended, self.leader.pid, self.innermost.pid]
        check.equal("all that are in its namespace", numbers(), sorted(known))
        check.true(os.path.exists(f"/proc/1/task/{self.thread}"), "a thread has another number")
        check.equal("whom a pipe signals", fcntl.fcntl(self.owned, F_GETOWN), self.leader.pid)
        self.leader.turn()
        self.innermost.turn()
        ended = os.waitid(os.P_PID, self.ended, os.WEXITED | os.WNOWAIT | os.WNOHANG)
        check.equal("a child that has ended", (ended.si_pid, ended.si_status), (self.ended, 7))


def make_maker():
    """Stays outside, and all that it makes is inside."""
    os.unshare(os.CLONE_NEWPID)
    return Child(Inner.look, make=Inner)


def look_maker(inner):
    inner.turn()
    # It is a child of this process, and in the namespace all the same.
    guest = os.fork()
    if not guest:
        os._exit(0 if os.getppid() == 0 and os.getpid() > 1 else 1)
    check.equal("what a child made now is", os.waitpid(guest, 0)[1], 0)


maker = Child(look_maker, make=make_maker)
check.ready()
turns = 0
while not check.turn():
    maker.turn()
    check.true(os.getpid() == check.pid, "the PID is another one")
    turns += 1
maker.end()
check.done(turns)
