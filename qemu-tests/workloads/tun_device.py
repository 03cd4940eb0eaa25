#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""A network device whose packets this program reads and writes, as VPNs have one: it answers datagrams behind it.

own=1: it is in a network that the program has for itself
kept=1: it was there before, and stays when the program ends
"""

import fcntl
import os
import select
import socket
import struct
import subprocess
import sys
from pathlib import Path

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from check import Check

TUNSETIFF = 0x400454CA
TUNGETIFF = 0x800454D2
IFF_TUN = 0x1
IFF_NO_PI = 0x1000
DEVICE = "pmig-tun"
PEER = "198.51.100.2"
BEHIND = "203.0.113.9"

check = Check("tun_device")
SETTINGS = [f"/proc/sys/net/ipv{version}/conf/{DEVICE}/{name}" for version, name in [(4, "rp_filter"), (6, "hop_limit")]]


def ip(*words):
    return subprocess.run(["ip", *words], check=True, capture_output=True, text=True).stdout


def look():
    """All that was set for the device, without what counts."""
    device = ip("-o", "link", "show", "dev", DEVICE).split(":", 2)[2]
    # The kernel only knows that a device is ready if it was not for a while.
    device = device.replace("state UP", "state UNKNOWN")
    passing = {"nodad", "stable-privacy", "tentative"}
    routes = ip("route", "show", "dev", DEVICE) + ip("-6", "route", "show", "dev", DEVICE)
    lines = ip("-o", "address", "show", "dev", DEVICE).splitlines()
    addresses = [[word for word in line.split()[1:] if word not in passing] for line in lines]
    settings = [Path(file).read_text() for file in SETTINGS]
    return device, sorted(routes.splitlines()), sorted(addresses), settings


def total(header):
    """The checksum of a header of IP."""
    words = sum(struct.unpack(f"!{len(header) // 2}H", header))
    while words >> 16:
        words = (words & 0xFFFF) + (words >> 16)
    return ~words & 0xFFFF


def answer(packet):
    """The same datagram on its way back."""
    length = (packet[0] & 15) * 4
    header = bytearray(packet[:length])
    header[12:16], header[16:20] = packet[16:20], packet[12:16]
    header[10:12] = b"\0\0"
    header[10:12] = struct.pack("!H", total(bytes(header)))
    source, destination, size, _ = struct.unpack("!4H", packet[length : length + 8])
    return bytes(header) + struct.pack("!4H", destination, source, size, 0) + packet[length + 8 :]


if check.number("own", 0):
    os.unshare(os.CLONE_NEWNET)
    ip("link", "set", "lo", "up")
    if check.number("kept", 0):
        ip("tuntap", "add", DEVICE, "mode", "tun")
tun = os.open("/dev/net/tun", os.O_RDWR)
unused = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
fcntl.ioctl(tun, TUNSETIFF, struct.pack("16sH22x", DEVICE.encode(), IFF_TUN | IFF_NO_PI))
if check.number("own", 0) or not check.number("kept", 0):
    ip("address", "add", "198.51.100.1/30", "dev", DEVICE)
    ip("address", "add", "2001:db8:7::1/64", "dev", DEVICE)
    ip("link", "set", DEVICE, "mtu", "1400", "txqueuelen", "77", "up")
    ip("route", "add", "203.0.113.0/24", "via", PEER, "src", "198.51.100.1")
    for file, value in zip(SETTINGS, ["2", "77"]):
        with open(file, "w") as setting:
            setting.write(value)
client = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
before = look()
check.ready()
turns = 0
while not check.turn():
    question = f"{check.pid} asks {turns}".encode()
    client.sendto(question, (BEHIND, 7))
    while True:
        # What waits in the device when the program moves is lost.
        if not select.select([tun], [], [], 0.2)[0]:
            client.sendto(question, (BEHIND, 7))
            continue
        packet = os.read(tun, 2000)
        # The kernel sends packets of its own.
        if packet[0] >> 4 == 4 and packet.endswith(question):
            break
    os.write(tun, answer(packet))
    got, source = client.recvfrom(2000)
    check.equal("an answer", (got, source), (question, (BEHIND, 7)))
    turns += 1
check.equal("the device", look(), before)
name = fcntl.ioctl(tun, TUNGETIFF, bytes(40))[:16].rstrip(b"\0")
check.equal("the name of the device", name, DEVICE.encode())
try:
    fcntl.ioctl(unused, TUNGETIFF, bytes(40))
    check.fail("a descriptor without a device has one")
except OSError:
    pass
os.close(tun)
check.equal("the device stays", os.path.exists(SETTINGS[0]), bool(check.number("kept", 0)))
check.done(turns)
