#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Files that are executed, unlinked, locked through a mapping or half read.

Each function prepares one kind of state and returns its check, which runs on each host that the process comes to."""

import errno
import fcntl
import mmap
import os
import shutil
import signal
import socket
import stat
import struct
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from check import Check

Verify = Callable[[], None]
# Half-read files are used up by their check: one set for each move, and one for the end.
CHECKS = 3

check = Check("file_states")
shared = Path(check.log + ".d")
memory = Path("/tmp/file-states")
disk = Path("/var/tmp/file-states")
children: list[int] = []


def error_of(action: Callable[[], object]) -> int | None:
    try:
        action()
    except OSError as error:
        return error.errno
    return 0


def execute(fd: int) -> int | None:
    return error_of(lambda: subprocess.run([f"/proc/self/fd/{fd}"], pass_fds=[fd], check=True))


def link_of(fd: int) -> str:
    return os.readlink(f"/proc/self/fd/{fd}")


def memfd_of(program: str) -> int:
    fd = os.memfd_create("program")
    os.write(fd, Path(program).read_bytes())
    return fd


def removed_root() -> Verify:
    root = memory / "root"
    root.mkdir()
    reader, writer = os.pipe()
    child = os.fork()
    if child == 0:
        os.chdir("/usr")
        os.chroot(root)
        os.close(writer)
        while True:
            signal.pause()
    children.append(child)
    os.close(writer)
    os.read(reader, 1)
    os.close(reader)
    root.rmdir()

    def verify() -> None:
        check.equal("root", os.readlink(f"/proc/{child}/root"), f"{root} (deleted)")
        check.equal("directory outside the root", os.readlink(f"/proc/{child}/cwd"), "/usr")

    return verify


def executables() -> Verify:
    true = Path("/bin/true").read_bytes()
    original = memfd_of("/bin/true")
    fcntl.fcntl(original, fcntl.F_SETFL, os.O_APPEND)
    first = memfd_of("/bin/true")
    reopened = os.open(f"/proc/self/fd/{first}", os.O_RDWR)
    os.close(first)
    running = memfd_of("/bin/sleep")
    sleeper = os.posix_spawn(f"/proc/self/fd/{running}", ["sleep", "infinity"], {})
    children.append(sleeper)
    path = disk / "program"
    path.write_bytes(true)
    path.chmod(0o755)
    deleted = os.open(path, os.O_RDONLY)
    path.unlink()
    unnamed = os.open(disk, os.O_TMPFILE | os.O_RDWR | os.O_APPEND, 0o755)
    os.write(unnamed, true)

    def verify() -> None:
        check.equal("executing a memfd", execute(original), 0)
        check.equal("executing a deleted file", execute(deleted), 0)
        check.equal("executing a memfd that was reopened for writing", execute(reopened), errno.ETXTBSY)
        check.equal("executing an O_TMPFILE", execute(unnamed), errno.ETXTBSY)
        writing = error_of(lambda: os.open(f"/proc/self/fd/{running}", os.O_WRONLY))
        check.equal("opening a running memfd for writing", writing, errno.ETXTBSY)
        for fd in (original, unnamed):
            check.true(os.pread(fd, 2 * len(true), 0) == true, f"the content of {link_of(fd)} differs")
            check.equal("position", os.lseek(fd, 0, os.SEEK_CUR), len(true))
            check.true(fcntl.fcntl(fd, fcntl.F_GETFL) & os.O_APPEND, "O_APPEND is lost")

    return verify


def removed_directories() -> Verify:
    top = disk / "removed"
    working = top / "deep" / "working"
    working.mkdir(parents=True)
    os.chown(working, 1234, 5678)
    working.chmod(0o750)
    os.chdir(working)
    opened = os.open(".", os.O_RDONLY)
    (working / "file").write_bytes(b"inside")
    inside = os.open("file", os.O_RDONLY)
    path_only = os.open("file", os.O_PATH)
    shutil.rmtree(top)
    # Both hosts have another directory under this name.
    again = shared / "again"
    again.mkdir(0o710)
    os.chown(again, 4321, 8765)
    replaced = os.open(again, os.O_PATH)
    again.rmdir()
    again.mkdir()

    def verify() -> None:
        check.equal("working directory", os.readlink("/proc/self/cwd"), f"{working} (deleted)")
        check.equal("getcwd", error_of(os.getcwd), errno.ENOENT)
        check.equal("making a file", error_of(lambda: os.open("new", os.O_CREAT)), errno.ENOENT)
        check.true(os.path.samestat(os.stat("."), os.fstat(opened)), "the open directory is another one")
        for fd, expected in ((opened, (0o750, 1234, 5678)), (replaced, (0o710, 4321, 8765))):
            found = os.fstat(fd)
            check.equal(link_of(fd), (stat.S_IMODE(found.st_mode), found.st_uid, found.st_gid), expected)
            check.equal(f"links of {link_of(fd)}", found.st_nlink, 0)
        check.equal("deleted file", (link_of(inside), os.pread(inside, 9, 0)), (f"{working}/file (deleted)", b"inside"))
        check.true(os.path.sameopenfile(inside, path_only), "O_PATH leads to another file")
        check.true(not top.exists(), f"{top} exists again")
        check.equal("the new directory", [path.name for path in shared.iterdir() if path.is_dir()], ["again"])

    return verify


def unlinked_fifo() -> Verify:
    path = memory / "fifos" / "fifo"
    path.parent.mkdir(0o700)
    os.mkfifo(path, 0o640)
    reader = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    writer = os.open(path, os.O_WRONLY)
    path.unlink()
    os.write(writer, b"waiting")

    def verify() -> None:
        check.equal("FIFO", (link_of(reader), os.fstat(reader).st_mode), (f"{path} (deleted)", stat.S_IFIFO | 0o640))
        check.equal("bytes in the FIFO", os.read(reader, 99), b"waiting")
        os.write(writer, b"waiting")
        check.equal("its directory", (os.listdir(path.parent), stat.S_IMODE(path.parent.stat().st_mode)), ([], 0o700))

    return verify


def hard_links() -> Verify:
    files = []
    for place in (memory, shared):
        # The link that remains is the newer one, then the older one.
        for name, is_older in (("newer", False), ("older", True)):
            gone, kept = place / f"{name}.gone", place / f"{name}.kept"
            made, linked = (kept, gone) if is_older else (gone, kept)
            made.write_bytes(b"0")
            os.link(made, linked)
            files.append((os.open(gone, os.O_RDWR), kept, f"{gone} (deleted)"))
            gone.unlink()
    unnamed = os.open(memory, os.O_TMPFILE | os.O_RDWR, 0o600)
    os.write(unnamed, b"0")
    directory = os.open(memory, os.O_PATH)
    os.link(f"/proc/self/fd/{unnamed}", "named", dst_dir_fd=directory, follow_symlinks=True)
    os.close(directory)
    files.append((unnamed, memory / "named", link_of(unnamed)))
    written = b"0"

    def verify() -> None:
        nonlocal written
        for fd, kept, shown in files:
            check.equal(f"content of {kept}", kept.read_bytes(), written)
            os.pwrite(fd, b"+", len(written))
            check.equal(f"content of {kept} after a write", kept.read_bytes(), written + b"+")
            check.equal("name and links", (link_of(fd), os.fstat(fd).st_nlink), (shown, 1))
        written += b"+"

    return verify


def byte_range(kind: int, start: int, length: int) -> bytes:
    return struct.pack("hhqqi4x", kind, os.SEEK_SET, start, length, 0)


def locks_of_mappings() -> Verify:
    path = memory / "locked"
    path.write_bytes(bytes(4096))
    with open(path, "r+b") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        fcntl.fcntl(file, fcntl.F_OFD_SETLK, byte_range(fcntl.F_RDLCK, 100, 10))
        mapping = mmap.mmap(file.fileno(), 0, trackfd=False)

    def verify() -> None:
        check.equal("mapping", len(mapping), 4096)
        with open(path, "r+b") as file:
            check.equal("flock", error_of(lambda: fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)), errno.EAGAIN)
            found = fcntl.fcntl(file, fcntl.F_OFD_GETLK, byte_range(fcntl.F_WRLCK, 0, 0))
            check.equal("OFD lock", struct.unpack("hhqqi4x", found), (fcntl.F_RDLCK, os.SEEK_SET, 100, 10, -1))

    return verify


def begin_to_read(path: str | Path, count: int) -> Callable[[], bytes]:
    """Reads the beginning of a file. The result reads the rest, and returns both."""
    file = open(path, "rb", buffering=0)  # noqa: SIM115 (it stays open across migrations)
    head = file.read(count)

    def finish() -> bytes:
        with file:
            check.equal(f"position in {path}", file.tell(), count)
            return head + file.readall()

    return finish


def mapped_files(text: bytes) -> list[bytes]:
    return [line for line in text.splitlines() if b" /" in line]


def half_read() -> Verify:
    """The texts change after the move, and each reader must still get the old one."""
    comm = Path("/proc/self/comm")
    comm.write_text("before")
    name = f"{check.log}-{os.urandom(4).hex()}".encode()
    listed = socket.socket(socket.AF_UNIX)
    listed.bind(b"\0" + name)
    address = next(path for path in Path("/sys/class/net").iterdir() if (path / "device").exists()) / "address"
    constant = [(path.read_bytes(), begin_to_read(path, 3)) for path in (address, Path("/proc/self/environ"))]
    before = float(Path("/proc/uptime").read_text().split()[0])
    uptime = begin_to_read("/proc/uptime", 1)
    after = float(Path("/proc/uptime").read_text().split()[0])
    status, sockets = begin_to_read("/proc/self/status", 5), begin_to_read("/proc/net/unix", 10)
    maps = Path("/proc/self/maps").read_bytes()
    readers = [begin_to_read(f"/proc/self/{file}", maps.index(b"\n") + 1) for file in ("maps", "smaps")]
    rewound = open("/proc/self/status", "rb", buffering=0)  # noqa: SIM115
    rewound.read(5)

    def verify() -> None:
        comm.write_text("after")
        listed.close()
        with open("/bin/true", "rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ):
            for reader in readers:
                check.equal("mapped files", mapped_files(reader()), mapped_files(maps))
        for text, reader in constant:
            check.equal("text", reader(), text)
        check.true(before <= float(uptime().split()[0]) <= after, "/proc/uptime is not the old text")
        check.true(status().startswith(b"Name:\tbefore\n"), "/proc/self/status is not the old text")
        check.equal("lines of the socket in /proc/net/unix", sockets().count(name), 1)
        with rewound:
            rewound.seek(0)
            check.true(rewound.readall().startswith(b"Name:\tafter\n"), "a file that is rewound shows the old text")

    return verify


for place in (shared, memory, disk):
    place.mkdir()
lasting = [kind() for kind in (removed_root, executables, removed_directories, unlinked_fifo, hard_links, locks_of_mappings)]
for verify in lasting:
    verify()
texts = [half_read() for _ in range(CHECKS)]
host = os.uname().nodename
check.ready()
turns = 0
finish = False
while not finish:
    turns += 1
    finish = check.turn()
    if finish or os.uname().nodename != host:
        host = os.uname().nodename
        for verify in [*lasting, texts.pop()]:
            verify()
        check.say(f"CHECKED {host}")
for child in children:
    os.kill(child, signal.SIGKILL)
    os.waitpid(child, 0)
check.done(turns)
