#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Works in dir=PATH, which only its host has. job=reads opens the inputs in0 to in7 in turn. job=appends opens
`results`, appends a line and closes it, and renames, creates and removes files. job=sqlite writes to a database with
journal=MODE."""

import os

from check import Check


def reads(check):
    def turn(n):
        with open(f"in{n % 8}") as part:
            check.equal("input", int(part.read()), n % 8)

    return turn


def appends(check):
    os.makedirs("step0/empty")
    os.symlink("step0", "latest")
    with open("step0/part0", "w") as part:
        part.write("0")

    def turn(n):
        with open("results", "a") as results:
            results.write(f"{n}\n")
        with open("results") as results:
            check.equal("results", results.read().split(), [str(line) for line in range(1, n + 1)])
        old, new = f"step{n - 1}", f"step{n}"
        check.equal("names", sorted(os.listdir()), ["latest", "results", old])
        check.equal("parts", sorted(os.listdir(old)), ["empty", f"part{n - 1}"])
        with open(f"latest/part{n - 1}") as part:
            check.equal("part", part.read(), str(n - 1))
        os.rename(old, new)
        os.unlink(f"{new}/part{n - 1}")
        with open(f"{new}/part{n}", "w") as part:
            part.write(str(n))
        os.unlink("latest")
        os.symlink(new, "latest")

    return turn


def sqlite(check):
    import sqlite3

    database = sqlite3.connect("database", isolation_level=None)
    database.execute(f"PRAGMA journal_mode={check.option('journal', 'delete')}")
    database.execute("CREATE TABLE t(n INTEGER)")

    def turn(n):
        database.execute("INSERT INTO t VALUES (?)", (n,))
        check.equal("rows", database.execute("SELECT count(*) FROM t").fetchone()[0], n)

    return turn


def main():
    check = Check("local_directory")
    os.chdir(check.option("dir", ""))
    turn = {"reads": reads, "appends": appends, "sqlite": sqlite}[check.option("job", "reads")](check)
    check.ready()
    turns = 0
    over = False
    while not over:
        over = check.turn()
        turns += 1
        try:
            turn(turns)
        except (OSError, ValueError) as error:
            check.fail(f"turn {turns}: {error!r}")
    check.done(turns)


main()
