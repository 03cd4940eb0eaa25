#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Echoes on the sockets that it inherits, and on the connections that its listeners accept."""

import socket
import sys
import threading


def describe(end):
    return f"{end.family!r} {end.type!r} {end.getsockname()} {end.getpeername()}"


def echo(end):
    with end:
        while (data := end.recv(1 << 17)) and data != b"close":
            if data == b"reset":
                end.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1\0\0\0\0\0\0\0")
                return
            end.sendall(describe(end).encode() if data == b"describe" else data)
        if not data:
            end.sendall(b"after your end")


def listen(end):
    while True:
        threading.Thread(target=echo, args=(end.accept()[0],), daemon=True).start()


def main():
    for number in sys.argv[1:]:
        end = socket.socket(fileno=int(number))
        listens = end.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN)
        threading.Thread(target=listen if listens else echo, args=(end,), daemon=True).start()
    while data := sys.stdin.buffer.read1(1 << 17):
        sys.stdout.buffer.write(data)
        sys.stdout.buffer.flush()


main()
