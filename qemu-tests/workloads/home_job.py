#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""An ordinary job: it counts, answers lines and reports signals. It knows nothing of any migration."""

import os
import signal
import socket
import sys
import threading
import time


def say(text):
    os.write(1, f"{text}\n".encode())


def count():
    for number in range(1, 10**9):
        say(f"tick {number}.")
        time.sleep(0.2)


def main():
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    signal.signal(signal.SIGWINCH, lambda *_: say("size {0.lines}x{0.columns}.".format(os.get_terminal_size(1))))
    signal.signal(signal.SIGUSR1, lambda *_: say(f"usr1 on {socket.gethostname()}."))
    say(f"ready {os.getpid()}.")
    if "ticks" in sys.argv:
        threading.Thread(target=count, daemon=True).start()
    while "deaf" in sys.argv:
        signal.pause()
    for line in sys.stdin:
        if line.startswith("exit"):
            os._exit(int(line.split()[1]))
        say(f"got {line.strip()} on {socket.gethostname()}, tty {os.isatty(0)}, parent {os.getppid()}.")
    say("end of input.")


main()
