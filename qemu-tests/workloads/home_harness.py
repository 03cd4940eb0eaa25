# SPDX-License-Identifier: GPL-2.0
"""The library of all scenarios: requests to the harness, pmigctl and its reports, services, jobs and terminals.

A scenario runs on the first guest. Functions with a `host` run on that guest, counted from 0, through src/scenario.rs.
"""

import ast
import base64
import fcntl
import itertools
import json
import os
import pty
import re
import select
import shlex
import socket
import struct
import subprocess
import sys
import tempfile
import termios
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

HERE = Path(__file__).resolve().parent
JOB = f"{HERE}/home_job.py"
TOOL = os.environ.get("PMIGCTL", "/pmig/pmigctl")
PATIENCE = 90 * int(os.environ.get("PMIG_TIMEOUT_SCALE", "1"))
NOBODY = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"]
USER = "setpriv --reuid user --regid user --init-groups"
NULL, PIPE = subprocess.DEVNULL, subprocess.PIPE
_numbers = itertools.count(1)


def ask(verb, host, rest=""):
    """Returns the exit code and the output of a request."""
    print(f"REQUEST {next(_numbers)} {verb} {host} {rest}", flush=True)
    code, _, text = sys.stdin.buffer.readline().decode().partition(" ")
    return int(code), text.replace("\r", "\n").strip()


def run(host, script):
    code, text = ask("run", host, script)
    assert code == 0, f"node{host + 1}: {script}: exit {code}: {text}"
    return text


@contextmanager
def changed(host: int, change: str, undo: str) -> Iterator[None]:
    run(host, change)
    try:
        yield
    finally:
        run(host, undo)


def until(host, condition):
    loop = f"until {condition}; do sleep 0.1; done"
    run(host, f"timeout {PATIENCE} bash -c {shlex.quote(loop)}")


def wait_for(condition, what, extra_seconds=0):
    deadline = time.monotonic() + PATIENCE + extra_seconds
    while not (result := condition()):
        assert time.monotonic() < deadline, f"waited in vain for {what}"
        time.sleep(0.05)
    return result


def start_orphan(host: int, command: str) -> int:
    """Starts a command in a session of its own, without standard streams, and returns its PID."""
    return int(run(host, f"cd /; setsid {command} </dev/null >/dev/null 2>&1 & echo $!"))


def write(host: int, path: str, text: str) -> None:
    run(host, f"mkdir -p $(dirname {path}) && base64 -d <<<{base64.b64encode(text.encode()).decode()} >{path}")


def pmigctl(host: int, arguments: str, prefix: str = "") -> dict:
    """Returns the JSON of a command that must succeed, and print nothing else."""
    return json.loads(run(host, f"{prefix} {TOOL} --json {arguments}"))


def try_pmigctl(host: int, arguments: str) -> tuple[int, dict]:
    """Returns the exit code and the JSON of a command. It must print nothing else, unless `arguments` redirect stderr."""
    code, text = ask("run", host, f"{TOOL} --json {arguments}")
    return code, json.loads(text)


def migrate(source: int, arguments: int | str, to: int | None = None, prefix: str = "") -> dict:
    """Returns the report of a migration to `to`, or between the first two guests. `arguments` are options and targets."""
    destination = 1 - source if to is None else to
    return pmigctl(source, f"migrate {arguments} node{destination + 1}", prefix)


def obstacles_of(answer: dict) -> list[dict]:
    """Returns the obstacles of a report or an error."""
    return answer.get("error", answer)["obstacles"]


def refusals_of(answer: dict) -> list[dict]:
    return [obstacle for obstacle in obstacles_of(answer) if obstacle["severity"] == "refusal"]


def codes(answer: dict) -> set[str]:
    return {obstacle["code"] for obstacle in obstacles_of(answer)}


def is_refused(arguments, obstacle, *texts):
    code, text = ask("run", 0, f"{TOOL} migrate {arguments} node2")
    assert code == 4 and all(wanted in text for wanted in (f"[{obstacle}]", *texts)), (code, text)


def align_accounts(refusal: str, host: int) -> None:
    """Runs the commands that a refusal has printed."""
    commands = re.findall(r"`(pmig-renumber [^`]+)`", refusal)
    assert commands, refusal
    run(host, " && ".join(commands))


def main_pid(host, unit):
    return int(run(host, f"systemctl show --value --property MainPID {unit}"))


def is_active(host: int, unit: str) -> bool:
    return ask("run", host, f"systemctl is-active {unit}")[0] == 0


def runs_only_on(host, unit, pid):
    wait_for(lambda: main_pid(host, unit) == pid, f"{unit} on node{host + 1}")
    until(1 - host, f'test "$(systemctl is-active {unit})" = inactive && test ! -e /proc/{pid}')


@contextmanager
def custom_unit(unit: str, *settings: str) -> Iterator[None]:
    """Runs a service that only the first host has. It must be there at the end."""
    path = Path(f"/etc/systemd/system/{unit}.service")
    path.write_text("\n".join(["[Service]", "Type=exec", *settings, ""]))
    run(0, f"systemctl daemon-reload && systemctl start {unit}")
    yield
    run(0, f"systemctl stop {unit} && rm {path}")


def sh(command):
    """Runs a command here, as a child of the scenario."""
    return subprocess.run(["bash", "-o", "pipefail", "-c", command], stdin=NULL, capture_output=True, text=True, check=False, timeout=PATIENCE)


def ok(command, status=0):
    done = sh(command)
    assert done.returncode == status, done
    return done.stdout


def tool(arguments, prefix=""):
    return json.loads(ok(f"{prefix} {TOOL} --json {arguments}"))


def refused(arguments, *texts, prefix=""):
    done = sh(f"{prefix} {TOOL} {arguments}")
    assert done.returncode != 0 and all(text in done.stderr for text in texts), done


def enter(parent):
    os.chdir(tempfile.mkdtemp(dir=parent))
    os.chown(".", 1000, 1000)
    return Path.cwd()


def await_end(pid):
    wait_for(lambda: not Path(f"/proc/{pid}").exists(), f"the end of {pid}")


def state(pid):
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]


def relays(host):
    return pmigctl(host, "ties")["relays"]


def free_ports(host: int, workload: str) -> None:
    """Ends the forwarding to a service or container that has left `host`."""
    for pid in {relay["pid"] for relay in relays(host) if relay["ties"][:2] == [workload, "listener"]}:
        run(host, f"{TOOL} sever {pid}")


def tcp_pair(host):
    with socket.create_server((host, 0), family=socket.AF_INET6 if ":" in host else socket.AF_INET) as server:
        client = socket.create_connection(server.getsockname()[:2])
        return server.accept()[0], client


class Moved:
    """A process, wherever it is."""

    def __init__(self, pid):
        self.home_pid, self.pid, self.host = pid, pid, 0
        self.options, self.prefix, self.visits = "", "", True

    def move(self, to, *kinds):
        """Migrates it with default flags unless there are options, and checks which kinds of ties it is said to have.

        One that visits has the tie `files` with any other.
        """
        kinds = (*kinds, "files") if kinds and self.visits else kinds
        report = migrate(self.host, f"{self.options} {self.pid}", to, self.prefix)
        told = {tie["kind"] for tie in report["ties"]}
        assert told == set(kinds), (report["ties"], report["notes"])
        self.pid, self.host = report["destination_pid"], to
        self.notes = report["notes"]
        return self

    def come_home(self):
        """Migrates it into the place of its deputy."""
        self.move(0)
        assert self.pid == self.home_pid and "pmig-relay" not in os.readlink(f"/proc/{self.pid}/exe"), self.notes
        assert all(one["pid"] != self.pid or one["ties"] == ["files"] for one in relays(0))
        return self

    def visit(self, host, *kinds):
        """Migrates it to any host. At home it has no ties."""
        return self.move(host, *kinds) if host else self.come_home()

    def wait_for_state(self, letters):
        until(self.host, f"grep -q ^State:.[{letters}] /proc/{self.pid}/status")

    def wait_for_read(self):
        """Python runs the handler of a signal that comes just before a read only when that has returned."""
        until(self.host, f'grep -q "^0 0x0 " /proc/{self.pid}/syscall')

    def wait_for_end(self):
        until(self.host, f"test ! -e /proc/{self.pid}")


class Evaluator(Moved):
    """Python as nobody, which evaluates what it is told."""

    def __init__(self, cwd, python=(), **more):
        pipe = subprocess.PIPE
        command = [*NOBODY, *python, f"{HERE}/home_eval.py"]
        self.child = subprocess.Popen(command, cwd=cwd, stdin=pipe, stdout=pipe, stderr=subprocess.STDOUT, text=True, bufsize=1, **more)
        super().__init__(int(re.fullmatch(r"ready (\d+)\.\n", self.child.stdout.readline())[1]))

    def tell(self, line):
        self.child.stdin.write(f"{line}\n")

    def answer(self):
        line = self.child.stdout.readline()
        assert not line.startswith("Traceback"), line + self.child.stdout.read()
        return ast.literal_eval(line)

    def __call__(self, line, expected=None):
        self.tell(line)
        found = self.answer()
        assert found == expected, f"{line}: {found!r} and not {expected!r}"

    def end(self):
        self.child.stdin.close()
        assert self.child.wait() == 0


class Terminal:
    """A program on a pty of its own, as under sshd."""

    def __init__(self, *argv):
        self.pid, self.master = pty.fork()
        if self.pid == 0:
            os.chdir("/")
            os.execvpe(argv[0], argv, {**os.environ, "PS1": "prompt> ", "TERM": "vt100", "HISTFILE": ""})
        self.seen, self.unread = b"", b""
        self.resize(24, 200)

    def resize(self, rows, columns):
        fcntl.ioctl(self.master, termios.TIOCSWINSZ, struct.pack("4H", rows, columns, 0, 0))

    def type(self, keys):
        os.write(self.master, keys.encode())

    def expect(self, pattern, extra_seconds=0):
        """Consumes the output up to the first match."""
        deadline = time.monotonic() + PATIENCE + extra_seconds
        while not (found := re.search(pattern.encode(), self.unread)):
            left = deadline - time.monotonic()
            assert left > 0 and select.select([self.master], [], [], left)[0], f"no {pattern!r} in {self.seen[-1500:]!r}"
            data = os.read(self.master, 65536)
            self.seen, self.unread = self.seen + data, self.unread + data
        self.unread = self.unread[found.end() :]
        return found

    def close(self):
        os.close(self.master)
        return os.waitpid(self.pid, 0)[1]


def shell(*prefix):
    terminal = Terminal(*prefix, "bash", "--norc", "-i")
    terminal.expect("prompt> ")
    return terminal


def login():
    """Returns the shell of `user` in an ssh login to this stock server."""
    key = "/root/login-key"
    if not Path(key).exists():
        run(0, f"ssh-keygen -q -t ed25519 -N '' -f {key} && install -d -o user ~user/.ssh && systemctl start ssh")
        run(0, f"install -o user {key}.pub ~user/.ssh/authorized_keys")
    terminal = Terminal("ssh", "-q", "-i", key, "-o", "StrictHostKeyChecking=no", "user@localhost")
    terminal.expect(r"\$ ")
    terminal.type("PS1=prompt'> '\n")
    terminal.expect("prompt> ")
    return terminal


def main(scenarios):
    """Runs the scenario that the command line names. Afterwards no relay may be left."""
    ending = "fail"
    try:
        scenarios[sys.argv[1]](*map(int, sys.argv[2:]))
        for host in (0, 1):
            until(host, 'test -z "$(ls /var/lib/pmig/ties)" && ! pgrep -ar RSDT "^pmig-(proxy|witness|deputy|export|homefs)"')
        ending = "end"
    finally:
        print(f"REQUEST {next(_numbers)} {ending}", flush=True)
