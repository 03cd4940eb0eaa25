#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""A job loses no write and no name of a listing, and never takes other files for its own."""

import json
import shlex
from pathlib import Path

from damage import damage
from home_harness import (
    HERE,
    TOOL,
    Evaluator,
    Moved,
    ask,
    main,
    refusals_of,
    run,
    try_pmigctl,
    until,
    wait_for,
)

WORK = Path("/srv/files")
LISTED = "/usr/share/pmig-listed"
NAMES = 1500
# Fills one hole after the other. It maps the file on tmpfs only for a moment, which leaves its timestamps as they are.
WRITER = f"""
import mmap, os, time
files = [os.open(path, os.O_RDWR | os.O_CREAT) for path in ("sparse", "preallocated", "/dev/shm/pmig-mapped")]
os.ftruncate(files[0], 64 << 20), os.posix_fallocate(files[1], 0, 64 << 20), os.ftruncate(files[2], 64 << 20)
page = lambda number: (number + 1).to_bytes(4) * 1024
count = 0
while not os.path.exists("/run/pmig-stop"):
    if count < 16384:
        for file in files[:2]:
            os.pwrite(file, page(count), count * 4096)
        with mmap.mmap(files[2], 4096, offset=count * 4096) as mapping:
            mapping[:] = page(count + mapping[0])
        count += 1
    time.sleep(0.015)
lost = [(file, number) for file in files for number in range(count) if os.pread(file, 4096, number * 4096) != page(number)]
print("lost", lost, "." * (count > 0), file=open("{WORK}/result", "w"), flush=True)
"""
LISTER = f"""
import os, subprocess, sys
paths = ["{LISTED}", "{WORK}/listed", "/etc/ssl", os.path.dirname(os.__file__)]
expected, rounds = [sorted(os.listdir(path)) for path in paths], 0
while not os.path.exists("stop"):
    python = subprocess.Popen([sys.executable, "-I", "-c", "import json"])
    while python.poll() is None:
        assert [sorted(os.listdir(path)) for path in paths] == expected
    assert python.returncode == 0
    rounds += 1
    print("round", rounds, flush=True)
print("done", flush=True)
"""
IS_LOCKED = """
def is_locked(name):
    databases[name].executescript("BEGIN IMMEDIATE; INSERT INTO t VALUES (1)")
    try:
        connect(name).execute("BEGIN IMMEDIATE")
    except sqlite3.OperationalError as error:
        return "locked" in str(error)
    finally:
        databases[name].execute("COMMIT")
"""


def prepare() -> None:
    run(0, f"rm -rf {WORK}; install -d -o nobody {WORK}")


def start(program: str) -> int:
    """Starts Python as a plain user, with its output in `log`."""
    (WORK / "job.py").write_text(program)
    job = "setsid setpriv --reuid=65534 --regid=65534 --clear-groups sh -c 'exec python3 -I job.py >log 2>&1'"
    return int(run(0, f"cd {WORK}; {job} </dev/null >/dev/null 2>&1 & echo $!"))


def fill(host: int, directory: str) -> None:
    """The hosts create the names in opposite orders."""
    numbers = f"{NAMES} -1 1" if host else f"1 {NAMES}"
    run(host, f"mkdir -p {directory}; cd {directory}; seq -f a-rather-long-name-%g {numbers} | xargs touch")


def refusals(host: int, arguments: str) -> set[str]:
    code, answer = try_pmigctl(host, arguments)
    assert code != 0 and "error" in answer, answer
    return {refusal["code"] for refusal in refusals_of(answer)}


def writes() -> None:
    prepare()
    job = Moved(start(WRITER))
    job.options = "--copy-files"
    try:
        until(0, f"[ $(stat -c %b {WORK}/sparse) -gt 800 ]")
        for host in (1, 0, 1):
            job.move(host)
        run(1, "touch /run/pmig-stop")
        job.wait_for_end()
        assert (found := run(1, f"cat {WORK}/log {WORK}/result")) == "lost [] .", found
    finally:
        for host in (0, 1):
            run(host, f"rm -rf {WORK} /run/pmig-stop /dev/shm/pmig-mapped")


def half_listed() -> None:
    prepare()
    for host in (0, 1):
        fill(host, LISTED)
    begin = f"entries = os.scandir('{LISTED}'); names = [next(entries).name]"
    finish = "names.extend(entry.name for entry in entries), len(names), len(set(names))"
    job = Evaluator(WORK)
    try:
        for host in (1, 0):
            job(begin)
            job.visit(host, "parent", "pipe")
            job(finish, (None, NAMES, NAMES))
        job(begin)
        assert refusals(0, f"migrate --copy-files {job.pid} node2") == {"directory-half-read"}
        job(finish, (None, NAMES, NAMES))
        job.end()
    finally:
        for host in (0, 1):
            run(host, f"rm -rf {WORK} {LISTED}")


def listings(moves: int) -> None:
    prepare()
    for host, directory in ((0, LISTED), (1, LISTED), (0, f"{WORK}/listed")):
        fill(host, directory)
    pid, log = start(LISTER), WORK / "log"

    def goes_on() -> None:
        size = log.stat().st_size if log.exists() else 0
        wait_for(lambda: log.exists() and log.stat().st_size > size, "another round")
        assert all(line.startswith("round") for line in log.read_text().splitlines()), log.read_text()[-2000:]

    try:
        for move in range(moves):
            goes_on()
            pid = json.loads(run(move % 2, f"{TOOL} --json migrate {pid} node{2 - move % 2}"))["destination_pid"]
        goes_on()
        (WORK / "stop").touch()
        wait_for(lambda: not log.read_text().splitlines()[-1].startswith("round"), "the end")
        assert log.read_text().endswith("done\n"), log.read_text()[-2000:]
    finally:
        for host in (0, 1):
            run(host, f"rm -rf {LISTED}")
    run(0, f"rm -r {WORK}")


def same_mtime() -> None:
    """Each host has unpacked a file of one size and mtime."""
    prepare()
    path = "/etc/pmig-version"
    for host in (0, 1):
        run(host, f"echo 1.0.{host} >{path}; touch -d @499162500 {path}")
    job = Evaluator(WORK)
    try:
        job(f"file = open('{path}', 'rb', 0)")
        assert refusals(0, f"migrate {job.pid} node2") == {"file-differs"}
        run(1, f"echo 1.0.0 >{path}; touch -d @499162500 {path}")
        job.visit(1, "parent", "pipe")
        job("file.read()", b"1.0.0\n")
        job.end()
    finally:
        for host in (0, 1):
            run(host, f"rm -rf {WORK} {path}")


def visitors_state() -> None:
    """SQLite's locks and watches on the operating system go out and come home."""
    prepare()
    job = Evaluator(WORK)
    job("import ctypes; libc = ctypes.CDLL(None); watch = libc.inotify_init()")
    job("[libc.inotify_add_watch(watch, path, 0x104) for path in (b'/usr/share', b'/etc/issue')]", [1, 2])
    job("connect = lambda name: sqlite3.connect(name, isolation_level=None, timeout=0)")
    job("databases = {name: connect(name) for name in ('delete', 'wal')}")
    job("_ = [db.executescript(f'PRAGMA journal_mode={name}; CREATE TABLE t(n)') for name, db in databases.items()]")
    job(f"exec({IS_LOCKED!r})")
    job.options = "--strategy post-copy"
    for host in (1, 0):
        job.visit(host, "parent", "pipe")
        job("[is_locked(name) for name in databases]", [True, True])
    run(0, "touch /usr/share /etc/issue")
    job("[number for number, *_ in struct.iter_unpack('4i', os.read(watch, 99))]", [1, 2])
    job.end()
    run(0, f"rm -r {WORK}")


def damaged() -> None:
    prepare()
    log, whole, copy = WORK / "log", WORK / "whole.pmig", WORK / "copy.pmig"
    job = Moved(int(run(0, f"cd /; setsid {HERE}/checkpoint_job.py {WORK}/end 24 </dev/null >{log} 2>&1 & echo $!")))
    until(0, f"grep -q step {log}")
    run(0, f"{TOOL} checkpoint --stop {job.pid} {whole} && cp {whole} {copy}")
    damage(copy)
    before = log.read_text()
    error = json.loads(ask("run", 0, f"{TOOL} --json restore --detach {copy}")[1])["error"]
    assert (error["code"], error["phase"], log.read_text()) == ("checkpoint-damaged", "negotiate", before), error
    run(0, f"{TOOL} restore --detach {whole} && touch {WORK}/end")
    until(0, f"grep -q result {log}")
    assert log.read_text().strip() == run(0, f"{HERE}/checkpoint_job.py {log.read_text().count('step')} 24; test $? = 7")
    run(0, f"rm -r {WORK}")


def severed() -> None:
    prepare()
    for host in (0, 1):
        run(host, f"install -d -o nobody {WORK}; echo {host} >{WORK}/data; chown nobody {WORK}/data")
    steps = f"cat {WORK}/data; echo lost >{WORK}/data; touch {WORK}/new; id -u"
    script = f"until [ -e /dev/pmig-severed ]; do sleep 1; done; {{ {steps}; }} >/dev/pmig-told 2>&1; exec sleep 9999"
    user = "setpriv --reuid=65534 --regid=65534 --clear-groups"
    job = Moved(int(run(0, f"cd /; setsid {user} sh -c {shlex.quote(script)} </dev/null >/dev/null 2>&1 & echo $!")))
    job.options = "--home=always"
    job.move(1, "files")
    try:
        run(1, f"{TOOL} sever {job.pid}")
        until(0, "! pgrep -x pmig-export")
        run(1, "install -m 666 /dev/null /dev/pmig-told && touch /dev/pmig-severed")
        until(1, "grep -qx 65534 /dev/pmig-told")
        told = run(1, "cat /dev/pmig-told")
        assert told.count("Input/output error") == 3, told
        assert run(1, f"cd {WORK}; grep -H . *") == "data:1"
        assert refusals(1, f"migrate {job.pid} node1") == {"served-severed"}
    finally:
        run(1, f"kill {job.pid}; rm -rf {WORK} /dev/pmig-severed /dev/pmig-told")
        run(0, f"rm -r {WORK}")


if __name__ == "__main__":
    main({scenario.__name__: scenario for scenario in (writes, half_listed, listings, same_mtime, visitors_state, damaged, severed)})
