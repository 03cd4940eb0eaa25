#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Shared anonymous memory and a System V segment whose inodes have the same device and number. PostgreSQL has such a pair by chance."""

import ctypes
import mmap
import os
import sys

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from check import Check

check = Check("shm_same_inode")
libc = ctypes.CDLL(None)
libc.shmat.restype = ctypes.c_void_p
SIZE = 8192
IPC_PRIVATE = IPC_RMID = 0

anonymous = mmap.mmap(-1, SIZE)
with open("/proc/self/maps", encoding="ascii") as lines:
    number = next(int(line.split()[4]) for line in lines if "/dev/zero" in line)
with open("/proc/sys/kernel/shm_next_id", "w", encoding="ascii") as wish:
    wish.write(str(number))
check.equal("identifier", libc.shmget(IPC_PRIVATE, SIZE, 0o600), number)
segment = (ctypes.c_char * SIZE).from_address(libc.shmat(number, None, 0))
anonymous[:], segment.raw = b"a" * SIZE, b"s" * SIZE
check.ready()
while not check.turn():
    pass
check.true(anonymous[:] == b"a" * SIZE, "the anonymous memory has lost its contents")
check.true(segment.raw == b"s" * SIZE, "the segment has lost its contents")
libc.shmctl(number, IPC_RMID, None)
check.done(1)
