# SPDX-License-Identifier: GPL-2.0
"""gdb at a terminal, and a program with threads that it debugs; all that gdb says is compared with what must be.

state=stopped   gdb waits at its prompt, the program at a breakpoint, most of the time
state=running   the program runs, and is interrupted from time to time
state=passing   the program comes to a breakpoint that lets it go on each time
attach=1        the program was there before gdb was
"""

import os
import pty
import re
import select
import subprocess

from check import Check

SOURCE = r"""
#include <pthread.h>
#include <stdio.h>
#include <unistd.h>

volatile long turns, total, extra, side[2];
volatile int over;

static void work(long turn)
{
	total += turn * 2;
	total += extra;
	extra = 0;
}

static void *beside(void *place)
{
	while (!over) {
		usleep(2000);
		++*(volatile long *)place;
	}
	return NULL;
}

int main(void)
{
	pthread_t threads[2];

	for (int i = 0; i < 2; i++)
		pthread_create(&threads[i], NULL, beside, (void *)&side[i]);
	while (!over) {
		usleep(20000);
		turns++;
		work(turns);
	}
	for (int i = 0; i < 2; i++)
		pthread_join(threads[i], NULL);
	printf("turns=%ld total=%ld\n", turns, total);
	return 7;
}
"""

PROMPT = "(gdb) "


class Gdb:
    """gdb at a terminal of its own."""

    def __init__(self, check, arguments):
        self.check = check
        self.text = ""
        self.pid, self.terminal = pty.fork()
        if not self.pid:
            os.environ["TERM"] = "dumb"
            os.execvp("gdb", ["gdb", "-q", "-nx", "-ex", "set pagination off", "-ex", "set confirm off"] + arguments)
        self.wait()

    def take(self, seconds):
        """Takes what gdb says within some time; says whether it did."""
        if not select.select([self.terminal], [], [], seconds)[0]:
            return False
        self.text += os.read(self.terminal, 65536).decode(errors="replace")
        return True

    def wait(self):
        """What gdb says until it waits for a command."""
        while not self.text.endswith(PROMPT):
            self.take(0.05)
            self.check.beat()
        text, self.text = self.text, ""
        return text

    def send(self, command):
        os.write(self.terminal, command.encode())

    def go(self):
        """Lets the program run. A key that interrupts it before would take back the command."""
        self.send("continue\n")
        while "Continuing." not in self.text:
            self.take(0.05)
            self.check.beat()

    def ask(self, command):
        self.send(command + "\n")
        return self.wait()

    def find(self, command, pattern):
        """Asks, and finds a number in the answer."""
        text = self.ask(command)
        found = re.search(pattern, text)
        self.check.true(found, f"{command}: {pattern} is not in {text!r}")
        return int(found[1])

    def value(self, what):
        return self.find(f"print {what}", r"\$\d+ = (-?\d+)")


class Debugged:
    """What the program must have done."""

    def __init__(self, check, gdb, turns):
        self.check = check
        self.gdb = gdb
        # Those that gdb did not see.
        self.before = turns
        self.added = gdb.value("total") - turns * (turns + 1)

    def at_breakpoint(self, text):
        gdb, equal = self.gdb, self.check.equal
        self.check.true("Breakpoint 1, work (turn=" in text, f"no breakpoint: {text!r}")
        turns = gdb.value("turns")
        equal("argument", gdb.value("turn"), turns)
        equal("hits", gdb.find("info breakpoints", r"already hit (\d+) time"), turns - self.before)
        equal("total", gdb.value("total"), turns * (turns - 1) + self.added)
        equal("threads", len(re.findall(r"\n[* ] +\d+ ", gdb.ask("info threads"))), 3)

    def change(self):
        """Changes a variable, and sees in single steps what comes of it."""
        gdb, equal = self.gdb, self.check.equal
        turns = gdb.value("turns")
        gdb.ask("set variable extra = 1000")
        self.added += 1000
        gdb.ask("next")
        equal("total after a step", gdb.value("total"), turns * (turns + 1) + self.added - 1000)
        gdb.ask("next")
        equal("total after two steps", gdb.value("total"), turns * (turns + 1) + self.added)
        equal("before an instruction", gdb.value("extra"), 1000)
        gdb.ask("stepi")
        equal("after an instruction", gdb.value("extra"), 0)
        self.check.true("main () at" in gdb.ask("finish"), "not back in main")

    def interrupt(self):
        self.gdb.send("\x03")
        text = self.gdb.wait()
        self.check.true("received signal SIGINT" in text, f"not interrupted: {text!r}")


def main():
    check = Check("gdb_session")
    state, attach = check.option("state", "stopped"), check.number("attach", 0)
    program = check.log + ".debugged"
    with open(program + ".c", "w") as file:
        file.write(SOURCE)
    subprocess.run(["gcc", "-g", "-O0", "-pthread", "-o", program, program + ".c"], check=True)
    if attach:
        other = subprocess.Popen([program], stdout=subprocess.DEVNULL)
        gdb = Gdb(check, ["-p", str(other.pid)])
        gdb.ask("break work")
        text = gdb.ask("continue")
        debugged = Debugged(check, gdb, gdb.value("turns") - 1)
    else:
        gdb = Gdb(check, [program])
        gdb.ask("break work")
        text = gdb.ask("run")
        debugged = Debugged(check, gdb, 0)
    debugged.at_breakpoint(text)
    if state == "running":
        gdb.ask("disable 1")
    elif state == "passing":
        gdb.ask("ignore 1 1000000")
    if state != "stopped":
        gdb.go()
    check.ready()
    turns = 0
    while not check.turn():
        turns += 1
        if state == "stopped":
            debugged.check.equal("value", gdb.value("sizeof(side)"), 16)
            if turns % 10 == 0:
                debugged.at_breakpoint(gdb.ask("continue"))
                debugged.change()
                debugged.at_breakpoint(gdb.ask("continue"))
        elif turns % 50 == 0:
            before = gdb.text
            debugged.interrupt()
            check.true("Thread" not in before, f"gdb says {before!r}")
            seen = gdb.value("turns")
            if state == "passing":
                hits = gdb.find("info breakpoints", r"already hit (\d+) time")
                check.true(seen - debugged.before - hits in (0, 1), f"{hits} hits in {seen} turns")
            gdb.go()
    if state != "stopped":
        debugged.interrupt()
    seen = gdb.value("turns")
    gdb.ask("delete")
    gdb.ask("set variable over = 1")
    text = gdb.ask("continue")
    check.true("exited with code 07" in text, f"it has not ended as it should: {text!r}")
    if not attach:
        found = re.search(r"turns=(\d+) total=(\d+)", text)
        check.true(found and int(found[1]) - seen in (0, 1), f"{seen} turns: {text!r}")
        last = int(found[1])
        check.equal("total", int(found[2]), last * (last + 1) + debugged.added)
    gdb.send("quit\n")
    check.equal("end of gdb", os.waitpid(gdb.pid, 0)[1], 0)
    check.done(turns)


main()
