#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Runs each line of its input as Python, and prints its value or the name of its errno."""

import errno
import importlib
import os
import sys

MODULES = ["fcntl", "mmap", "os", "signal", "socket", "sqlite3", "struct", "subprocess", "tempfile", "threading"]
scope = {name: importlib.import_module(name) for name in MODULES}
print(f"ready {os.getpid()}.", flush=True)
for line in sys.stdin:
    try:
        try:
            code = compile(line, "input", "eval")
        except SyntaxError:
            code = compile(line, "input", "exec")
        print(repr(eval(code, scope)), flush=True)
    except OSError as error:
        print(repr(errno.errorcode.get(error.errno, str(error))), flush=True)
