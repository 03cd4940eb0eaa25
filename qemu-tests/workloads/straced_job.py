# SPDX-License-Identifier: GPL-2.0
"""Works under strace -f, which started it and is moved with it. Its own numbers are what strace has to have seen."""

import os
import signal
import threading

from check import Check

check = Check("straced_job")
output = os.open(check.log + ".numbers", os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_TRUNC, 0o666)
mine, theirs = os.pipe()


def wait():
    check.equal("what a thread waits for", os.read(mine, 9), b"over")


waiting = threading.Thread(target=wait)
waiting.start()
# What is moved begins with strace.
check.say(f"READY {os.getppid()}")
number = 0
while True:
    os.write(output, b"%d\n" % number)
    if number % 20 == 7:
        child = os.fork()
        if not child:
            os.execv("/bin/sh", ["sh", "-c", "exit 5"])
        check.equal("status of a child", os.waitpid(child, 0)[1], 5 << 8)
    if number % 20 == 13:
        os.kill(os.getpid(), signal.SIGWINCH)
    number += 1
    if check.turn():
        break
os.write(theirs, b"over")
waiting.join()
check.done(number)
