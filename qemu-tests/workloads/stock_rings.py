#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""The scripts of cases/stock/rings.rs."""

import lzma
from pathlib import Path

from home_harness import Moved, login, main, main_pid, run, until

HOME = Path("/home/user")
# Each child's pipes are added to the event loop through libuv's ring.
ASK = """
let count = 0;
console.log(`pid ${process.pid}.`);
require("readline").createInterface({ input: process.stdin }).on("line", (line) =>
  require("child_process").execFile("echo", [line], (_, text) => console.log(`answer ${++count}: ${text}`)));
"""
# It asks no other server.
NAMED = """options {
  directory "/var/cache/bind"; recursion no; dnssec-validation no; version "moved";
  listen-on-v6 { any; };
};"""


def count_rings(host: int, pid: int) -> int:
    return run(host, f"ls -l /proc/{pid}/fd").count("[io_uring]")


def node() -> None:
    (HOME / "ask.js").write_text(ASK)
    terminal = login()
    terminal.type("node ask.js; echo status $?\n")
    job = Moved(int(terminal.expect(r"pid (\d+)\.")[1]))
    terminal.type("first\n")
    terminal.expect("answer 1: first")
    rings = count_rings(0, job.pid)
    assert rings > 0
    for count, host in enumerate((1, 0), 2):
        job.visit(host, "parent", "terminal")
        terminal.type(f"host{host}\n")
        terminal.expect(f"answer {count}: host{host}")
        assert count_rings(host, job.pid) == rings
    terminal.type("\x04")
    terminal.expect("status 0")
    terminal.close()


def xz() -> None:
    terminal = login()
    terminal.type('while read -r n; do seq "$n"; echo "wrote $n." >&2; done | xz -1 >out; echo status $?\n')
    expected = ""

    def feed(lines: int) -> None:
        """Writes more than a pipe holds, so xz has confined itself and has read."""
        nonlocal expected
        terminal.type(f"{lines}\n")
        terminal.expect(rf"wrote {lines}\.")
        expected += "".join(f"{line + 1}\n" for line in range(lines))

    feed(30000)
    job = Moved(int(run(0, "pgrep -xu user xz")))
    for host in (1, 0):
        job.visit(host, "parent", "terminal", "pipe")
        feed(40000 + host)
    terminal.type("\x04")
    terminal.expect("status 0")
    assert lzma.decompress((HOME / "out").read_bytes()).decode() == expected
    terminal.close()


def move_service(unit: str, source: int, options: str) -> None:
    """Checks that it runs on the other host alone, with its rings."""

    def rings(host: int) -> int:
        return count_rings(host, main_pid(host, unit))

    before = rings(source)
    assert before > 0
    run(source, f"pmigctl migrate {options} {unit} node{2 - source}")
    run(source, f"! systemctl is-active {unit}")
    assert rings(1 - source) == before


def mariadb() -> None:
    def sql(host: int, statements: str) -> list[str]:
        return run(host, f"mariadb --skip-column-names --execute '{statements}'").split()

    run(0, "systemctl start mariadb")
    sql(0, "create database d; create table d.disk (n int primary key); create table d.ram (n int) engine memory")
    sql(0, "use d; insert into disk select seq from seq_1_to_1000; insert into ram values (7)")
    for count, host in enumerate((1, 0), 1):
        move_service("mariadb.service", 1 - host, "--copy-files=replace")
        # The export waits until InnoDB has written the table's pages, which it does through its ring.
        sql(host, "update d.disk set n = n + 1000; flush tables d.disk for export; unlock tables")
        assert sql(host, "select sum(n) from d.disk; select n from d.ram") == [str(500500 + count * 10**6), "7"]
    run(0, "systemctl restart mariadb")
    assert sql(0, "select sum(n) from d.disk; drop database d") == ["2500500"]
    run(0, "systemctl stop mariadb")


def bind() -> None:
    def ask(host: int, server: str, transport: str) -> None:
        assert run(host, f"dig +short +timeout=30 {transport} @{server} version.bind chaos txt") == '"moved"'

    configuration = Path("/etc/bind/named.conf.options")
    packaged = configuration.read_text()
    configuration.write_text(NAMED)
    run(0, "systemctl start named")
    for host in (1, 0):
        move_service("named.service", 1 - host, "--copy-files")
        until(1 - host, "ss -Huln src 127.0.0.1:53 | grep -q .")
        for transport in ("+notcp", "+tcp"):
            ask(host, "127.0.0.1", transport)
            ask(1 - host, "127.0.0.1", transport)
            ask(1, "node1", transport)
    run(0, "systemctl stop named")
    configuration.write_text(packaged)


main({"node": node, "xz": xz, "mariadb": mariadb, "bind": bind})
