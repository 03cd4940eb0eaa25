#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""A service that changes its state directory at random, and exits if that differs from what it has written.

The file `verified` counts the comparisons.
"""

import itertools
import mmap
import os
import random
import time
from pathlib import Path

MAPPED_SIZE = 1 << 20


def random_path() -> Path:
    return Path(f"tree/{random.randrange(4)}/{random.randrange(6)}")


def change(files: dict[Path, bytearray]) -> None:
    """Hard links share their bytearray."""
    path, other = random_path(), random_path()
    data = random.randbytes(random.randrange(1, 9000))
    if path not in files:
        path.write_bytes(data)
        files[path] = bytearray(data)
        return
    contents = files[path]
    offset = random.randrange(len(contents))
    match random.choice(["write", "map", "truncate", "rename", "link", "unlink"]):
        case "write":
            with path.open("r+b") as file:
                os.pwrite(file.fileno(), data, offset)
            contents[offset : offset + len(data)] = data
        case "map":
            with path.open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapping:
                mapping[offset] = contents[offset] = data[0]
        case "truncate":
            os.truncate(path, offset + 1)
            del contents[offset + 1 :]
        case "rename" if files.get(other) is not contents:
            files[path.replace(other)] = files.pop(path)
        case "link" if other not in files:
            other.hardlink_to(path)
            files[other] = contents
        case "unlink":
            path.unlink()
            del files[path]


def main() -> None:
    os.chdir(os.environ["STATE_DIRECTORY"])
    for number in range(4):
        Path(f"tree/{number}").mkdir(parents=True)
    mapped = Path("tree/0/mapped")
    files = {mapped: bytearray(random.randbytes(MAPPED_SIZE))}
    mapped.write_bytes(files[mapped])
    with mapped.open("r+b") as file:
        mapping = mmap.mmap(file.fileno(), 0)
    for count in itertools.count(1):
        for _ in range(10):
            change(files)
            offset = random.randrange(MAPPED_SIZE)
            mapping[offset] = files[mapped][offset] = random.randrange(256)
            time.sleep(0.05)
        found = {path: path.read_bytes() for path in Path("tree").glob("*/*")}
        wrong = [path for path in found | files if found.get(path) != files.get(path)]
        assert not wrong, wrong
        Path("verified.new").write_text(str(count))
        Path("verified.new").replace("verified")


if __name__ == "__main__":
    main()
