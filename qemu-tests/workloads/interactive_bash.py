#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""An interactive bash with job control in a pseudo terminal, as a terminal emulator or a terminal multiplexer runs it."""

import fcntl
import os
import pty
import re
import select
import struct
import sys

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from check import Check

TIOCGPTN = 0x80045430

check = Check("interactive_bash")
number = 0


def read_until(pattern):
    """Reads until what came matches."""
    text = ""
    while not re.search(pattern, text):
        if not select.select([master], [], [], 600)[0]:
            check.fail(f"no {pattern!r} in {text!r}")
        text += os.read(master, 4096).decode()
    return text


def run(command):
    """What a command prints. The marks are not those that are echoed."""
    global number
    number += 1
    os.write(master, f"{command}; echo @$(({number}+1))@\n".encode())
    text = read_until(f"@{number + 1}@\r\n")
    return text[: text.index(f"@{number + 1}@")]


pid, master = pty.fork()
if not pid:
    os.environ.update(PS1="$ ", TERM="dumb", HISTFILE="", LC_ALL="C")
    os.execv("/bin/bash", ["bash", "--norc", "--noprofile", "--noediting", "-i"])
name = f"/dev/pts/{struct.unpack('I', fcntl.ioctl(master, TIOCGPTN, bytes(4)))[0]}"
run("stty -echo; PS1=")
check.equal("tty", run("tty").strip(), name)
modes = run("stty -a")
run("sleep 10000 & set -m")
check.equal("a new job", "Running" in run("jobs"), True)
check.ready()

turns = 0
while True:
    check.equal("tty", run("tty").strip(), name)
    check.equal("stty", run("stty -a"), modes)
    check.equal("a job", run("jobs").count("Running"), 1)
    check.equal("foreground group", os.tcgetpgrp(master), pid)
    # Stopped by a key, which only the foreground group hears of.
    os.write(master, b"sh -c 'echo begins; exec sleep 9999'\n")
    read_until("begins")
    check.turn()
    check.true(os.tcgetpgrp(master) != pid, "a command is not in the foreground")
    os.write(master, b"\x1a")
    read_until("Stopped")
    check.equal("a stopped job", run("jobs").count("Stopped"), 1)
    run("kill %%; kill -CONT %%; wait %%")
    turns += 1
    if check.turn():
        break

run("kill %1")
os.write(master, b"exit 33\n")
check.equal("end of bash", os.waitpid(pid, 0)[1], 33 << 8)
check.done(turns)
