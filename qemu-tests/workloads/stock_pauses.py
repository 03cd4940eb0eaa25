#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Moves a workload there and back with each amount of data that the command line names, and prints the pauses.

Name the largest first: the first move has cold caches, which would otherwise flatter the ratio.
"""

import json
import re
import shlex
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from pathlib import Path

import stock_volumes
from home_harness import ask, free_ports, main, run, until, wait_for
from stock_data import (
    AS_POSTGRES,
    PG_BIN,
    PG_DATA,
    PG_VERSION,
    PSQL,
    move,
    under_pgbench,
)

# With a fill factor of 10 %, such a row takes 8 KiB in both databases. That is cheap to generate, and every page is in use.
FILLER = f"filler varchar(520) not null default '{'x' * 520}'"
ROWS_PER_MIB = 128
ACCOUNT = "id int primary key, balance int not null default 0"


def psql(host: int, statements: str) -> str:
    return run(host, f"{PSQL} {shlex.quote(statements)}")


def mariadb(host: int, statements: str) -> str:
    """The server splits the statements, so they may be compound."""
    return run(host, f"mariadb --delimiter=// -Ne {shlex.quote(statements)} bank")


def make_room(mib: int) -> None:
    """Grows the root file systems into their disks, for one copy of the data."""
    for host in (0, 1):
        used, free = map(int, run(host, "df -m --output=used,avail /").split()[-2:])
        if free < mib + 1024:
            run(host, f"resize2fs /dev/vda {used + mib + 2048}M")


def round_trip(unit: str, directory: str, mib: int, load: Callable[[int], AbstractContextManager[None]]) -> list[dict]:
    """Ends with a restart, so that what follows reads from the disk."""
    allocated = int(run(0, f"du -sm {directory}").split()[0])
    print(f"RESULT {directory} has {allocated} MiB")
    assert allocated >= mib
    reports = []
    for source in (0, 1):
        with load(source):
            reports.append(move(unit, source))
        # Unlike the pause, these do not depend on the machine's load.
        compared = re.findall(r"bytes_compared: (\d+)", run(source, "journalctl --unit pmig-agent --output cat --lines 150"))
        print(f"RESULT node{source + 1} has paused for {reports[-1]['downtime_us']} us; bytes read in its last rounds:", *compared[-3:])
    run(0, f"systemctl restart {unit}")
    return reports


def retire(unit: str) -> None:
    """Also removes the copy on the second host, with which the next move would be a delta."""
    run(0, f"systemctl stop {unit}")
    free_ports(1, f"{unit}.service")
    for entry in json.loads(run(1, "pmigctl set-aside --json"))["directories"]:
        if entry["owner"] == f"{unit}.service":
            run(1, f"pmigctl set-aside --remove {entry['id']}")


def assert_balanced(query: Callable[[int, str], str], history: str, rows: int) -> None:
    """Each transaction has added 1 to an account, and a row to the history."""
    transactions = int(query(0, f"select count(*) from {history}"))
    found = query(0, "select concat(count(*), ' ', sum(balance)) from accounts")
    assert found == f"{rows} {transactions}", (found, rows, transactions)
    print(f"RESULT all {transactions} transactions are there")


def postgres_trip(mib: int) -> list[dict]:
    unit, rows, script = f"postgresql@{PG_VERSION}-main", mib * ROWS_PER_MIB, f"{PG_DATA}/deposit.sql"
    transaction = [
        rf"\set id random(1, {rows})",
        "begin;",
        "update accounts set balance = balance + 1 where id = :id;",
        "insert into pgbench_history values (:id);",
        "commit;",
    ]
    make_room(mib)
    for host in (0, 1):
        run(host, f"pg_createcluster {PG_VERSION} main -o wal_level=minimal -o max_wal_senders=0 -- --no-sync --data-checksums")
    run(0, f"printf '%s\\n' {shlex.join(transaction)} | {AS_POSTGRES} tee {script} && systemctl start {unit}")
    # Each page is written once: COPY into a new table needs no WAL, and frozen rows need no hint bits.
    psql(
        0,
        f"create table pgbench_history (id int); create table accounts ({ACCOUNT}, {FILLER})"
        f" with (fillfactor = 10, autovacuum_enabled = off); copy accounts (id) from program 'seq {rows}' with (freeze)",
    )
    psql(0, "checkpoint")
    reports = round_trip(unit, PG_DATA, mib, partial(under_pgbench, options=f"--file {script}"))
    run(0, f"{AS_POSTGRES} {PG_BIN}/pg_amcheck --install-missing --heapallindexed --schema public postgres")
    assert_balanced(psql, "pgbench_history", rows)
    retire(unit)
    for host in (0, 1):
        run(host, f"pg_dropcluster {PG_VERSION} main")
    return reports


@contextmanager
def under_deposits(rows: int, source: int) -> Iterator[None]:
    """An event of the server is the client, and counts its commits in memory."""

    def count(host: int) -> int:
        return int(mariadb(host, "select count(*) from history"))

    destination, before = 1 - source, count(source)
    mariadb(source, "update control set is_running = true, commits = 0; set global event_scheduler = on")
    mariadb(
        source,
        f"create event deposits{source} on schedule at current_timestamp do begin"
        " declare done, chosen int default 0; declare goes_on bool default true;"
        f" while goes_on do set chosen = 1 + floor(rand() * {rows}); start transaction;"
        " update accounts set balance = balance + 1 where id = chosen; insert into history values (chosen);"
        " select is_running into goes_on from control; commit; set done = done + 1; do sleep(0.2); end while;"
        " update control set commits = done; end",
    )
    wait_for(lambda: count(source) > before, "transactions on the source")
    yield
    arrived = count(destination)
    wait_for(lambda: count(destination) > arrived, "transactions on the destination")
    mariadb(destination, "update control set is_running = false")
    commits = wait_for(lambda: int(mariadb(destination, "select commits from control")), "the end of the event")
    assert count(destination) == before + commits


def mariadb_trip(mib: int) -> list[dict]:
    unit, rows = "mariadb", mib * ROWS_PER_MIB
    make_room(mib)
    run(0, f"systemctl start {unit} && mariadb -e 'create database bank'")
    # The fill factor applies only when a table is rebuilt.
    mariadb(
        0,
        "create table history (id int); create table control (is_running bool, commits int); insert into control values (false, 0);"
        f" create table accounts ({ACCOUNT}) charset latin1; insert into accounts (id) select seq from seq_1_to_{rows};"
        f" set global innodb_fill_factor = 10; alter table accounts add {FILLER}, force, algorithm = inplace;"
        " set global innodb_buffer_pool_dump_at_shutdown = off",
    )
    # That empties the buffer pool.
    run(0, f"systemctl restart {unit}")
    until(0, "! pgrep -x debian-start")
    reports = round_trip(unit, "/var/lib/mysql/bank", mib, partial(under_deposits, rows))
    checked = mariadb(0, "check table accounts, history")
    assert [line.split()[-1] for line in checked.splitlines()] == ["OK", "OK"], checked
    assert_balanced(mariadb, "history", rows)
    mariadb(0, "drop database bank")
    retire(unit)
    return reports


def volume_trip(files: int) -> list[dict]:
    stock_volumes.prepare("docker")
    root = stock_volumes.start("docker", "--volume idle:/data")
    for number in range(files):
        Path(root, f"data/{number}").write_bytes(b"x")
    reports = [stock_volumes.move_from(source) for source in (0, 1)]
    assert run(0, f"cd {stock_volumes.root_of('docker', 0)}/data && cat *") == "x" * files
    stock_volumes.remove("docker", 0)
    return reports


def compare(trip: Callable[[int], list[dict]], measure: str, *amounts: int) -> list[str]:
    """Returns the notes on what has lengthened a pause."""
    assert amounts, f"name at least one number of {measure}"
    pauses, fallbacks = [], []
    for amount in amounts:
        reports = trip(amount)
        pauses.append([report["downtime_us"] / 1000 for report in reports])
        for way, pause, report in zip(("there", "back"), pauses[-1], reports, strict=True):
            causes = [note for note in report["notes"] if "in the pause" in note]
            fallbacks += causes
            print(f"RESULT {amount} {measure}, {way}: a pause of {pause:.0f} ms of guest time, {report['bytes']} bytes", *causes, sep="; ")
    if len(amounts) > 1:
        there, back = (first / last for first, last in zip(pauses[0], pauses[-1], strict=True))
        print(f"RESULT pause with {amounts[0]} {measure} / with {amounts[-1]}: {there:.2f} there, {back:.2f} back")
    return fallbacks


def database(trip: Callable[[int], list[dict]], *sizes: int) -> None:
    """Without TLS, whose emulated cipher takes minutes for each GiB."""
    for host in (0, 1):
        ask("start", host, "--insecure")
    fallbacks = compare(trip, "MiB", *sizes)
    for host in (0, 1):
        ask("start", host)
    assert not fallbacks, fallbacks


if __name__ == "__main__":
    main(
        {
            "postgres": partial(database, postgres_trip),
            "mariadb": partial(database, mariadb_trip),
            "volume": partial(compare, volume_trip, "files"),
        }
    )
