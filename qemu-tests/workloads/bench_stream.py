#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""One raw TCP stream: `discard`, `send HOST MIB`, which prints the seconds, `receive COMMAND`, which gets it as input, or `clock`
and `offset HOST`, which prints by how many seconds that clock is ahead."""

import os
import socket
import struct
import sys
import time

PORT = 28
MIB = 1 << 20


def accept() -> socket.socket:
    with socket.create_server(("", PORT)) as listener:
        listener.settimeout(120)
        while True:
            connection, (peer, _) = listener.accept()
            # Root acts on what arrives, so a real host takes only its peer.
            if os.environ.get("PMIG_PEER", peer) == peer:
                return connection
            connection.close()


def discard() -> None:
    buffer = bytearray(MIB)
    with accept() as connection:
        while connection.recv_into(buffer, MIB, socket.MSG_WAITALL):
            pass


def receive(command: str) -> None:
    with accept() as connection:
        os.dup2(connection.fileno(), 0)
    os.execlp("bash", "bash", "-c", command)


def send(host: str, size: str) -> None:
    buffer = os.urandom(MIB)
    with socket.create_connection((host, PORT)) as connection:
        begin = time.monotonic()
        for _ in range(int(size)):
            connection.sendall(buffer)
        connection.shutdown(socket.SHUT_WR)
        connection.recv(1)
        print(time.monotonic() - begin)


def clock() -> None:
    with accept() as connection:
        while connection.recv(1):
            connection.sendall(struct.pack("!d", time.time()))


def offset(host: str) -> None:
    samples = []
    with socket.create_connection((host, PORT)) as connection:
        for _ in range(50):
            before = time.time()
            connection.sendall(b"?")
            (there,) = struct.unpack("!d", connection.recv(8, socket.MSG_WAITALL))
            after = time.time()
            samples.append((after - before, there - (before + after) / 2))
    print(min(samples)[1])


globals()[sys.argv[1]](*sys.argv[2:])
