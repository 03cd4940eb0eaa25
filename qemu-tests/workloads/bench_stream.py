#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""One raw TCP stream: `discard`, `send HOST MIB`, which prints the seconds, or `receive COMMAND`, which gets it as input."""

import os
import socket
import sys
import time

PORT = 28
MIB = 1 << 20


def accept() -> socket.socket:
    with socket.create_server(("", PORT)) as listener:
        print("listening", flush=True)
        return listener.accept()[0]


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


globals()[sys.argv[1]](*sys.argv[2:])
