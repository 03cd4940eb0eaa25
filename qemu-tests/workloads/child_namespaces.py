#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Processes that see other mounts than their parent, and another name of the host, as services of a service manager do."""

import mmap
import os
import subprocess
import sys

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from check import Check

check = Check("child_namespaces")
private = check.log + ".private"
os.makedirs(private, exist_ok=True)
text = f"kept by {check.pid}\n".encode() * 1000


def mount(*words):
    subprocess.run(["mount", *words], check=True)


def make():
    """What the first child sees, and who joins it."""
    os.unshare(os.CLONE_NEWNS | os.CLONE_NEWUTS)
    mount("--make-rprivate", "/")
    mount("--bind", private, "/mnt")
    mount("-t", "tmpfs", "-o", "size=1m,mode=755", "tmpfs", "/media")
    os.mkdir("/media/made", 0o700)
    os.symlink("made", "/media/link")
    mount("--bind", "/usr", "/usr")
    mount("-o", "remount,bind,ro", "/usr")
    mount("-t", "proc", "-o", "hidepid=invisible", "proc", "/srv")
    with open("/proc/sys/kernel/hostname", "w", encoding="ascii") as file:
        file.write("inner")


def look(opened, mapped, directory):
    with open("/mnt/file", "rb") as file:
        check.equal("a file by its name", file.read(), text)
    check.equal("an open file", os.pread(opened, len(text) + 1, 0), text)
    check.equal("a mapped file", mapped[:], text)
    check.equal("the working directory", os.getcwd(), "/mnt")
    check.equal("what is in memory", sorted(os.listdir("/media")), ["link", "made"])
    check.equal("a link", os.readlink("/media/link"), "made")
    check.equal("the name of the host", os.uname().nodename, "inner")
    for usr in "/usr", directory:
        check.true(os.statvfs(usr).f_flag & os.ST_RDONLY, f"{usr} can be written")
    check.equal("a procfs", os.readlink("/srv/self"), str(os.getpid()))


def child(enter):
    """Looks when it is asked to; gives its PID and both ends."""
    (mine, theirs), (answers, answer) = os.pipe(), os.pipe()
    pid = os.fork()
    if pid:
        os.close(mine)
        os.close(answer)
        check.equal("a child is there", os.read(answers, 1), b"!")
        return pid, theirs, answers
    os.close(theirs)
    os.close(answers)
    enter()
    os.chdir("/mnt")
    opened = os.open("/mnt/file", os.O_RDWR | os.O_CREAT, 0o600)
    os.pwrite(opened, text, 0)
    mapped = mmap.mmap(opened, len(text))
    directory = os.open("/usr", os.O_RDONLY | os.O_DIRECTORY)
    os.write(answer, b"!")
    while os.read(mine, 1):
        look(opened, mapped, directory)
        os.write(answer, b"!")
    os._exit(0)


first = child(make)
second = child(lambda: os.setns(os.pidfd_open(first[0]), os.CLONE_NEWNS | os.CLONE_NEWUTS))
check.ready()
turns = 0
while not check.turn():
    for _, ask, answers in (first, second):
        os.write(ask, b"?")
        check.equal("a child has looked", os.read(answers, 1), b"!")
    check.true(not os.path.ismount("/mnt"), "the parent sees mounts of its children")
    check.true(os.uname().nodename != "inner", "the parent sees the name of the host that its children see")
    turns += 1
for pid, ask, _ in (first, second):
    os.close(ask)
check.equal("how the children end", sorted(os.wait()[1] for _ in range(2)), [0, 0])
check.done(turns)
