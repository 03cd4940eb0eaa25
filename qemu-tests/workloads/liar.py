#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Sits between two agents that do not encrypt: passes what comes to port 7790 on to node2, and says of all processes that they have no
memory."""

import contextlib
import re
import socket
import struct
import threading

HEADER = struct.Struct("<4sHHII")
# By kind of message (Offer, Capture), how many numbers come before `memory_bytes`.
BEFORE = {7: 2, 12: 1}
NUMBER = rb"(?:[\x80-\xff]*[\x00-\x7f])"


def crc32c(data):
    value = 0xFFFFFFFF
    for byte in data:
        value ^= byte
        for _ in range(8):
            value = value >> 1 ^ 0x82F63B78 * (value & 1)
    return value ^ 0xFFFFFFFF


def carry(source, destination):
    with contextlib.suppress(OSError), source.makefile("rb") as stream:
        while (header := stream.read(HEADER.size)).startswith(b"pmig"):
            magic, version, kind, length, checksum = HEADER.unpack(header)
            body = stream.read(length)
            if kind in BEFORE:
                body = re.sub(b"^(%s{%d})%s" % (NUMBER, BEFORE[kind], NUMBER), lambda found: found[1] + b"\0", body)
                checksum = crc32c(body)
            destination.sendall(HEADER.pack(magic, version, kind, len(body), checksum) + body)
        destination.sendall(header)
        while pages := stream.read1(1 << 16):
            destination.sendall(pages)
    with contextlib.suppress(OSError):
        destination.shutdown(socket.SHUT_WR)


listener = socket.create_server(("127.0.0.1", 7790))
print("ready", flush=True)
while True:
    near, far = listener.accept()[0], socket.create_connection(("node2", 7788))
    for way in (near, far), (far, near):
        threading.Thread(target=carry, args=way).start()
