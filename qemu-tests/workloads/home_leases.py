#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""A visitor opens a cached file or directory without asking its home node, and still sees each change by its next open."""

import ctypes
import os
import shutil
import socket
from collections.abc import Callable
from pathlib import Path

from home_harness import PATIENCE, Evaluator, ask, main, run, until, wait_for

TOP = Path("/srv/home-leases")
IN_OPEN = 0x20
# The job is asked through this port, which overtakes the file server's delayed messages.
PORT = 7049
READER = """
def read(path):
    try:
        if not path.endswith("/file"):
            return ",".join(sorted(os.listdir(path))) or "nothing"
        with open(path) as file:
            return file.read()
    except OSError as error:
        return type(error).__name__

def serve(link):
    for line in link.makefile():
        link.sendall(f"{read(line.strip())}\\n".encode())
"""


def overwrite(path: Path) -> None:
    # A lease of the kernel would fail this.
    fd = os.open(path, os.O_WRONLY | os.O_NONBLOCK)
    os.write(fd, b"new")
    os.close(fd)


def replace_directory(path: Path) -> None:
    os.rename(path.parent, path.parent.with_name("old"))
    os.rename(path.parent.with_name("next"), path.parent)


CHANGES: dict[str, tuple[Callable[[Path], object], str]] = {
    "write": (overwrite, "new"),
    "truncate": (lambda path: os.truncate(path, 1), "o"),
    "replace": (lambda path: os.rename(path.parent.with_name("next") / "file", path), "new"),
    "unlink": (os.unlink, "FileNotFoundError"),
    "chmod": (lambda path: path.chmod(0), "PermissionError"),
    "directory": (replace_directory, "new"),
    "closed": (lambda path: path.parent.chmod(0), "PermissionError"),
}
# Each with the directory that is listed, and what that has afterwards.
ENTRY_CHANGES: dict[str, tuple[str, Callable[[Path], object], str]] = {
    "create": ("current", lambda path: (path / "more").touch(), "file,more"),
    "mkdir": ("empty", lambda path: (path / "more").mkdir(), "more"),
    "remove": ("current", lambda path: (path / "file").unlink(), "nothing"),
    "move-in": ("empty", lambda path: os.rename(path.with_name("next"), path / "next"), "next"),
    "move-out": ("current", lambda path: os.rename(path / "file", path.with_name("moved")), "nothing"),
    "rmdir": ("empty", os.rmdir, "FileNotFoundError"),
    "rename-over": ("empty", lambda path: os.rename(path.with_name("next"), path), "file"),
    "unreadable": ("current", lambda path: path.chmod(0o111), "PermissionError"),
}
BEFORE = {"current/file": "old", "current": "file", "empty": "nothing"}


def changes() -> None:
    shutil.rmtree(TOP, ignore_errors=True)
    for name in [*CHANGES, *ENTRY_CHANGES, "own", "own-entry", "cut", "upgrade"]:
        (TOP / name / "empty").mkdir(parents=True)
        for directory, text in (("current", "old"), ("next", "new")):
            (TOP / name / directory).mkdir(parents=True)
            (TOP / name / directory / "file").write_text(text)
    run(0, f"chown -R 65534:65534 {TOP}")
    job = Evaluator(TOP).move(1, "parent", "pipe")
    with socket.create_server(("", PORT)) as server:
        job(f"exec({READER!r})")
        job(f"threading.Thread(target=serve, args=[socket.create_connection(('node1', {PORT}))], daemon=True).start()")
        link = server.accept()[0]
    link.settimeout(PATIENCE)
    answers = link.makefile()
    libc = ctypes.CDLL(None)
    opens = os.fdopen(libc.inotify_init1(os.O_NONBLOCK), "rb", buffering=0)

    def read(path: Path) -> str:
        link.sendall(f"{path}\n".encode())
        return answers.readline().strip()

    def lease(name: str, part: str = "current/file") -> Path:
        path = TOP / name / part
        assert libc.inotify_add_watch(opens.fileno(), bytes(path), IN_OPEN) > 0

        def is_read_without_home() -> bool:
            assert read(path) == BEFORE[part]
            return not opens.read(4096)

        wait_for(is_read_without_home, f"a lease of {path}")
        return path

    path = lease("own")
    job(f"os.chmod('{path}', 0) or read('{path}')", "PermissionError")
    path = lease("own-entry", "empty")
    job(f"os.mkdir('{path}/more') or read('{path}')", "more")

    run(0, "tc qdisc replace dev eth0 root handle 1: prio bands 2 priomap" + " 1" * 16)
    try:
        run(0, "tc qdisc add dev eth0 parent 1:2 netem delay 200ms")
        run(0, f"tc filter add dev eth0 parent 1: protocol ip u32 match ip sport {PORT} 0xffff flowid 1:1")
        for name, (change, expected) in CHANGES.items():
            path = lease(name)
            change(path)
            assert (found := read(path)) == expected, (name, found)
        for name, (part, change, expected) in ENTRY_CHANGES.items():
            path = lease(name, part)
            change(path)
            assert (found := read(path)) == expected, (name, found)
    finally:
        run(0, "tc qdisc del dev eth0 root")

    # The change waits only for the end of the term, and the job then waits for its home node.
    path = lease("cut")
    ask("cut", 0)
    overwrite(path)
    link.sendall(f"{path}\n".encode())
    ask("restore", 0)
    assert answers.readline() == "new\n"

    # The module can be replaced although the job keeps opening the file.
    path = lease("upgrade")
    assert ask("run", 0, "rmmod pmig")[0] != 0
    ask("stop", 0)
    link.sendall(f"{path}\n".encode())
    until(0, "rmmod pmig")
    ask("booted", 0)
    assert answers.readline() == "old\n"
    assert read(path) == "old"
    job.end()


if __name__ == "__main__":
    main({"changes": changes})
