#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""One measurement of src/bin/bench/relays.rs, as a number on standard output."""

import json
import os
import pty
import select
import socket
import statistics
import subprocess
import sys
import time

from home_harness import TOOL, tcp_pair

NOTHING = subprocess.DEVNULL
# ssh forwards the same ports of the first guest to these of the second.
ECHO_PORT, SINK_PORT = 7001, 7002
SINK = "read line; echo; exec wc -c"


def migrate(pid, *options):
    """Returns the downtime in seconds."""
    report = subprocess.check_output([TOOL, "--json", "migrate", *options, str(pid), "node2"])
    return json.loads(report)["downtime_us"] / 1e6


def behind_relay(*argv):
    own, theirs = tcp_pair("127.0.0.1")
    with theirs:
        child = subprocess.Popen(argv, cwd="/", stdin=theirs, stdout=theirs, stderr=NOTHING)
    migrate(child.pid)
    return own, child


def pour(own, count=32):
    """Returns the bytes per second that reach a SINK."""
    piece = os.urandom(1 << 20)
    own.sendall(b"\n")
    own.recv(1)
    begin = time.monotonic()
    for _ in range(count):
        own.sendall(piece)
    own.shutdown(socket.SHUT_WR)
    total = int(own.recv(99))
    seconds = time.monotonic() - begin
    assert total == count * len(piece)
    return total / seconds


def throughput(mib="32"):
    own, child = behind_relay("sh", "-c", SINK)
    rate = pour(own, int(mib))
    assert child.wait() == 0
    return rate


def throughput_to(host, mib="32"):
    return pour(socket.create_connection((host, SINK_PORT)), int(mib))


def ping(end):
    end.setsockopt(socket.SOL_TCP, socket.TCP_NODELAY, 1)
    times = []
    with end:
        for _ in range(400):
            begin = time.monotonic()
            end.send(b"x")
            assert end.recv(1) == b"x"
            times.append(time.monotonic() - begin)
    return statistics.median(times[100:])


def round_trip():
    own, child = behind_relay("cat")
    seconds = ping(own)
    assert child.wait() == 0
    return seconds


def serve():
    servers = {socket.create_server(("", port)): argv for port, argv in [(ECHO_PORT, ["cat"]), (SINK_PORT, ["sh", "-c", SINK])]}
    while True:
        for server in select.select(servers, [], [])[0]:
            with server.accept()[0] as end:
                subprocess.run(servers[server], stdin=end, stdout=end, check=False)


def round_trip_to(host):
    return ping(socket.create_connection((host, ECHO_PORT)))


def elapsed(*argv):
    begin = time.monotonic()
    subprocess.run(argv, cwd="/", stdin=NOTHING, check=True)
    return time.monotonic() - begin


def tied_downtime():
    """With a parent, a terminal, a pipe and a connection."""
    (_master, slave), (_own, theirs) = pty.openpty(), tcp_pair("127.0.0.1")
    child = subprocess.Popen(["sleep", "999"], cwd="/", stdin=slave, stdout=subprocess.PIPE, stderr=theirs)
    theirs.close()
    seconds = migrate(child.pid)
    child.terminate()
    child.wait()
    return seconds


def untied_downtime(*options):
    pid = subprocess.check_output("setsid sleep 999 </dev/null >/dev/null 2>&1 & echo $!", shell=True, cwd="/")
    subprocess.run(f"until grep -qx sleep /proc/{int(pid)}/comm; do :; done", shell=True, check=True)
    return migrate(int(pid), *options)


print(globals()[sys.argv[1]](*sys.argv[2:]))
