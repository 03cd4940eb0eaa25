# SPDX-License-Identifier: GPL-2.0
"""What every workload written in Python shares; check.h says what the arguments and the lines of the log mean."""

import os
import socket
import sys
import threading
import time


class Check:
    """A workload: PROGRAM LOG [key=value ...]."""

    def __init__(self, name):
        self.name = name
        self.log = sys.argv[1]
        self.options = dict(word.split("=", 1) for word in sys.argv[2:])
        self.fd = os.open(self.log, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o666)
        with open(self.log + ".beat", "w"):
            pass
        os.chmod(self.log + ".beat", 0o666)
        if os.path.exists(self.log + ".finish"):
            os.unlink(self.log + ".finish")
        self.starter = None
        if not self.number("foreground", 0):
            self._leave()
        null = os.open("/dev/null", os.O_RDONLY)
        os.dup2(null, 0)
        os.close(null)
        os.dup2(self.fd, 1)
        os.dup2(self.fd, 2)
        self.pid = os.getpid()
        self.beating = self.number("beat", 1)
        self.pause = self.number("pause", 50) / 1000
        self.duration = self.number("duration", 0) / 1000
        self.beats = 0
        self.next_beat = 0.0
        self.started = 0.0

    def _leave(self):
        mine, theirs = os.pipe()
        if os.fork():
            os.close(theirs)
            os._exit(0 if os.read(mine, 1) else 1)
        os.close(mine)
        self.starter = theirs
        os.setsid()

    def option(self, key, otherwise):
        return self.options.get(key, otherwise)

    def number(self, key, otherwise):
        return int(self.options.get(key, otherwise))

    def say(self, line):
        os.write(self.fd, (line + "\n").encode())

    def ready(self):
        self.started = time.monotonic()
        self.say(f"READY {self.pid}")
        if self.starter is not None:
            os.write(self.starter, b"r")
            os.close(self.starter)
            self.starter = None

    def fail(self, what):
        self.say(f"FAIL {self.name} {what}")
        os._exit(1)

    def equal(self, what, got, expected):
        if got != expected:
            self.fail(f"{what}: expected {expected!r}, got {got!r}")

    def true(self, condition, what):
        if not condition:
            self.fail(what)

    def beat(self):
        fd = os.open(self.log + ".beat", os.O_RDWR | os.O_CREAT, 0o666)
        text = os.pread(fd, 32, 0).decode()
        if self.beats or text:
            self.true(
                text != "" and int(text) == self.beats,
                f"heartbeat: expected {self.beats}, got {text.strip()}: another copy runs",
            )
        self.beats += 1
        os.pwrite(fd, b"%020d\n" % self.beats, 0)
        os.close(fd)

    def finished(self):
        self.equal("getpid", os.getpid(), self.pid)
        now = time.monotonic()
        # What is asked of the file system that all guests share takes longer than most that is checked in a turn.
        if now >= self.next_beat:
            self.next_beat = now + 0.1
            if self.beating:
                self.beat()
            if os.path.exists(self.log + ".finish"):
                return True
        return bool(self.duration) and now - self.started > self.duration

    def turn(self):
        time.sleep(self.pause)
        return self.finished()

    def done(self, iterations):
        self.say(f"OK {self.name} iterations={iterations}")
        os._exit(0)


class Clients:
    """Threads that use a server until the test lets the program finish."""

    def __init__(self, check):
        self.check = check
        self.stop = threading.Event()
        self.longest = (0.0, "")
        self.done = {}
        socket.setdefaulttimeout(300)

    def note(self, begin):
        """This thread has got an answer that it has waited for since then."""
        self.longest = max(self.longest, (time.monotonic() - begin, threading.current_thread().name))
        self.done[threading.get_ident()] = self.done.get(threading.get_ident(), 0) + 1

    def turns(self):
        """Counts until the program is to finish. In each turn the thread waits for an answer, and then for rest=<milliseconds>."""
        number = 0
        while not self.stop.is_set():
            begin = time.monotonic()
            number += 1
            yield number
            self.note(begin)
            time.sleep(self.check.number("rest", 0) / 1000)

    def _run(self, work, *arguments):
        try:
            work(*arguments)
        except Exception as error:
            self.check.fail(f"{work.__name__}: {error!r}")

    def run(self, *works):
        """Each is a function and its arguments."""
        threads = [threading.Thread(target=self._run, args=work, name=work[0].__name__) for work in works]
        for thread in threads:
            thread.start()
        while len(self.done) < len(works):
            time.sleep(0.01)
        self.check.ready()
        while not self.check.finished():
            # It only beats when all are served.
            before = dict(self.done)
            while any(self.done[thread] == count for thread, count in before.items()):
                time.sleep(self.check.number("rest", 10) / 1000)
        self.stop.set()
        for thread in threads:
            thread.join()
        seconds, whose = self.longest
        self.check.say(f"the longest wait took {seconds:.3f} s, when {whose}")
