#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Has a socket that cannot be moved, again and again for a moment, as PAM has one for the audit log."""

import os
import socket
import sys
import time

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from check import Check

NETLINK_AUDIT = 9

check = Check("fleeting_socket")
check.ready()
turns = 0
while not check.turn():
    turns += 1
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_AUDIT):
        time.sleep(0.01)
check.done(turns)
