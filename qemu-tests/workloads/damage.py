# SPDX-License-Identifier: GPL-2.0
"""Damages checkpoints."""

import os
import subprocess
from pathlib import Path
from typing import BinaryIO

from home_harness import PATIENCE, TOOL, ask, wait_for


def flip(file: BinaryIO) -> None:
    middle = os.fstat(file.fileno()).st_size // 2
    os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, middle)[0] ^ 1]), middle)


def damage(checkpoint: Path) -> None:
    """Changes a byte in the middle of the file, which is a page of memory."""
    with checkpoint.open("r+b") as file:
        flip(file)


def damage_during_restore(checkpoint: Path, options: str) -> str:
    """Damages it after a restore has verified it, and before it loads any memory. Returns the output of that restore, which fails."""

    def last_fault() -> list[str]:
        return [line for line in ask("log", 0)[1].splitlines() if "a fault was asked for here" in line][-1:]

    ask("kill", 0)
    ask("start", 0, "--fault destination:admit:delay=4000")
    before, command = last_fault(), [TOOL, "restore", *options.split(), str(checkpoint)]
    # The lease of a restore would hold up a later open.
    with checkpoint.open("r+b") as file:
        restore = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        wait_for(lambda: last_fault() not in ([], before), "the admission")
        flip(file)
    output, _ = restore.communicate(timeout=PATIENCE)
    assert restore.returncode != 0, output
    return output
