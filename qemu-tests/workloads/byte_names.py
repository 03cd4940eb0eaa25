# SPDX-License-Identifier: GPL-2.0
"""A process whose name, files, working directory and mount points are not UTF-8."""

import ctypes
import mmap
import os
from pathlib import Path

from check import Check

# The kernel keeps 15 bytes, which end inside a character.
NAME = "обработка_данных".encode()
MOUNT = b"/mnt/r\xe9pertoire"
MAPPED = MOUNT + b"/donn\xe9es"
COPIED = b"/var/tmp/byte-names-\xe9t\xe9"
PR_SET_NAME = 15
MS_REC, MS_PRIVATE = 1 << 14, 1 << 18

check = Check("byte_names")
libc = ctypes.CDLL(None, use_errno=True)


def mount(target: bytes, kind: bytes | None, flags: int) -> None:
    result = libc.mount(b"n\xf8ne", target, kind, ctypes.c_ulong(flags), None)
    check.true(result == 0, f"mount {target!r}: errno {ctypes.get_errno()}")


def own(name: str) -> bytes:
    return Path("/proc/self", name).read_bytes()


def create(path: bytes) -> int:
    fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_TRUNC, 0o600)
    os.write(fd, path)
    return fd


def main() -> None:
    libc.prctl(PR_SET_NAME, NAME)
    os.unshare(os.CLONE_NEWNS)
    mount(b"/", None, MS_REC | MS_PRIVATE)
    mount(b"/mnt", b"tmpfs", 0)
    os.mkdir(MOUNT)
    mount(MOUNT, b"tmpfs", 0)
    os.chdir(MOUNT)
    files = {path: create(path) for path in (MAPPED, COPIED)}
    mapping = mmap.mmap(files[MAPPED], 0)
    check.ready()
    turns, is_last = 0, False
    while not is_last:
        is_last = check.turn()
        check.equal("comm", own("comm"), NAME[:15] + b"\n")
        check.equal("working directory", os.getcwdb(), MOUNT)
        check.true(os.path.ismount(MOUNT), "the mount is missing")
        check.equal("mapping", mapping[:], MAPPED)
        for path, fd in files.items():
            check.equal("link", os.readlink(b"/proc/self/fd/%d" % fd), path)
            check.equal("contents", os.pread(fd, 100, 0), path)
        turns += 1
    check.true(b" " + MAPPED + b"\n" in own("maps"), "the mapped file has another name")
    check.done(turns)


main()
