#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Sits between two agents: passes what comes to port 7790 on to node2. For each number on its input it flips that bit of the contents of
TLS records that go there from then on. For `replay` it sends again what the very first connection has carried."""

import contextlib
import socket
import sys
import threading

AGENT = ("node2", 7788)
lock = threading.Lock()
bit = -1
recordings = []


def carry(source, destination, recording=None):
    global bit
    with contextlib.suppress(OSError), source.makefile("rb") as records:
        while header := records.read(5):
            content = bytearray(records.read(int.from_bytes(header[3:], "big")))
            if recording is not None:
                with lock:
                    if 0 <= bit < 8 * len(content):
                        content[bit // 8] ^= 1 << bit % 8
                    bit -= 8 * len(content)
                if recording is recordings[0]:
                    recording += header + content
            destination.sendall(header + content)
    with contextlib.suppress(OSError):
        destination.shutdown(socket.SHUT_WR)


def serve(listener, ends):
    while True:
        near, far = listener.accept()[0], socket.create_connection(AGENT)
        ends += near, far
        recordings.append(bytearray())
        for way in (near, far, recordings[-1]), (far, near):
            way[0].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            threading.Thread(target=carry, args=way, name="carrier").start()


ends = []
threading.Thread(target=serve, args=(socket.create_server(("127.0.0.1", 7790)), ends)).start()
print("ready", flush=True)
for order in map(str.strip, sys.stdin):
    # What is left of the last migration must not get the next bit.
    while ends:
        with contextlib.suppress(OSError):
            ends.pop().shutdown(socket.SHUT_RDWR)
    for thread in threading.enumerate():
        if thread.name == "carrier":
            thread.join()
    if order == "replay":
        with contextlib.suppress(ConnectionError), socket.create_connection(AGENT) as again:
            again.sendall(recordings[0])
            again.makefile("rb").read()
    else:
        bit = int(order)
    print(f"<{order}>", flush=True)
