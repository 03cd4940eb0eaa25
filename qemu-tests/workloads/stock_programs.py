#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""A plain user types Debian's programs in an ssh login, and root migrates them without flags."""

from pathlib import Path

from home_harness import login, main, migrate, run, until

HOME = Path("/home/user")


def converse(command, prompt, first, step, last):
    """Types `step` on the other host and again at home. It counts on from `first`, and appends to the file `result`."""
    user = login()
    user.type(f"{command}; echo status=$?.\n")
    user.expect(prompt)
    user.type(f"{first}\n")
    pid = int(run(0, f"pgrep -u user -x {command.split()[0]}"))
    for source in (0, 1):
        pid = migrate(source, pid)["destination_pid"]
        user.type(f"{step}\n")
        user.expect(f"count {41 + source}")
    user.type(f"{last}\n")
    assert user.expect(r"status=(\d+)\.")[1] == b"0", user.seen[-1500:]
    user.close()
    run(1, f"test ! -e {HOME}/result")


def python():
    step = "n += 1; print('count', n[0]); print(n[0], file=open('result', 'a'))"
    converse("python3", ">>> ", "import numpy; n = numpy.array([40])", step, "exit()")
    assert (HOME / "result").read_text().split() == ["41", "42"]


def r():
    step = "n <- n + 1; cat(n, '', file='result', append=TRUE); cat('count', n, fill=TRUE)"
    converse("R", "to quit R", "n <- 40", step, "q('no')")
    assert (HOME / "result").read_text().split() == ["41", "42"]


def sqlite():
    step = "insert into t select max(n) + 1 from t; select 'count ' || max(n) from t;"
    converse("sqlite3 result", "sqlite> ", "create table t as select 40 n;", step, ".quit")
    assert run(0, f"sqlite3 {HOME}/result 'select n from t; pragma integrity_check'").split() == ["40", "41", "42", "ok"]


def make():
    """The build waits in its first rule, and compiles on the other host."""
    (HOME / "main.c").write_text("int main(void) { return 42; }\n")
    (HOME / "Makefile").write_text("main: | host\nhost:\n\tread line; hostname >host\n")
    user = login()
    user.type("make && ./main; echo status=$?.\n")
    until(0, 'pgrep -u user -f "sh -c [r]ead line"')
    migrate(0, run(0, "pgrep -u user -x make"))
    user.type("\n")
    assert user.expect(r"status=(\d+)\.")[1] == b"42", user.seen[-1500:]
    assert (HOME / "host").read_text() == "node2\n"
    user.close()


if __name__ == "__main__":
    main({"python": python, "r": r, "sqlite": sqlite, "make": make})
