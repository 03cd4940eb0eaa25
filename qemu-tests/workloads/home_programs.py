#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Debian's programs, whose servers and parents stay on the home node."""

import os
import socket
import subprocess
import tempfile
from pathlib import Path

from home_harness import Moved, main, run, shell, until, wait_for


def client_of_redis():
    server = subprocess.Popen(["redis-server", "--save", ""], cwd="/", stdout=subprocess.DEVNULL)
    until(0, "redis-cli ping")
    terminal = shell()
    terminal.type("(echo ready $BASHPID.; exec redis-cli)\n")
    moved = Moved(int(terminal.expect(r"ready (\d+)\.")[1]))
    terminal.expect("6379>")
    # A transaction lasts only as long as its connection.
    for line, reply in (("multi", "OK"), ("incr n", "QUEUED")):
        terminal.type(f"{line}\r")
        terminal.expect(rf"\n{reply}\r\n(?s:.*)>")
    moved.move(1, "parent", "terminal", "connection")
    terminal.type("exec\r")
    terminal.expect(r"1\) \(integer\) 1")
    terminal.close()
    moved.wait_for_end()
    server.terminate()
    server.wait()


def client_of_x():
    server = subprocess.Popen(["Xvfb", ":7", "-screen", "0", "320x240x24"], cwd="/", stderr=subprocess.DEVNULL)
    until(0, "xdpyinfo -display :7")
    holder = socket.socket(socket.AF_UNIX)
    holder.connect("/tmp/.X11-unix/X7")
    quiet = {"cwd": "/", "stdin": subprocess.DEVNULL, "stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    clock = subprocess.Popen(["xclock", "-display", ":7", "-update", "1"], **quiet)
    until(0, "xwininfo -display :7 -name xclock")
    moved = Moved(clock.pid).move(1, "parent", "unix-socket")
    screenshots = set()

    def has_ticked():
        screenshots.add(subprocess.check_output(["xwd", "-display", ":7", "-name", "xclock", "-silent"])[-65536:])
        return len(screenshots) >= 4

    wait_for(has_ticked, "the second hand to move")
    clock.terminate()
    clock.wait()
    moved.wait_for_end()
    server.terminate()
    server.wait()


def job_of_make():
    with tempfile.TemporaryDirectory(dir="/shared") as place:
        os.mkfifo("/tmp/home-source")
        Path(place, "Makefile").write_text(
            "all: a.o b.o c.o\n\tgcc -o program $^\n"
            "a.o:\n\tgcc -pipe -c -x c -o $@ - </tmp/home-source\n"
            "b.o c.o:\n\techo 'int $(basename $@) = 21;' | gcc -c -x c -o $@ -\n"
        )
        quiet = {"stdin": subprocess.DEVNULL, "stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        make = subprocess.Popen(["make", "-j4"], cwd=place, **quiet)
        with open("/tmp/home-source", "w") as source:
            until(0, f"test -e {place}/b.o -a -e {place}/c.o && test $(pgrep -cx cc1) = 1")
            Moved(int(run(0, "pgrep -x cc1"))).move(1, "parent", "pipe")
            source.write("extern int b, c; int main(void) { return b + c; }\n")
        os.unlink("/tmp/home-source")
        assert make.wait() == 0 and subprocess.call([f"{place}/program"]) == 42


def everyday():
    client_of_redis()
    client_of_x()
    job_of_make()


main({"everyday": everyday})
