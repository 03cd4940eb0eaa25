#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""A database of sqlite on a disk that no other host has, written in short transactions. dir=PATH, journal=delete or wal,
rows=N for how many there are at first. What was committed stays committed, whatever the name of the journal."""

import hashlib
import os
import sqlite3

from check import Check


def main():
    check = Check("local_sqlite")
    directory = check.option("dir", "/root/f2-sqlite")
    journal = check.option("journal", "delete")
    rows = check.number("rows", 20000)
    os.makedirs(directory, exist_ok=True)
    path = os.path.join(directory, "database")
    for ending in ("", "-journal", "-wal", "-shm"):
        if os.path.exists(path + ending):
            os.unlink(path + ending)
    database = sqlite3.connect(path, isolation_level=None)
    database.execute(f"PRAGMA journal_mode={journal}")
    database.execute("CREATE TABLE t(n INTEGER PRIMARY KEY, turn INTEGER, digest TEXT)")
    digest = lambda n, turn: hashlib.sha256(b"%d %d" % (n, turn)).hexdigest()
    database.execute("BEGIN")
    database.executemany("INSERT INTO t VALUES (?, 0, ?)", ((n, digest(n, 0)) for n in range(rows)))
    database.execute("COMMIT")
    check.ready()
    turns = 0
    last = {}
    over = False
    while not over:
        turns += 1
        database.execute("BEGIN IMMEDIATE")
        for step in range(5):
            n = (turns * 7919 + step * 104729) % rows
            update = ("UPDATE t SET turn = ?, digest = ? WHERE n = ?", (turns, digest(n, turns), n))
            changed = database.execute(*update)
            check.equal("rows changed", changed.rowcount, 1)
            last[n] = turns
            # Inside the transaction, so that it is moved with a journal that must be found again.
            over = check.turn() or over
        database.execute("COMMIT")
    other = sqlite3.connect(path)
    check.equal("integrity", other.execute("PRAGMA integrity_check").fetchone()[0], "ok")
    found = 0
    for n, turn, text in other.execute("SELECT n, turn, digest FROM t"):
        check.equal(f"turn of row {n}", turn, last.get(n, 0))
        check.equal(f"row {n}", text, digest(n, turn))
        found += 1
    check.equal("rows", found, rows)
    check.equal("files", os.path.exists(path), True)
    check.done(turns)


main()
