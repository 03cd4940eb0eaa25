#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""What a user has in a directory of his, /tmp/own: a named pipe, a socket, a deleted file, and a watch. With journal=1 he writes to the
journal as well."""

import ctypes
import os
import socket
import sys
import tempfile

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from check import Check

IN_CREATE = 0x100

check = Check("user_files")
libc = ctypes.CDLL(None)
os.chdir("/shared/working" if check.number("shared", 0) else "/tmp/own/working")
name = f"/tmp/own/{os.getpid()}"
os.mkfifo(name + ".pipe")
pipe = os.open(name + ".pipe", os.O_RDWR)
deleted = tempfile.TemporaryFile(dir="/tmp/own")  # noqa: SIM115 (it stays open across migrations)
for fd in pipe, deleted.fileno():
    os.write(fd, b"kept")
listener = socket.create_server(name, family=socket.AF_UNIX)
watcher = libc.inotify_init()
check.equal("watch", libc.inotify_add_watch(watcher, b"/tmp/own/watched", IN_CREATE), 1)
check.true(libc.mlock(ctypes.byref(ctypes.c_int()), 1) == 0, "mlock")
journal = socket.socket(socket.AF_UNIX) if check.number("journal", 0) else None
if journal:
    journal.connect("/run/systemd/journal/stdout")
    journal.send(b"own\n\n6\n0\n0\n0\n0\n")
check.ready()
while not check.turn():
    if journal:
        journal.send(b"a line of his\n")
check.equal("pipe", os.read(pipe, 9), b"kept")
check.equal("deleted file", os.pread(deleted.fileno(), 9, 0), b"kept")
socket.socket(socket.AF_UNIX).connect(name)
listener.accept()
tempfile.mkstemp(prefix="news", dir="/tmp/own/watched")
check.true(b"news" in os.read(watcher, 99), "the watch tells nothing")
check.done(1)
