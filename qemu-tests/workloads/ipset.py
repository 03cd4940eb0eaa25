#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Makes its argument the only member of the ipset `friends`, or destroys that without one. The guests lack ipset(8)."""

import socket
import struct
import sys

NETLINK_NETFILTER, NFNL_SUBSYS_IPSET, NLM_F_REQUEST_ACK = 12, 6, 5
CREATE, DESTROY, FLUSH, ADD = 2, 3, 4, 9
PROTOCOL, SETNAME, TYPENAME, REVISION, FAMILY, DATA, IP, IPV4 = 1, 2, 3, 4, 5, 7, 1, 1
NESTED, BIG_ENDIAN = 0x8000, 0x4000


def attribute(kind: int, value: bytes) -> bytes:
    return struct.pack("HH", 4 + len(value), kind) + value + bytes(-len(value) % 4)


def request(command: int, *attributes: bytes) -> None:
    body = b"".join((b"\2\0\0\0", attribute(PROTOCOL, b"\6"), attribute(SETNAME, b"friends\0"), *attributes))
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_NETFILTER) as kernel:
        kernel.send(struct.pack("IHHII", 16 + len(body), NFNL_SUBSYS_IPSET << 8 | command, NLM_F_REQUEST_ACK, 0, 0) + body)
        (error,) = struct.unpack_from("i", kernel.recv(4096), 16)
    assert error == 0, (command, error)


if sys.argv[1:]:
    request(CREATE, attribute(TYPENAME, b"hash:ip\0"), attribute(REVISION, b"\0"), attribute(FAMILY, b"\2"), attribute(NESTED | DATA, b""))
    request(FLUSH)
    request(ADD, attribute(NESTED | DATA, attribute(NESTED | IP, attribute(BIG_ENDIAN | IPV4, socket.inet_aton(sys.argv[1])))))
else:
    request(DESTROY)
