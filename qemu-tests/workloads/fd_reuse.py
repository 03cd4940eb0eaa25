#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Surveys of a process whose fd numbers go back and forth between files and sockets, as those of a web server do."""

import subprocess
import sys
import tempfile

from home_harness import TOOL, ask, main

# With so many numbers, every survey sees some of them change.
SERVER = """
import itertools, os, socket
def page(n): return os.open(f"page{n}", os.O_RDONLY | os.O_CREAT)
sockets = socket.socketpair()
for turn, n in ((turn, n) for turn in itertools.count() for n in range(40)):
    fd = page(n) if (turn + n) % 2 else os.dup(sockets[0].fileno())
    os.dup2(fd, 100 + n); os.close(fd)
    if (turn, n) == (1, 39): print("ready", flush=True); os.close(1)
"""


def survey():
    with tempfile.TemporaryDirectory(dir="/srv") as directory:
        command = ["setsid", "taskset", "2", sys.executable, "-c", SERVER]
        nothing = subprocess.DEVNULL
        server = subprocess.Popen(command, cwd=directory, stdin=nothing, stdout=subprocess.PIPE, stderr=nothing)
        try:
            assert server.stdout.read() == b"ready\n"
            for _ in range(3):
                status, text = ask("run", 0, f"{TOOL} migrate --dry-run --copy-files {server.pid} node2")
                assert status == 0 and "sockprotoname" not in text, text
            assert server.poll() is None
        finally:
            server.kill()
            server.wait()


main({"survey": survey})
