# SPDX-License-Identifier: GPL-2.0
"""The system calls of Landlock, for workloads."""

import ctypes
import os
import struct

WRITE_FILE = 1 << 1
READ_FILE = 1 << 2
READ_DIR = 1 << 3
TRUNCATE = 1 << 14
ALL_FS = (1 << 16) - 1
BIND_TCP = 1
ABSTRACT_SOCKETS = 1
SIGNALS = 2

CREATE_RULESET, ADD_RULE, RESTRICT_SELF = 444, 445, 446
libc = ctypes.CDLL(None, use_errno=True)


def call(number: int, *arguments: int | bytes) -> int:
    result: int = libc.syscall(number, *(ctypes.c_long(one) if isinstance(one, int) else one for one in arguments))
    if result < 0:
        raise OSError(ctypes.get_errno(), f"system call {number}")
    return result


def restrict(rules: dict[str | int, int], fs: int = 0, net: int = 0, scope: int = 0) -> None:
    """Adds a layer to the domain of the calling thread. A rule is for a path or for a port."""
    ruleset = call(CREATE_RULESET, struct.pack("QQQ", fs, net, scope), 24, 0)
    for what, access in rules.items():
        if isinstance(what, int):
            call(ADD_RULE, ruleset, 2, struct.pack("QQ", access, what), 0)
        else:
            fd = os.open(what, os.O_PATH)
            call(ADD_RULE, ruleset, 1, struct.pack("=Qi", access, fd), 0)
            os.close(fd)
    call(RESTRICT_SELF, ruleset, 0)
    os.close(ruleset)
