#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Asks the module, as an agent would, for what it has to refuse, and for the nearest thing that it has to do.

relations.py CHECK...    prints the name of each check that has passed
"""

import ctypes
import errno
import os
import select
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from itertools import product

# Commands, attributes and records, as kmod/pmig.yaml and kmod/wire have them.
HELLO, SURVEY, SESSION_NEW, SESSION_END, FREEZE, CAPTURE, SEND_PAGES = 1, 2, 3, 4, 5, 7, 8
COMMIT, KILL, HARVEST, VESSEL, HOLD, CONNECTION, SHARE = 11, 12, 14, 16, 18, 19, 21
SESSION, MIGRATION, ROLE, PID, DEADLINE, RECORDS, SOCKET, RANGES = 1, 2, 3, 4, 6, 9, 10, 11
STUB_START, STUB_END, KIND, PIDS, ADDRESSES = 16, 17, 18, 24, 25
APART, INET_SOCKET, TCP_CONNECTION, DATAGRAM = 118, 160, 161, 165
SOURCE, DESTINATION = 1, 2
NO_RESTART, NANOSLEEP, FUTEX, POLL, CPU_SLEEP = range(1, 6)
ESTABLISHED, CLOSE, LAST_ACK = 1, 7, 9

REQUEST, ACK, DUMP = 1, 4, 0x300
NLMSG_ERROR, NLMSG_DONE, NETLINK_GENERIC, GENL_ID_CTRL = 2, 3, 16, 16
TCP_REPAIR, SYS_POLL, PAGE = 19, 7, 4096

Attributes = dict[int, int | bytes]


class Module:
    """A netlink socket to the module."""

    def __init__(self) -> None:
        self.socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_GENERIC)
        self.family = GENL_ID_CTRL
        self.reply: dict[int, bytes] = {}
        self.expect(0, 3, {2: b"pmig\0"})
        self.family = int.from_bytes(self.reply[1], "little")

    def encode(self, command: int, attributes: Attributes) -> bytes:
        body = struct.pack("BBH", command, 1, 0)
        for number, value in attributes.items():
            data = struct.pack("I", value) if isinstance(value, int) else value
            body += struct.pack("HH", 4 + len(data), number) + data + bytes(-len(data) % 4)
        flags = REQUEST | (DUMP if command in (SURVEY, CAPTURE) else ACK)
        return struct.pack("IHHII", 16 + len(body), self.family, flags, 0, 0) + body

    def result(self) -> int:
        """Reads up to the end of one answer. Returns its errno."""
        while True:
            data = self.socket.recv(1 << 17)
            while data:
                length, kind = struct.unpack_from("IH", data)
                if kind in (NLMSG_ERROR, NLMSG_DONE):
                    return -struct.unpack_from("i", data, 16)[0]
                rest, data = data[20:length], data[length + -length % 4 :]
                while rest:
                    size, number = struct.unpack_from("HH", rest)
                    self.reply[number], rest = rest[4:size], rest[size + -size % 4 :]

    def ask(self, command: int, attributes: Attributes) -> int:
        self.socket.send(self.encode(command, attributes))
        return self.result()

    def expect(self, error: int, command: int, attributes: Attributes) -> None:
        found = self.ask(command, attributes)
        assert found == error, f"command {command}: {os.strerror(found)}, not {os.strerror(error)}"

    def session(self, role: int, migration: int = 1) -> Attributes:
        self.expect(0, SESSION_NEW, {ROLE: bytes([role]), MIGRATION: bytes([migration]) * 16})
        return {SESSION: self.reply[SESSION]}

    def frozen(self, pid: int) -> Attributes:
        session = self.session(SOURCE)
        self.expect(0, FREEZE, session | {PIDS: pid, DEADLINE: 10_000})
        return session

    def vessels(self, *pids: int) -> Attributes:
        session = self.session(DESTINATION)
        stub: Attributes = {STUB_START: struct.pack("Q", 1 << 20), STUB_END: struct.pack("Q", 2 << 20)}
        for pid in pids:
            self.expect(0, VESSEL, session | stub | {PID: pid})
        return session


def record(kind: int, payload: bytes) -> bytes:
    return struct.pack("<HBBI", kind, 1, 1, len(payload)) + payload


def inet_socket(family: int, protocol: int, state: int, listener: int = 0) -> bytes:
    return record(INET_SOCKET, struct.pack("<5I68x", 1, listener, family, protocol, state))


def apart(tid: int, descriptors: int = 0, directories: int = 0) -> bytes:
    return record(APART, struct.pack("<3I20x", tid, descriptors, directories))


def read(path: str) -> str:
    with open(path) as file:
        return file.read()


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline, "it does not happen"
        time.sleep(0.002)


def state_of(tid: int) -> str:
    return read(f"/proc/{tid}/stat").rsplit(") ", 1)[1][0]


@contextmanager
def child(body: Callable[[], object] = signal.pause) -> Iterator[int]:
    """A process that lives no longer than the block."""
    pid = os.fork()
    if not pid:
        try:
            body()
        finally:
            os._exit(1)
    try:
        yield pid
    finally:
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)


def with_two_threads() -> None:
    threading.Thread(target=signal.pause).start()
    signal.pause()


def second_thread(pid: int) -> int:
    wait_until(lambda: len(os.listdir(f"/proc/{pid}/task")) == 2)
    return next(tid for tid in map(int, os.listdir(f"/proc/{pid}/task")) if tid != pid)


def accept_queue(module: Module) -> None:
    session = module.session(DESTINATION)
    hosts = {socket.AF_INET: "127.0.0.1", socket.AF_INET6: "::1"}
    v4, v6 = hosts
    for own, listens, told, state, error in [
        (v4, v6, v4, ESTABLISHED, errno.EINVAL),
        (v4, v6, v6, ESTABLISHED, errno.EINVAL),
        (v6, v4, v6, ESTABLISHED, errno.EINVAL),
        (v4, v4, v4, LAST_ACK, errno.EINVAL),
        (v4, v4, v4, ESTABLISHED, 0),
        (v6, v6, v6, ESTABLISHED, 0),
    ]:
        with socket.create_server((hosts[listens], 0), family=listens) as listener, socket.socket(own) as connection:
            # Under repair it connects without a packet.
            connection.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR, 1)
            connection.connect((hosts[own], 9))
            records = inet_socket(told, socket.IPPROTO_TCP, state, listener.fileno())
            records += record(TCP_CONNECTION, struct.pack("<I76x", 1))
            module.expect(error, CONNECTION, session | {SOCKET: connection.fileno(), RECORDS: records})
            assert bool(select.select([listener], [], [], 0)[0]) == (error == 0)
            if error == 0:
                accepted, peer = listener.accept()
                accepted.close()
                assert peer[:2] == (hosts[own], 9), peer


def datagram_family(module: Module) -> None:
    session = module.session(DESTINATION)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as receiver:
        receiver.bind(("127.0.0.1", 0))
        for family, host, error in [(socket.AF_INET6, "::1", errno.EINVAL), (socket.AF_INET, "127.0.0.1", 0)]:
            address = socket.inet_pton(family, host)
            datagram = struct.pack("<6Iq16s16s", 1, family, receiver.getsockname()[1], 9, 0, 64, 0, address, address)
            records = inet_socket(family, socket.IPPROTO_UDP, CLOSE) + record(DATAGRAM, datagram + host.encode())
            module.expect(error, CONNECTION, session | {SOCKET: receiver.fileno(), RECORDS: records})
        assert receiver.recvfrom(64) == (b"127.0.0.1", ("127.0.0.1", 9))


def mptcp_stops_listening(module: Module) -> None:
    # The debug kernel is built without MPTCP.
    multipath = [socket.IPPROTO_MPTCP] if os.path.exists("/proc/sys/net/mptcp") else []
    for protocol, ending in product([socket.IPPROTO_TCP, *multipath], [[SESSION_END], [COMMIT, KILL]]):
        with socket.socket(socket.AF_INET, socket.SOCK_STREAM, protocol) as listener:
            listener.bind(("127.0.0.1", 0))
            listener.listen()
            with child() as pid:
                session = module.frozen(pid)
                module.expect(0, HOLD, session | {ADDRESSES: socket.inet_pton(socket.AF_INET6, "::ffff:127.0.0.77")})
                module.expect(0, CAPTURE, session | {PIDS: pid})
                listener.shutdown(socket.SHUT_RDWR)
                for command in ending:
                    module.expect(0, command, session)
            listener.listen()
            with socket.create_connection(listener.getsockname(), 10) as client, listener.accept()[0] as server:
                client.send(b"x")
                assert server.recv(1) == b"x"


def restart_kind(module: Module) -> None:
    with child(lambda: select.poll().poll(600_000)) as pid:
        wait_until(lambda: read(f"/proc/{pid}/syscall").startswith(f"{SYS_POLL} "))
        session = module.frozen(pid)
        for kind in [NO_RESTART, NANOSLEEP, FUTEX, CPU_SLEEP, POLL]:
            module.expect(0 if kind == POLL else errno.EINVAL, HARVEST, session | {PID: pid, KIND: kind})


def share_across_namespaces(module: Module) -> None:
    def elsewhere(flags: int) -> None:
        os.unshare(flags)
        os.chdir("/etc")
        signal.pause()

    for flags, error in [(os.CLONE_NEWNS, errno.EFAULT), (0, 0)]:
        with child(with_two_threads) as one, child(partial(elsewhere, flags)) as other:
            tid = second_thread(one)
            wait_until(lambda: os.readlink(f"/proc/{other}/cwd") == "/etc")
            session = module.vessels(one, other)
            module.expect(error, SHARE, session | {RECORDS: apart(tid, directories=other)})
            assert os.readlink(f"/proc/{tid}/cwd") == (os.getcwd() if error else "/etc")


def pages_in_scope(module: Module) -> None:
    memory = ctypes.create_string_buffer(b"x" * 2 * PAGE)
    start = ctypes.addressof(memory) + -ctypes.addressof(memory) % PAGE
    sender, receiver = socket.socketpair()
    with sender, receiver, child() as known, child() as stranger:
        pages: Attributes = {SOCKET: sender.fileno(), RANGES: struct.pack("QQ", start, start + PAGE)}
        module.expect(0, SESSION_END, module.frozen(known))
        other = Module()
        for session, pid in [
            (module.session(SOURCE), stranger),
            (module.session(SOURCE, migration=2), known),
            (other.session(SOURCE), known),
        ]:
            module.expect(errno.ESRCH, SEND_PAGES, session | pages | {PID: pid})
        assert not select.select([receiver], [], [], 0)[0]
        module.expect(0, SEND_PAGES, module.session(SOURCE) | pages | {PID: known})
        assert receiver.recv(2 * PAGE).endswith(b"x" * PAGE)


def ptrace_capability(module: Module) -> None:
    module.expect(0, SURVEY, {PIDS: os.getpid()})
    command = ["setpriv", "--bounding-set=-sys_ptrace", sys.executable, "-B", __file__, "without_ptrace"]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


def without_ptrace(module: Module) -> None:
    module.expect(0, HELLO, {})
    module.expect(errno.EPERM, SURVEY, {PIDS: os.getppid()})


def order_of_requests(module: Module) -> None:
    with child() as pid:
        session = module.session(SOURCE)
        freeze = module.encode(FREEZE, session | {PIDS: pid, DEADLINE: 10_000})
        module.socket.send(freeze + module.encode(SESSION_END, session) + freeze)
        assert [module.result() for _ in range(3)] == [0, 0, errno.ENOENT]


def freeze_without_lock(module: Module) -> None:
    with tempfile.TemporaryDirectory() as directory:
        fifo = f"{directory}/fifo"
        os.mkfifo(fifo)

        def wait_in_vfork() -> None:
            os.posix_spawn("/bin/true", ["true"], {}, file_actions=[(os.POSIX_SPAWN_OPEN, 0, fifo, os.O_RDONLY, 0)])
            signal.pause()

        with child(wait_in_vfork) as pid:
            wait_until(lambda: read(f"/proc/{pid}/task/{pid}/children"))
            request = module.encode(FREEZE, module.session(SOURCE) | {PIDS: pid, DEADLINE: 30_000})
            freezer = threading.Thread(target=module.socket.send, args=[request])
            freezer.start()
            try:
                wait_until(lambda: state_of(freezer.native_id or 0) == "D")
                # It registers a family, which waits for all requests that generic netlink is handling.
                # The debug kernel has no modules to load.
                if not os.uname().release.endswith("-pmig-debug"):
                    subprocess.run("modprobe nbd nbds_max=0 && rmmod nbd", shell=True, check=True)
            finally:
                os.close(os.open(fifo, os.O_WRONLY))
                freezer.join()
            assert module.result() == 0, "the freeze has timed out first"


def killed_during_share(_: Module) -> None:
    def agent(pid: int, tid: int, ready: int) -> None:
        own = Module()
        request = own.vessels(pid) | {RECORDS: apart(tid, descriptors=pid, directories=pid) * 200}
        while own.ask(SHARE, request) == 0:
            os.write(ready, b"x")

    for _round in range(3):
        ready, writer = os.pipe()
        with child(with_two_threads) as pid:
            tid = second_thread(pid)
            with child(partial(agent, pid, tid, writer)) as sender:
                os.close(writer)
                assert os.read(ready, 1) == b"x"
                wait_until(lambda: state_of(sender) == "D")
            # The vessel dies with the session.
            wait_until(lambda: state_of(pid) == "Z")
        os.close(ready)


for name in sys.argv[1:]:
    own = Module()
    with own.socket:
        globals()[name](own)
    print(name, flush=True)
