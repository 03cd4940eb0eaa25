#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Jobs in a directory that only their home node has."""

import fcntl
import json
import os
import shutil
import signal
import sqlite3
import subprocess
from pathlib import Path

from home_harness import (
    NOBODY,
    TOOL,
    Evaluator,
    Moved,
    ask,
    main,
    relays,
    run,
    until,
    wait_for,
)

TOP = Path("/srv/home-files")
JOB = TOP / "job"
TIES = ("parent", "pipe", "files")
# Reads inputs in turn (C7), appends and closes (C8), and writes to a database with a rollback journal (C9).
WORK = """
import itertools, os, sqlite3
database = sqlite3.connect("database", isolation_level=None, timeout=0)
database.execute("CREATE TABLE t(n INTEGER)")
for n in itertools.count(1):
    with open(f"in{n % 8}") as part:
        assert int(part.read()) == n % 8
    with open("results", "a") as results:
        results.write(f"{n}\\n")
    database.execute("INSERT INTO t VALUES (?)", (n,))
    print(n, os.uname().nodename, flush=True)
    if os.path.exists("stop"):
        break
print("done", flush=True)
"""


def prepare(*hosts):
    for host in (0, *hosts):
        run(host, f"rm -rf {TOP}")
    JOB.mkdir(parents=True)
    shutil.chown(JOB, 65534, 65534)


def is_refused(host, arguments, *codes):
    status, text = ask("run", host, f"{TOOL} migrate {arguments}")
    assert status == 4 and all(f"[{code}]" in text for code in codes), text


def jobs():
    prepare(1, 2)
    for n in range(8):
        (JOB / f"in{n}").write_text(str(n))
    (JOB / "work.py").write_text(WORK)
    start = f"cd {JOB}; setsid {' '.join(NOBODY)} sh -c 'exec python3 work.py >out 2>&1' </dev/null >/dev/null 2>&1 & echo $!"
    moved = Moved(int(run(0, start)))

    def goes_on(host):
        def lines():
            text = (JOB / "out").read_text()
            assert "Error" not in text, text[-2000:]
            return text.splitlines()

        wait_for((JOB / "out").exists, "the output")
        before = len(lines())
        wait_for(lambda: sum(line.endswith(f"node{host + 1}") for line in lines()[before:]) >= 3, "progress")

    goes_on(0)
    is_refused(0, f"--home=never {moved.pid} node2", "file-missing")
    for host in (1, 2, 0):
        moved.move(host, "files")
        goes_on(host)
        if host == 1:
            until(0, f'pgrep -u nobody -fx "python3 work.py" | grep -x {moved.home_pid}')
            assert [(one["pid"], one["ties"], one["connected"]) for one in relays(0)] == [(moved.home_pid, ["files"], True)]
            is_refused(1, f"--home=never {moved.pid} node3", "served-directory")
            run(2, "mv /dev/fuse /dev/fuse.away")
            is_refused(1, f"{moved.pid} node3", "directory-unmountable")
            run(2, "mv /dev/fuse.away /dev/fuse")
    (JOB / "stop").touch()
    moved.wait_for_end()
    *lines, last = (JOB / "out").read_text().splitlines()
    numbers = [str(n) for n in range(1, len(lines) + 1)]
    assert last == "done" and [line.split()[0] for line in lines] == numbers, lines[-5:]
    assert (JOB / "results").read_text().split() == numbers
    assert [str(n) for (n,) in sqlite3.connect(JOB / "database").execute("SELECT n FROM t")] == numbers
    for host in (1, 2):
        run(host, f"test ! -e {TOP}")


def calls():
    prepare(1)
    (JOB / "secret").touch(0o600)
    shutil.copy("/usr/bin/echo", JOB)
    for n in range(600):
        (JOB / f"entry-{n:0100}").touch()
    job = Evaluator(JOB)
    job("held = open('held', 'w+b', 0); held.write(b'0123456789'); held.seek(4); inode = os.stat('held').st_ino")
    job("shared = mmap.mmap(held.fileno(), 10); ghost = tempfile.TemporaryFile(dir='.', buffering=0); ghost.write(b'ghost')")
    job("listing = os.scandir(); names = [next(listing).name]")
    job.move(1, *TIES)
    job("os.getcwd(), held.read(2), os.stat('held').st_ino == os.fstat(held.fileno()).st_ino == inode", (str(JOB), b"45", True))
    job("len(names + [one.name for one in listing]), len(set(os.listdir()))", (603, 603))
    job("shared[:2] = b'ab'; shared.flush()")
    job("os.pread(ghost.fileno(), 9, 0), os.fstat(ghost.fileno()).st_nlink", (b"ghost", 0))
    assert (JOB / "held").read_bytes() == b"ab23456789"
    job("subprocess.check_output(['./echo', 'runs'])", b"runs\n")
    job("open('secret')", "EACCES")
    job("os.access('secret', os.R_OK), os.access('held', os.W_OK)", (False, True))
    job("os.mkdir('a', 0o750); os.rename('held', 'a/b'); os.link('a/b', 'twin'); os.symlink('a/b', 'link'); os.chdir('a')")
    job("os.truncate('b', 3); os.chmod('b', 0o640); os.utime('b', ns=(1, 2_000_000_003)); os.setxattr('b', 'user.x', b'y')")
    own = (JOB / "link").stat()
    assert (own.st_size, own.st_mode, own.st_mtime_ns, own.st_nlink, own.st_uid) == (3, 0o100640, 2_000_000_003, 2, 65534), own
    job("os.getxattr('../twin', 'user.x'), os.listxattr('b'), os.readlink('../link')", (b"y", ["user.x"], "a/b"))
    job("os.rmdir('../a')", "ENOTEMPTY")
    job("os.statvfs('.').f_blocks", os.statvfs(JOB).f_blocks)
    job("log = open('log', 'ab', 0); log.write(b'1'); os.fsync(log)")
    with (JOB / "a/log").open("ab") as log:
        log.write(b"2")
    job("log.write(b'3'), open('log').read()", (1, "123"))
    job("data = os.urandom(3 << 20); big = open('big', 'w+b', 0); big.write(data); os.unlink('big')")
    job("os.pread(big.fileno(), 4 << 20, 0) == data", True)
    run(1, f"test ! -e {TOP}")

    # At home again it has the files themselves, and the server ends.
    job.come_home()
    until(0, "! pgrep -x pmig-export")
    job("os.stat('.').st_dev, os.getcwd(), os.pread(big.fileno(), 4 << 20, 0) == data", (JOB.stat().st_dev, f"{JOB}/a", True))
    job.end()


def is_locked(name, lock):
    with (JOB / name).open("r+") as file:
        try:
            lock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False


def locks():
    prepare(1, 2)
    job = Evaluator(JOB)
    job("whole, posix, ofd, later = (open(name, 'w+') for name in ('whole', 'posix', 'ofd', 'later'))")
    job("fcntl.flock(whole, fcntl.LOCK_EX); fcntl.lockf(posix, fcntl.LOCK_EX, 2, 1); fcntl.lockf(posix, fcntl.LOCK_SH, 0, 9)")
    job("_ = fcntl.fcntl(ofd, fcntl.F_OFD_SETLK, struct.pack('hhqqq', fcntl.F_WRLCK, 0, 0, 0, 0))")
    # It would get the lock if that were free for a moment.
    rival = subprocess.Popen(["flock", JOB / "whole", "true"])
    for host in (1, 2):
        job.move(host, *TIES)
        # This waits until the frozen copy has ended.
        job("fcntl.lockf(posix, fcntl.LOCK_EX | fcntl.LOCK_NB, 2, 1)")
        held = is_locked("posix", fcntl.lockf), is_locked("ofd", fcntl.lockf), rival.poll() is None
        assert all(held), (held, Path("/proc/locks").read_text())
    job("open('posix').close(); open('ofd').close(); open('whole').close(); _ = os.stat('.')")
    assert not is_locked("posix", fcntl.lockf) and is_locked("ofd", fcntl.lockf) and rival.poll() is None
    job("ofd.close(); whole.close()")
    assert rival.wait() == 0
    wait_for(lambda: not is_locked("ofd", fcntl.lockf), "the OFD lock to end")

    with (JOB / "later").open("r+") as file:
        fcntl.lockf(file, fcntl.LOCK_EX)
        job("fcntl.lockf(later, fcntl.LOCK_SH | fcntl.LOCK_NB)", "EAGAIN")
        job("_ = signal.signal(signal.SIGALRM, lambda *_: open('/nowhere'))")
        job("signal.setitimer(signal.ITIMER_REAL, 0.5); fcntl.lockf(later, fcntl.LOCK_SH)", "ENOENT")
        job.tell("fcntl.lockf(later, fcntl.LOCK_SH)")
        until(2, f"grep -q -e fuse_setlk -e fuse_file_lock /proc/{job.pid}/stack")
        # It comes home while it waits.
        job.come_home()
    assert job.answer() is None and is_locked("later", fcntl.lockf)
    job.end()
    wait_for(lambda: not is_locked("later", fcntl.lockf), "the lock to end with its process")


def wal():
    """A database in WAL mode that is opened away from home is the job's alone until that comes home."""
    prepare(1, 2)
    job = Evaluator(JOB)
    job.move(1, *TIES)
    job("database = sqlite3.connect('wal', isolation_level=None); _ = database.executescript('PRAGMA journal_mode=WAL; CREATE TABLE t(n)')")
    for host in (1, 2, 0):
        if host != 1:
            job.visit(host, *TIES)
        job(f"_ = database.executemany('INSERT INTO t VALUES (?)', [({host},)] * 5)")
        rival = subprocess.run(["sqlite3", JOB / "wal", "INSERT INTO t VALUES (9)"], capture_output=True, check=False)
        assert (rival.returncode == 0) == (host == 0), rival
    job("database.close(); _ = os.listdir()")
    job.end()
    assert run(0, f"sqlite3 {JOB}/wal 'PRAGMA integrity_check; SELECT n FROM t'").split() == ["ok", *"1111122222000009"]


def ahead():
    prepare(1)
    job = Evaluator(JOB)
    job("for name in 'read', 'grown', 'locked', 'spool', 'gone': _ = open(name, 'w').write(name)")
    job("read, grown, locked, reader, gone = (open(name, 'rb', 0) for name in ('read', 'grown', 'locked', 'spool', 'gone'))")
    job("writer = open('spool', 'ab', 0)")
    ask("kill", 0)
    ask("start", 0, "--fault source:freeze:delay=3000")
    agent = int(run(0, "pgrep -ox pmigctl"))
    moving = subprocess.Popen([TOOL, "--json", "migrate", str(job.pid), "node2"], stdout=subprocess.PIPE)
    wait_for(lambda: "a fault was asked for" in ask("log", 0)[1], "the end of the pre-copy")
    os.kill(agent, signal.SIGSTOP)
    job("_ = read.read(2); _ = open('grown', 'a').write(' since'); os.unlink('spool'); os.unlink('gone')")
    job("lock = open('locked', 'r+'); fcntl.lockf(lock, fcntl.LOCK_EX)")
    os.kill(agent, signal.SIGCONT)
    report = json.loads(moving.communicate()[0])
    assert moving.returncode == 0, report
    job.pid, job.host = report["destination_pid"], 1
    # All but the first, and the spool file, which was not opened ahead.
    assert "stale=3 kept=" in (log := ask("log", 1)[1]), log
    job("_ = writer.write(b'ed')")
    job("[file.read() for file in (read, grown, locked, reader, gone)]", [b"ad", b"grown since", b"locked", b"spooled", b"gone"])
    job("fcntl.lockf(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)")
    assert is_locked("locked", fcntl.lockf)
    job.end()


def faults():

    prepare(1)
    (JOB / "both").write_text("the same")
    run(1, f"install -d -o nobody {JOB}; echo -n the same >{JOB}/both; touch -d @9 {JOB}/both")
    os.utime(JOB / "both", (9, 9))
    job = Evaluator(JOB)
    job("both = open('both', 'rb', 0)")
    job.move(1, *TIES)
    job("log = open('log', 'ab', 0); writer = threading.Thread(target=lambda: [log.write(b'%d\\n' % n) for n in range(300)])")
    ask("kill", 0)
    ask("start", 0)
    job("writer.start()")
    ask("kill", 1)
    ask("start", 1)
    job("writer.join(); os.fsync(log)")
    assert (JOB / "log").read_text().split() == [str(n) for n in range(300)]

    # The next agent inspects the frozen process before it links the client.
    ask("kill", 1)
    ask("start", 1, "--fault source:commit:end:kill")
    wait_for(lambda: relays(1)[0]["connected"], "the links")
    ask("run", 1, f"{TOOL} migrate {job.pid} node1")
    ask("await-death", 1)
    ask("start", 1)
    job("log.write(b'')", 0)
    job("socket.gethostname()", "node1")
    job.pid, job.host = job.home_pid, 0
    job.move(1, *TIES)

    # Only the files are severed, since the script needs the pipes.
    run(0, "pkill -x pmig-export")
    until(1, f"test -z $({TOOL} ties | grep -o files)")
    job("log.write(b'late')", "EIO")
    job("both.read()", "EIO")
    job("os.listdir()", "EIO")
    job("open('new', 'w')", "EIO")
    assert run(1, f"ls {JOB}") == "both" and not (JOB / "new").exists()
    job.end()

    # A destination with the file that is being written serves it all the same.
    job = Evaluator(JOB)
    run(0, f"chown nobody {JOB}/both")
    run(1, f"chown nobody {JOB}/both")
    job("both = open('both', 'r+b', 0)")
    job.move(1, *TIES)
    job("both.write(b'not'), both.close(), sorted(os.listdir())", (3, None, ["both", "log"]))
    assert (JOB / "both").read_text() == "not same" and run(1, f"cat {JOB}/both") == "the same"
    job.end()


def away():
    """Access waits for an unreachable home node, even if the destination has the same files."""
    prepare(1)
    for host in (0, 1):
        run(host, f"mkdir -p {JOB}; cd {JOB}; echo {host} >both; touch -d @9 both")
    # Of all that it can write, only /dev is the destination's.
    script = "while read line <both; do test -e /dev/home-away && echo $line >>/dev/home-away; sleep 0.2; done"
    moved = Moved(int(run(0, f"cd {JOB}; setsid sh -c '{script}' </dev/null >/dev/null 2>&1 & echo $!")))
    moved.move(1, "files")
    # The first `sleep` there asks the home node for files of /etc.
    run(1, ": >/dev/home-away")
    until(1, "[ $(grep -c 0 /dev/home-away) -ge 2 ]")

    def stop_home():
        ask("kill", 0)
        wait_for(lambda: not relays(1)[0]["connected"], "the link to end")
        until(1, f"grep -q fuse_ /proc/{moved.pid}/stack")
        run(1, ": >/dev/home-away")

    stop_home()
    status, text = ask("run", 1, f"{TOOL} --json explain {moved.pid}")
    assert status == 4 and "served-unreachable" in text, text
    # Longer than any limit of the client.
    assert run(1, "sleep 20; cat /dev/home-away") == ""
    ask("start", 0)
    until(1, "[ $(grep -c 0 /dev/home-away) -ge 3 ]")
    assert run(1, "sort -u /dev/home-away").split() == ["0"]

    stop_home()
    run(1, f"{TOOL} sever {moved.pid}")
    # Its loop ends with the first error.
    moved.wait_for_end()
    assert run(1, "cat /dev/home-away") == ""
    ask("start", 0)
    until(0, "! pgrep -x pmig-export")
    run(1, "rm /dev/home-away")


COUNTS_IN_SHM = """import mmap, multiprocessing, socket, time
named, deleted = memoryview(mmap.mmap((file := open("/dev/shm/named", "r+b")).fileno(), 0)).cast("i"), multiprocessing.RawValue("i")
while not time.sleep(0.2):
    named[9] += 1
    deleted.value += 1
    with open("/dev/shm/counts", "a") as log:
        print(named[9], deleted.value, socket.gethostname(), file=log)
"""


def shm() -> None:
    """/dev/shm is the home node's, for what the job has mapped and for what it first uses after the move."""
    prepare(1, 2)
    top = Path("/dev/shm")
    (top / "input").write_text("staged")
    job = Evaluator(JOB)
    job("import multiprocessing.shared_memory; fork = multiprocessing.get_context('fork')")
    job("named = multiprocessing.shared_memory.SharedMemory('named', True, 4096, track=False); count = fork.Value('i')")
    job("def add(): count.acquire(); count.value += 1; count.release()")
    for turn, host in enumerate((1, 2), 1):
        job.move(host, *TIES)
        job("open('/dev/shm/input').read()", "staged")
        job("with open('/dev/shm/log', 'a') as log: log.write(socket.gethostname())")
        job(f"named.buf[{turn}] = {turn}; workers = [fork.Process(target=add) for _ in range(4)]")
        job("[one.start() for one in workers] and [one.join() for one in workers] and count.value", 4 * turn)
        job("with fork.Pool(2) as pool: total = sum(pool.map(abs, range(-9, 0)))")
        job("total", 45)
        assert run(host, "find /dev/shm -user nobody") == ""
    assert (top / "log").read_text() == "node2node3"
    job.come_home()
    job("add() or (count.value, bytes(named.buf[:3]))", (9, b"\0\1\2"))
    assert (top / "named").read_bytes()[:3] == b"\0\1\2"
    job.end()
    # A checkpoint has what it has stored in a named mapping, and in one whose file is deleted.
    (JOB / "count.py").write_text(COUNTS_IN_SHM)
    counter = Moved(int(run(0, f"cd {JOB}; setsid python3 count.py </dev/null >/dev/null 2>&1 & echo $!")))
    until(0, "test -s /dev/shm/counts")
    counter.move(1, "files")
    until(0, "grep -q node2 /dev/shm/counts")
    run(1, f"{TOOL} checkpoint --stop {counter.pid} /shared/counter.pmig")
    pid = json.loads(run(0, f"{TOOL} --json restore --detach /shared/counter.pmig"))["pid"]
    until(0, "tail -1 /dev/shm/counts | grep -q node1")
    run(0, f"kill {pid}")
    counts = [line.split()[:2] for line in (top / "counts").read_text().splitlines()]
    assert counts == [[str(count)] * 2 for count in range(1, len(counts) + 1)], counts
    run(0, "rm /dev/shm/{counts,input,log,named}")


def lost() -> None:
    """A delayed write fails at home after the job was severed from it."""
    prepare(1)
    run(0, f"mount -t tmpfs -o size=8k,uid=65534 none {JOB}")
    job = Evaluator(JOB)
    job.move(1, *TIES)
    job("log = open('log', 'ab', 0); log.write(b'7' * 4096); os.fsync(log)")
    (JOB / "rest").write_bytes(b"7" * 4096)
    server = int(run(0, "pgrep -x pmig-export"))
    os.kill(server, signal.SIGSTOP)
    Moved(server).wait_for_state("T")
    job("log.write(b'8' * 4096)", 4096)
    until(0, "ss -xp | awk '/pmig-export/ && $3 > 4096' | grep -q .")
    run(1, f"{TOOL} sever {job.pid}")
    os.kill(server, signal.SIGCONT)
    until(0, f"{TOOL} status | grep -q 'a write has failed.*No space left.*{JOB}/log'")
    assert (JOB / "log").read_bytes() == b"7" * 4096
    # The deputy of a severed job stays.
    job.child.kill()
    job.child.wait()
    run(0, f"umount -l {JOB}")


main({"jobs": jobs, "calls": calls, "locks": locks, "wal": wal, "ahead": ahead, "faults": faults, "away": away, "shm": shm, "lost": lost})
