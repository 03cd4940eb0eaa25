#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""One run of src/bin/bench/files.rs: the seconds for each kind of work, as a JSON array on standard output."""

import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import BinaryIO

TOP = Path("/srv/bench-files")
NOBODY = 65534
#: NFSEXP_FSID | NFSEXP_NOSUBTREECHECK | NFSEXP_ASYNC | NFSEXP_INSECURE_PORT
EXPORT_FLAGS = 0x2412
NEVER = 2**31 - 1
LONG_BYTES = 128 << 20
DEPTH = 30


def make_files() -> None:
    (TOP / "small").mkdir(parents=True)
    for number in range(200):
        (TOP / f"small/{number}").write_bytes(os.urandom(4096))
    TOP.joinpath(*["deep"] * DEPTH).mkdir(parents=True)
    (TOP / "large").write_bytes(os.urandom(32 << 20))
    subprocess.check_call(["chown", "-R", "nobody:", TOP])


def prepare(client: str) -> None:
    """Makes the files, and exports them. The guests have no exportfs, so it fills the kernel's caches itself."""
    make_files()
    subprocess.check_call("modprobe nfsd && mount -t nfsd nfsd /proc/fs/nfsd", shell=True)
    for path, line in (
        ("fs/nfsd/versions", "-3 +4 +4.2"),
        ("fs/nfsd/nfsv4gracetime", "10"),
        ("fs/nfsd/portlist", "tcp 2049"),
        ("fs/nfsd/threads", "8"),
        ("net/rpc/auth.unix.ip/channel", f"nfsd {client} {NEVER} all"),
        ("net/rpc/nfsd.export/channel", f"all {TOP} {NEVER} {EXPORT_FLAGS} {NOBODY} {NOBODY} 0"),
        ("net/rpc/nfsd.fh/channel", f"all 1 \\x00000000 {NEVER} {TOP}"),
    ):
        Path("/proc", path).write_text(line + "\n")


def read_small() -> None:
    for name in sorted(os.listdir("small")):
        os.stat("small/" + name)
        with open("small/" + name, "rb") as file:
            assert len(file.read()) == 4096


def create() -> None:
    os.mkdir("new")
    for number in range(200):
        with open(f"new/{number}", "wb") as file:
            file.write(bytes(4096))
    shutil.rmtree("new")


def read_all(file: BinaryIO) -> None:
    while file.read(1 << 17):
        pass


def read_large() -> None:
    with open("large", "rb", 0) as file:
        read_all(file)


def log() -> None:
    with open("log", "wb", 0) as file:
        for _ in range(2000):
            os.write(file.fileno(), b"one line of a log\n")


def compute() -> None:
    sum(number * number for number in range(3_000_000))


def read_system() -> None:
    for _ in range(10):
        for path in Path(os.__file__).parent.glob("*.py"):
            path.read_bytes()


def list_tree() -> None:
    for _ in range(200):
        path = "deep"
        while names := os.listdir(path):
            path += "/" + names[0]
        assert path.count("deep") == DEPTH


def timed(step: Callable[[], None]) -> float:
    begin = time.monotonic()
    step()
    return time.monotonic() - begin


def work(directory: str) -> None:
    os.setgroups([])
    os.setgid(NOBODY)
    os.setuid(NOBODY)
    os.chdir(directory)
    print(file=sys.stderr, flush=True)
    sys.stdin.read()
    read_system()
    steps = (read_small, read_small, create, read_large, read_large, log, compute, read_system, list_tree)
    print(json.dumps([timed(step) for step in steps]))


def stream() -> None:
    """Prints the bytes per second at which it reads a long file."""
    with open(TOP / "long", "wb") as file:
        file.truncate(LONG_BYTES)
    print(file=sys.stderr, flush=True)
    sys.stdin.read()
    with open(TOP / "long", "rb", 0) as file:
        print(LONG_BYTES / timed(lambda: read_all(file)))


def visit(*task: str) -> None:
    with subprocess.Popen([__file__, *task], stdin=subprocess.PIPE, stderr=subprocess.PIPE) as child:
        assert child.stderr
        child.stderr.readline()
        subprocess.check_call(["/pmig/pmigctl", "migrate", str(child.pid), "node2"], stdout=subprocess.DEVNULL)
        errors = child.communicate()[1]
    assert child.returncode == 0, errors


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["prepare", client]:
            prepare(client)
        case ["files"]:
            make_files()
        case ["work", directory]:
            work(directory)
        case ["stream"]:
            stream()
        case ["throughput"]:
            visit("stream")
        case _:
            visit("work", str(TOP))
