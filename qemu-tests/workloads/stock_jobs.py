#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Jobs that a user types in an ssh login, and that root migrates without flags."""

import ast
import fcntl
import json
import os
import signal
from pathlib import Path

from home_harness import (
    HERE,
    Evaluator,
    Moved,
    ask,
    login,
    main,
    pmigctl,
    refusals_of,
    run,
    try_pmigctl,
    until,
    wait_for,
)

HOME = Path("/home/user")
ASK = """public class Ask { public static void main(String[] arguments) throws Exception {
    var input = new java.io.BufferedReader(new java.io.InputStreamReader(System.in));
    System.out.println("ready " + ProcessHandle.current().pid() + ".");
    for (String line; (line = input.readLine()) != null;) System.out.println("got " + line + ".");
} }"""
# Maps a file and closes it, as the JVM does. Python's mmap would keep a file descriptor.
MAP = "libc.mmap(None, 4096, mmap.PROT_READ, mmap.MAP_SHARED, file.fileno(), 0), file.close()"
OFD = "fcntl.fcntl(file, fcntl.F_OFD_SETLK, struct.pack('hhqqq', fcntl.F_WRLCK, 0, 0, 0, 0))"
# How the job locks `file`, and how another process waits for it.
LOCKS = {
    "flock": ("fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)", fcntl.flock),
    "shared-flock": ("fcntl.flock(file, fcntl.LOCK_SH)", fcntl.flock),
    "mapped-flock": (f"fcntl.flock(file, fcntl.LOCK_EX), {MAP}", fcntl.flock),
    "ofd": (OFD, fcntl.lockf),
    "mapped-ofd": (f"{OFD}, {MAP}", fcntl.lockf),
    "posix": ("fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)", fcntl.lockf),
    "ranges": ("fcntl.lockf(file, fcntl.LOCK_SH, 0, 9), fcntl.lockf(file, fcntl.LOCK_EX, 2, 1)", fcntl.lockf),
}


def start(terminal, command):
    terminal.type(f"{command}; echo status=$?.\n")
    return int(terminal.expect(r"ready (\d+)\.\r\n")[1])


def finish(terminal):
    terminal.type("\x04")
    assert terminal.expect(r"status=(\d+)\.")[1] == b"0"
    terminal.close()


def migrate(pid, node):
    """On the first host, by the PID that the user knows, wherever the job is."""
    report = pmigctl(0, f"migrate {pid} {node}")
    assert report["pid"] == pid, report
    return report


def bring_home(pid):
    report = migrate(pid, "node1")
    assert (report["destination_pid"], report["ties"]) == (pid, []), report
    assert Path(f"/proc/{pid}/ns/mnt").readlink() == Path("/proc/1/ns/mnt").readlink()


def refusals(pid, command="migrate {} node2"):
    code, answer = try_pmigctl(0, command.format(pid))
    assert code != 0, answer
    return [refusal["code"] for refusal in refusals_of(answer)]


class Python(Evaluator):
    """The user's Python, which evaluates what he types."""

    def __init__(self):
        self.terminal = login()
        Moved.__init__(self, start(self.terminal, f"stty -echo; {HERE}/home_eval.py"))

    def tell(self, line):
        self.terminal.type(f"{line}\n")

    def answer(self):
        line = self.terminal.expect(r"([^\r\n]+)\r\n")[1].decode()
        assert not line.startswith("Traceback"), self.terminal.expect(r"(?s).*status=")[0]
        return ast.literal_eval(line)


class Contender:
    """A process that waits for a lock. It ends if that is free for a moment."""

    def __init__(self, path, lock):
        self.path, self.pid = path, os.fork()
        if self.pid == 0:
            os.closerange(0, 256)
            # It runs before any other that the unlock has woken.
            os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
            lock(os.open(path, os.O_RDWR if lock is fcntl.lockf else os.O_RDONLY), fcntl.LOCK_EX)
            os._exit(0)
        wait_for(lambda: f" WRITE {self.pid} " in Path("/proc/locks").read_text(), f"a wait for {path}")

    def check(self):
        assert os.waitpid(self.pid, os.WNOHANG) == (0, 0), f"{self.path} was free"

    def wait(self):
        wait_for(lambda: os.waitpid(self.pid, os.WNOHANG) == (self.pid, 0), f"the unlock of {self.path}")


def java():
    (HOME / "Ask.java").write_text(ASK)
    terminal = login()
    pid = start(terminal, "javac Ask.java && java Ask")
    for move in (lambda: migrate(pid, "node2"), lambda: bring_home(pid)):
        move()
        terminal.type("word\n")
        terminal.expect(r"got word\.")
        assert ask("run", 0, f"runuser -u user -- flock -n /tmp/hsperfdata_user/{pid} true")[0] == 1
    answer = run(0, "runuser -u user jcmd Ask VM.uptime")
    assert answer.startswith(f"{pid}:") and answer.endswith(" s"), answer
    finish(terminal)
    assert not Path(f"/tmp/hsperfdata_user/{pid}").exists()


def removed_directory():
    job = Python()
    job("import shutil; top = tempfile.mkdtemp(); os.makedirs(f'{top}/a/b'); os.mkdir(f'{top}/cwd'); os.chdir(f'{top}/cwd')")
    job("files = [open(f'{top}/{name}', 'w+b', 0) for name in ('data', 'a/b/data')] + [tempfile.TemporaryFile(dir=top, buffering=0)]")
    job("fcntl.flock(files[0], fcntl.LOCK_EX); [file.write(b'0') for file in files]; shutil.rmtree(top)")
    for move, text in ((lambda: migrate(job.pid, "node2"), b"01"), (lambda: bring_home(job.pid), b"012")):
        move()
        job(f"[file.write({text[-1:]!r}) and os.pread(file.fileno(), 9, 0) for file in files]", [text] * 3)
        job("os.path.exists(top), os.readlink(f'/proc/self/fd/{files[0].fileno()}') == f'{top}/data (deleted)'", (False, True))
        job("os.getcwd()", "ENOENT")
    rotated = Path("/var/log/rotated")
    rotated.write_text("root's")
    job(f"log = open('{rotated}')")
    rotated.unlink()
    assert refusals(job.pid) == ["visit-impossible"]
    finish(job.terminal)


def lock_file():
    terminal = login()
    pid = start(terminal, "bash -c 'exec 9>/tmp/job.lock; flock 9; echo ready $$.; read; exit 0'")
    contender = Contender("/tmp/job.lock", fcntl.flock)
    for _ in range(2):
        migrate(pid, "node2")
        assert refusals(pid, "explain {}") == ["migrated-already"]
        assert "already runs on node2" in ask("run", 0, f"pmigctl migrate {pid} node2")[1]
        bring_home(pid)
        contender.check()
    finish(terminal)
    contender.wait()


def shared_lock() -> None:
    """A visitor's child has inherited its flock, and is told to come home alone."""
    job = Python()
    migrate(job.pid, "node2")
    job("fcntl.flock(file := open('inherited', 'a'), fcntl.LOCK_EX); null = subprocess.DEVNULL")
    contender = Contender(HOME / "inherited", fcntl.flock)
    job("child = subprocess.Popen(['sleep', '7049'], stdin=null, stdout=null, stderr=null, pass_fds=[file.fileno()], start_new_session=True)")
    code, text = ask("run", 1, "pmigctl migrate $(pgrep -fx 'sleep 7049') node1")
    assert code != 0 and "[file-lock]" in text, text
    job("child.kill(), child.wait()", (None, -9))
    contender.check()
    finish(job.terminal)
    contender.wait()


def locks():
    job, contenders = Python(), {}
    job("import ctypes; libc = ctypes.CDLL(None); files = {}")

    def lock_all(suffix):
        for kind, (take, wait) in LOCKS.items():
            name = kind + suffix
            job(f"file = files['{name}'] = open('{name}', 'w+'); _ = {take}")
            contenders[name] = Contender(HOME / name, wait)
        name = f"directory{suffix}"
        job(f"os.mkdir('{name}'); fcntl.flock(os.open('{name}', os.O_RDONLY), fcntl.LOCK_EX)")
        contenders[name] = Contender(HOME / name, fcntl.flock)

    def check():
        # No second owner is in its way.
        for kind in ("flock", "ofd", "posix"):
            job(f"file = files['{kind}']; _ = {LOCKS[kind][0]}")
        job("_ = database.execute('INSERT INTO t VALUES (1)')")
        for contender in contenders.values():
            contender.check()

    def fail_to_migrate(host):
        ask("start", host, "--fault destination:rebuild:end:error")
        code, text = ask("run", 0, f"pmigctl migrate {job.pid} node{host + 1}")
        assert code != 0 and "injected" in text, text
        check()

    lock_all("")
    job("database = sqlite3.connect('db', isolation_level=None); _ = database.executescript('PRAGMA journal_mode=WAL; CREATE TABLE t(n)')")
    job("child = os.fork() or (fcntl.lockf(files['ranges'], fcntl.LOCK_SH, 0, 9), [signal.pause() for _ in range(99)])")
    fail_to_migrate(1)
    migrate(job.pid, "node2")
    check()
    lock_all("-away")
    fail_to_migrate(0)
    bring_home(job.pid)
    check()
    until(0, "! pgrep -r RSDT pmig-export")
    check()
    inode = f":{(HOME / 'ranges').stat().st_ino} "
    held = [line.split() for line in Path("/proc/locks").read_text().splitlines() if inode in line and "->" not in line]
    held = sorted((words[1], words[3], words[4] == str(job.pid), words[6], words[7]) for words in held)
    assert held == [("POSIX", "READ", False, "9", "EOF"), ("POSIX", "READ", True, "9", "EOF"), ("POSIX", "WRITE", True, "1", "2")], held
    job("database.execute('SELECT count(*) FROM t').fetchall()", [(5,)])
    # Closing any file descriptor of a file ends only its POSIX locks.
    job("for name in files.keys() - {'ranges', 'ranges-away'}: open(name).close()")
    for name in ("posix", "posix-away"):
        contenders.pop(name).wait()
    check()
    job("os.kill(child, signal.SIGKILL)")
    finish(job.terminal)
    for contender in contenders.values():
        contender.wait()


def known_pid():
    """The job comes home beside its deputy, because the PID of its new child is taken."""
    job = Python()
    migrate(job.pid, "node2")
    job.tell("(child := subprocess.Popen(['sleep', '999'])).pid")
    taken = job.answer()
    last_pid = Path("/proc/sys/kernel/ns_last_pid")
    before = last_pid.read_text()
    last_pid.write_text(str(taken - 1))
    rival = os.posix_spawnp("sleep", ["sleep", "999"], {})
    last_pid.write_text(before)
    assert migrate(job.pid, "node1")["destination_pid"] != job.pid
    os.kill(rival, signal.SIGKILL)
    os.waitpid(rival, 0)
    migrate(job.pid, "node2")
    job("socket.gethostname(), child.kill(), child.wait()", ("node2", None, -9))
    finish(job.terminal)


def unseen_children():
    """Children that are reaped automatically inherit a pipe."""
    job = Python()
    job("_ = os.pipe(), signal.signal(signal.SIGCHLD, signal.SIG_IGN)")
    job("threading.Thread(target=exec, args=['import os\\nwhile True: os.system(\":\")'], daemon=True).start()")
    for _ in range(4):
        report = json.loads(run(0, f"pmigctl --json migrate --dry-run {job.pid} node2"))
        codes = {note["code"] for note in report["obstacles"]}
        assert "tie-pipe" not in codes or "tie-unconfirmed" in codes, codes
    finish(job.terminal)


def ptrace_scope():
    job = Python()
    for host, code in ((1, "relay-forbidden-there"), (0, "relay-forbidden")):
        run(host, "sysctl -q -w kernel.yama.ptrace_scope=3")
        found = refusals(job.pid)
        assert code in found and all(other.startswith("relay-forbidden") for other in found), found
    finish(job.terminal)


if __name__ == "__main__":
    main({scenario.__name__: scenario for scenario in (java, removed_directory, lock_file, shared_lock, locks, known_pid, unseen_children, ptrace_scope)})
