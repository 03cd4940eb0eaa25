#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Debian's programs, whose servers and parents stay on the home node. Each moves, moves to a third host and comes back."""

import glob
import lzma
import os
import random
import select
import shutil
import socket
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path

from home_harness import Moved, Terminal, main, run, shell, until, wait_for

TOUR = (1, 2, 0)
QUIET = {"stdin": subprocess.DEVNULL, "stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
RANK = """from mpi4py import MPI
world, total = MPI.COMM_WORLD, 0
while (number := world.bcast(int(input()) if world.rank == 0 else None)):
    total += world.allreduce(number * (world.rank + 1))
    hosts = world.gather(__import__('socket').gethostname())
    if world.rank == 0: print('total', total, *hosts, flush=True)
"""


def as_user(name):
    return ["setpriv", f"--reuid={name}", f"--regid={name}", "--init-groups", "--reset-env"]


def start(terminal, command):
    terminal.type(f"(echo ready $BASHPID.; exec {command})\n")
    return Moved(int(terminal.expect(r"ready (\d+)\.")[1]))


@contextmanager
def server(*argv, cwd="/"):
    with subprocess.Popen(argv, cwd=cwd, **QUIET) as process:
        try:
            yield
        finally:
            process.terminate()


def login():
    """Runs vim and top in a login by ssh."""
    with tempfile.TemporaryDirectory() as place:
        run(0, f"mkdir -p /run/sshd; chmod 755 {place}; ssh-keygen -q -t ed25519 -N '' -f {place}/key")
        with server("/usr/sbin/sshd", "-D", "-p", "2200", "-o", "StrictModes=no", "-o", f"AuthorizedKeysFile={place}/key.pub"):
            until(0, "ss -Hltn sport 2200 | grep -q .")
            terminal = Terminal("ssh", "-p", "2200", "-i", f"{place}/key", "-o", "StrictHostKeyChecking=no", "user@localhost")
            terminal.expect(r"user@node1:~\$")
            moved = start(terminal, "vim.tiny notes")
            for row in (2, 3):
                terminal.expect(r"\x1b\[6n")
                terminal.type(f"\x1b[{row};2R")
            terminal.type("istart")
            terminal.expect("start")
            for host in TOUR:
                moved.visit(host, "parent", "terminal", "files")
                terminal.type(f"-on{host}")
                # Keys that vim.tiny reads while it writes its swap file wait for the next one. These only end an undo step.
                wait_for(lambda: terminal.type("\x07u") or select.select([terminal.master], [], [], 1)[0], "output")
                terminal.expect(f"n{host}")
            terminal.type("\x1b:wq\r")
            terminal.expect(r"user@node1:~\$")
            assert run(0, "cd ~user; cat notes; rm notes; ls -A | grep swp || true") == "start-on1-on2-on0"

            moved = start(terminal, "env -C / top")
            terminal.expect("COMMAND")
            for host in TOUR:
                moved.visit(host, "parent", "terminal")
                for key, text in (("h", "Help for Interactive Commands"), ("q", "COMMAND")):
                    terminal.type(key)
                    terminal.expect(text)
            terminal.type("q")
            terminal.expect(r"user@node1:~\$")
            terminal.type("echo status=$?.; exit\n")
            terminal.expect(r"status=0\.")
            terminal.close()


def client_of_redis():
    with server("redis-server", "--save", ""):
        until(0, "redis-cli ping")
        terminal = shell()
        moved = start(terminal, "redis-cli")
        terminal.expect("6379>")
        # A transaction lasts only as long as its connection.
        terminal.type("multi\r")
        terminal.expect(r"\nOK\r\n(?s:.*)>")
        for host in TOUR:
            moved.visit(host, "parent", "terminal", "connection")
            terminal.type("incr n\r")
            terminal.expect(r"\nQUEUED\r\n(?s:.*)>")
        terminal.type("exec\r")
        terminal.expect(r"3\) \(integer\) 3")
        terminal.close()
        moved.wait_for_end()


def client_of_postgres():
    (programs,) = glob.glob("/usr/lib/postgresql/*/bin")
    with tempfile.TemporaryDirectory() as place:
        shutil.chown(place, "postgres")
        subprocess.run([*as_user("postgres"), f"{programs}/initdb", "-D", place, "--no-sync"], cwd="/", check=True, **QUIET)
        with server(*as_user("postgres"), f"{programs}/postgres", "-D", place, "-k", "/tmp"):
            until(0, "pg_isready -h /tmp")
            terminal = shell(*as_user("postgres"), "env", "TERM=vt100", "PS1=prompt> ")
            moved = start(terminal, "psql -h /tmp")
            terminal.expect("postgres=#")
            # So does a temporary table.
            terminal.type("create temporary table t (n int);\r")
            terminal.expect("CREATE TABLE")
            for host in TOUR:
                moved.visit(host, "parent", "terminal", "unix-socket")
                terminal.type(f"insert into t values ({host + 100});\r")
                terminal.expect("INSERT 0 1")
            terminal.type("select sum(n) from t;\r")
            terminal.expect(r"303\s+\(1 row\)")
            terminal.close()
            moved.wait_for_end()


def compressor():
    with tempfile.TemporaryDirectory() as place:
        Path(place, "data").write_bytes(random.Random(4).randbytes(3 << 20))
        archive = ["tar", "-C", place, "-c", "data"]
        tar = subprocess.Popen(archive, stdout=subprocess.PIPE)
        xz = subprocess.Popen(["xz"], cwd="/", stdin=tar.stdout, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
        tar.stdout.close()
        # It cannot finish before its output is read.
        until(0, f"grep -qx xz /proc/{xz.pid}/comm")
        moved = Moved(xz.pid)
        for host in TOUR:
            moved.visit(host, "parent", "pipe")
        assert lzma.decompress(xz.communicate()[0]) == subprocess.check_output(archive)
        assert (tar.wait(), xz.returncode) == (0, 0)


def mpi():
    with tempfile.NamedTemporaryFile("w", dir="/shared") as program:
        os.chmod(program.name, 0o644)
        program.write(RANK)
        program.flush()
        terminal = shell(*as_user("user"), "env", "PS1=prompt> ")
        moved = start(terminal, f"mpirun -n 2 python3 {program.name}")
        terminal.type("1\n")
        terminal.expect("total 3 node1 node1")
        for turn, host in enumerate(TOUR, 2):
            moved.visit(host, "parent", "terminal", "listener", "connection")
            terminal.type("1\n")
            terminal.expect(f"total {3 * turn} node{host + 1} node{host + 1}")
        terminal.type("0\n")
        terminal.expect("prompt> ")
        terminal.type("echo status=$?.\n")
        terminal.expect(r"status=0\.")
        terminal.close()


def xterm():
    os.environ["DISPLAY"] = ":7"
    with server("Xvfb", ":7", "-screen", "0", "640x480x24"), socket.socket(socket.AF_UNIX) as holder:
        until(0, "xdpyinfo -display :7")
        # The server resets when its last client has gone.
        holder.connect("/tmp/.X11-unix/X7")
        client = subprocess.Popen(["xterm", "-e", "sh"], cwd="/", **QUIET)
        window = subprocess.check_output(["xdotool", "search", "--sync", "--onlyvisible", "--class", "xterm"], text=True).strip()

        def xdotool(*arguments):
            subprocess.run(["xdotool", *arguments], check=True)

        def screenshot():
            return subprocess.check_output(["xwd", "-id", window, "-silent"])[-(1 << 19) :]

        def run_in_it(host):
            """Has it print a line, and returns the screenshot of that."""
            xdotool("type", "clear; echo the same picture; hostname >/shared/home-xterm\n")
            until(0, f"grep -qx node{host + 1} /shared/home-xterm")
            shots = [None, screenshot()]
            wait_for(lambda: shots.append(screenshot()) or len(set(shots[-4:])) == 1, "a still picture")
            return shots[-1]

        xdotool("mousemove", "--window", window, "300", "200")
        picture, moved = run_in_it(0), Moved(client.pid)
        for host in TOUR:
            moved.visit(host, "parent", "unix-socket")
            xdotool("type", "echo something else\n")
            wait_for(lambda: screenshot() != picture, "the input to show")
            run_in_it(host)
            wait_for(lambda: screenshot() == picture, "the first picture")
        xdotool("type", "exit\n")
        assert client.wait() == 0
        os.unlink("/shared/home-xterm")


def job_of_make():
    with tempfile.TemporaryDirectory(dir="/shared") as place:
        os.mkfifo("/tmp/home-source")
        Path(place, "Makefile").write_text(
            "all: a.o b.o c.o\n\tgcc -o program $^\n"
            "a.o:\n\tgcc -pipe -c -x c -o $@ - </tmp/home-source\n"
            "b.o c.o:\n\techo 'int $(basename $@) = 21;' | gcc -c -x c -o $@ -\n"
        )
        make = subprocess.Popen(["make", "-j4"], cwd=place, **QUIET)
        with open("/tmp/home-source", "w", buffering=1) as source:
            until(0, f"test -e {place}/b.o -a -e {place}/c.o && test $(pgrep -cx cc1) = 1")
            moved = Moved(int(run(0, "pgrep -x cc1")))
            for host, line in zip(TOUR, ("extern int b, c;", "int main(void)", "{ return b + c; }"), strict=True):
                moved.visit(host, "parent", "pipe")
                source.write(f"{line}\n")
        os.unlink("/tmp/home-source")
        assert make.wait() == 0 and subprocess.call([f"{place}/program"]) == 42


main({"login": login, "redis": client_of_redis, "postgres": client_of_postgres, "xz": compressor, "mpi": mpi, "xterm": xterm, "make": job_of_make})
