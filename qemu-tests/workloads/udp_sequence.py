#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Takes numbers that come in datagrams, address=<address>: at the end each has come once, in whatever order."""

import os
import socket
import sys

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from check import Check

check = Check("udp_sequence")
receiver = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
receiver.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 20)
receiver.bind((check.option("address", "127.0.0.1"), 7011))
numbers = []


def receive(patience):
    receiver.settimeout(patience)
    try:
        numbers.append(int(receiver.recv(64)))
    except TimeoutError:
        return False
    return True


check.ready()
while not check.finished():
    receive(0.1)
# What is still on its way.
while receive(2):
    pass
missing = sorted(set(range(max(numbers) + 1)) - set(numbers))
check.equal("missing", missing, [])
check.equal("count", len(numbers), max(numbers) + 1)
check.done(len(numbers))
