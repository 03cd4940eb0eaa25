# SPDX-License-Identifier: GPL-2.0
"""Grows and shrinks a shared mapping without pause, next to private memory that pre-copy tracks."""

import ctypes
import itertools
import mmap

from check import Check

SIZE = 48 << 20
MREMAP_MAYMOVE = 1


def main() -> None:
    check = Check("grows_mapping")
    private = mmap.mmap(-1, SIZE, flags=mmap.MAP_PRIVATE)
    private.write(b"x" * SIZE)
    libc = ctypes.CDLL(None, use_errno=True)
    word, integer = ctypes.c_ssize_t, ctypes.c_int
    libc.mmap.restype = libc.mremap.restype = word
    libc.mmap.argtypes = [word, word, integer, integer, integer, word]
    libc.mremap.argtypes = [word, word, word, integer]
    protection, flags = mmap.PROT_READ | mmap.PROT_WRITE, mmap.MAP_SHARED | mmap.MAP_ANONYMOUS
    address, length = libc.mmap(0, SIZE, protection, flags, -1, 0), SIZE
    ctypes.memmove(address, b"shared", 6)
    check.ready()
    for turn in itertools.count(1):
        wanted = (turn % (SIZE // mmap.PAGESIZE) + 1) * mmap.PAGESIZE
        address, length = libc.mremap(address, length, wanted, MREMAP_MAYMOVE), wanted
        check.true(address != -1, f"mremap: errno {ctypes.get_errno()}")
        if turn % 100 == 0 and check.finished():
            break
    check.equal("shared memory", ctypes.string_at(address, 6), b"shared")
    check.true(private[:] == b"x" * SIZE, "private memory has changed")
    check.done(turn)


main()
