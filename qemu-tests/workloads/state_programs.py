#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""The programs of stock_state.py. Each counts its rounds in a file, and exits at the first fault."""

import itertools
import os
import socket
import sqlite3
import sys
import threading
import time
from pathlib import Path


def publish(directory: Path, count: int) -> None:
    with open(directory / "count", "a") as file:
        print(count, file=file)
    time.sleep(0.2)


def own_client(directory: Path) -> None:
    """As Prometheus scrapes itself."""
    listener = socket.create_server(("::", 9090), family=socket.AF_INET6, dualstack_ipv6=True)
    clients = [socket.create_connection((host, 9090)) for host in ("127.0.0.1", "::1", "node1")]
    pairs = [(client, listener.accept()[0]) for client in clients]
    for count in itertools.count():
        for client, server in pairs:
            client.sendall(b"%8d" % count)
            assert int(server.recv(8, socket.MSG_WAITALL)) == count
        publish(directory, count)


def database(directory: Path) -> None:
    """A later connection must see the lock of the first."""
    first = sqlite3.connect(directory / "db", isolation_level=None)
    first.execute("create table t(n)")
    for count in itertools.count():
        first.execute("begin immediate")
        first.execute("insert into t values(?)", [count])
        second = sqlite3.connect(directory / "db", isolation_level=None, timeout=0)
        try:
            second.execute("begin immediate")
            sys.exit("two writers")
        except sqlite3.OperationalError as error:
            assert "locked" in str(error), error
        second.close()
        first.execute("commit")
        assert first.execute("select count(*) from t").fetchone() == (count + 1,)
        publish(directory, count)


def echo_peer(directory: Path) -> None:
    """Accepts a connection from a container on node1, opens one to it, and checks what both echo."""
    connections = [socket.create_server(("", 7001)).accept()[0], socket.create_connection(("node1", 7002))]
    for count in itertools.count():
        for connection in connections:
            data = os.urandom(200_000)
            sender = threading.Thread(target=connection.sendall, args=[data])
            sender.start()
            assert connection.recv(len(data), socket.MSG_WAITALL) == data
            sender.join()
        publish(directory, count)


if __name__ == "__main__":
    {"own_client": own_client, "database": database, "echo_peer": echo_peer}[sys.argv[1]](Path(os.environ["STATE_DIRECTORY"]))
