#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""A service that changes its state directory at random, and exits if that differs from what it has written.

The file `verified` counts the comparisons.
"""

import ctypes
import itertools
import mmap
import os
import random
import struct
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

# Large enough that pmig sends only the ranges that it has seen change.
LARGE_SIZE = 1 << 20
IO_SETUP, IO_GETEVENTS, IO_SUBMIT = 206, 208, 209
IOCB_CMD_PWRITE = 1
LIBC = ctypes.CDLL(None, use_errno=True)


def syscall(*arguments: int) -> int:
    result = LIBC.syscall(*map(ctypes.c_long, arguments))
    assert result >= 0, (arguments, os.strerror(ctypes.get_errno()))
    return result


class AioWriter:
    """Writes with Linux AIO and O_DIRECT, which neither fanotify nor the page cache sees."""

    def __init__(self, path: Path, contents: bytearray) -> None:
        self.fd, self.contents = os.open(path, os.O_WRONLY | os.O_DIRECT), contents
        self.page = (ctypes.c_char * mmap.PAGESIZE).from_buffer(mmap.mmap(-1, mmap.PAGESIZE, mmap.MAP_PRIVATE))
        self.context = ctypes.c_long()
        syscall(IO_SETUP, 1, ctypes.addressof(self.context))

    @contextmanager
    def writing(self) -> Iterator[None]:
        """Submits a random page, and reaps the event afterwards."""
        size = mmap.PAGESIZE
        offset = random.randrange(0, len(self.contents), size)
        self.page.raw = self.contents[offset : offset + size] = random.randbytes(size)
        iocb = ctypes.create_string_buffer(struct.pack("16xH2xI3Q16x", IOCB_CMD_PWRITE, self.fd, ctypes.addressof(self.page), size, offset))
        requests, event = ctypes.pointer(iocb), (ctypes.c_long * 4)()
        syscall(IO_SUBMIT, self.context.value, 1, ctypes.addressof(requests))
        yield
        syscall(IO_GETEVENTS, self.context.value, 1, 1, ctypes.addressof(event), 0)
        assert event[2] == size, list(event)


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
    mapped, direct = Path("tree/0/mapped"), Path("tree/0/direct")
    files = {path: bytearray(random.randbytes(LARGE_SIZE)) for path in (mapped, direct)}
    for path, contents in files.items():
        path.write_bytes(contents)
    aio = AioWriter(direct, files[direct])
    with mapped.open("r+b") as file:
        mapping = mmap.mmap(file.fileno(), 0)
    for count in itertools.count(1):
        for _ in range(10):
            change(files)
            offset = random.randrange(LARGE_SIZE)
            mapping[offset] = files[mapped][offset] = random.randrange(256)
            with aio.writing():
                time.sleep(0.05)
        found = {path: path.read_bytes() for path in Path("tree").glob("*/*")}
        wrong = [path for path in found | files if found.get(path) != files.get(path)]
        assert not wrong, wrong
        Path("verified.new").write_text(str(count))
        Path("verified.new").replace("verified")


if __name__ == "__main__":
    main()
