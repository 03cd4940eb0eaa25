#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Replaces files as dpkg does. Each gets a new inode and mtime. An ELF file gets another build ID, and any other one more byte."""

import os
import shutil
import struct
import sys
from pathlib import Path

NOTE = struct.pack("<3I", 4, 20, 3) + b"GNU\0"

for name in sys.argv[1:]:
    path = Path(name).resolve()
    new = shutil.copy(path, f"{path}.dpkg-new")
    with open(new, "r+b") as file:
        head = file.read(4096)
        if head.startswith(b"\x7fELF"):
            offset = file.seek(head.index(NOTE) + len(NOTE))
            file.write(bytes([(head[offset] + 1) % 256]))
        else:
            file.seek(0, os.SEEK_END)
            file.write(b"\n")
    Path(new).rename(path)
