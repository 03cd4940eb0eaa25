# SPDX-License-Identifier: GPL-2.0
"""Sockets in unusual states. What can be seen without a change is compared in each turn; the rest is used up at the end.

parts=<comma-separated> chooses among names, pending, in_flight and closed.
"""

import contextlib
import errno
import fcntl
import os
import select
import shutil
import socket
import stat
import struct
import termios
import traceback
from collections.abc import Callable, Iterator
from socket import (
    AF_INET,
    AF_INET6,
    AF_UNIX,
    SOCK_DGRAM,
    SOCK_SEQPACKET,
    SOCK_STREAM,
    SOL_SOCKET,
)

from check import Check

check = Check("socket_states")
PREFIX = f"pmig-states-{check.pid}"
USER = 1234
EVENTS = select.POLLIN | select.POLLOUT | select.POLLRDHUP
SO_PEERNAME = 28
watched: list[tuple[str, Callable[[], object], object]] = []


def outcome(call: Callable[..., object], *arguments: object) -> object:
    """The result of a call, or the name of its error."""
    try:
        return call(*arguments)
    except OSError as error:
        return errno.errorcode[error.errno]


def events(sock: socket.socket, wanted: int = EVENTS, timeout: int = 0) -> int:
    poll = select.poll()
    poll.register(sock, wanted)
    return sum(got for _, got in poll.poll(timeout))


def wait_for(sock: socket.socket, wanted: int) -> None:
    check.true(events(sock, wanted, 30000) & wanted, f"no event {wanted} on {sock}")


def credentials(sock: socket.socket) -> tuple[int, ...]:
    return struct.unpack("3i", sock.getsockopt(SOL_SOCKET, socket.SO_PEERCRED, 12))


def watch(what: str, look: Callable[[], object]) -> None:
    watched.append((what, look, look()))


def watch_socket(what: str, sock: socket.socket) -> None:
    def look() -> object:
        unread = outcome(fcntl.ioctl, sock, termios.FIONREAD, bytes(4))
        peer = credentials(sock) if sock.family == AF_UNIX else outcome(sock.getsockopt, SOL_SOCKET, SO_PEERNAME, 16)
        return sock.getsockname(), outcome(sock.getpeername), events(sock), unread, peer

    watch(what, look)


def unix(kind: int = SOCK_STREAM, name: str | None = None, to: str | None = None) -> socket.socket:
    sock = socket.socket(AF_UNIX, kind)
    if name is not None:
        sock.bind(name)
    if to is not None:
        sock.connect(to)
    elif kind != SOCK_DGRAM:
        sock.listen(16)
    return sock


@contextlib.contextmanager
def as_user() -> Iterator[None]:
    """Makes credentials that differ from those of the restoring process."""
    os.setegid(USER)
    os.seteuid(USER)
    yield
    os.seteuid(0)
    os.setegid(0)


def names() -> Iterator[None]:
    """Files that are not at the name that their socket was bound to."""
    deep = f"/shared/{PREFIX}/{'d' * 120}"
    os.makedirs(deep)
    os.chdir("/tmp")
    os.mkdir(f"{PREFIX}-gone")
    long = f"/tmp/{PREFIX}-".ljust(107, "x")
    # The name, and where the file is in the end. The first two have the same name.
    listeners = {}
    for name, path in [
        (f"/tmp/.{PREFIX}.tmp", f"/tmp/.{PREFIX}"),
        (f"/tmp/.{PREFIX}.tmp", f"/tmp/.{PREFIX}-second"),
        (f"/tmp/{PREFIX}-gone/socket", f"/tmp/{PREFIX}-moved"),
        (f"{PREFIX}-relative", f"/tmp/{PREFIX}-relative"),
        (f"../../tmp/./{PREFIX}-dots", f"/tmp/{PREFIX}-dots"),
        (f"/proc/self/cwd/{PREFIX}-symlink", f"/tmp/{PREFIX}-symlink"),
        (long, long),
    ]:
        listeners[path] = unix(name=name)
        os.rename(name, path)
    os.rmdir(f"{PREFIX}-gone")
    linked = f"/tmp/{PREFIX}-linked"
    listeners[linked] = unix(name=linked + ".tmp")
    os.link(linked + ".tmp", linked)
    os.unlink(linked + ".tmp")
    connections = []
    for path, listener in listeners.items():
        os.chown(path, USER, USER)
        os.chmod(path, 0o640)
        client = unix(to=path)
        server = listener.accept()[0]
        client.send(path.encode())
        connections.append((path, client, server))
        for sock in (listener, client, server):
            watch_socket(path, sock)
        watch(path, lambda path=path: (os.lstat(path).st_mode, os.lstat(path).st_uid))
    removed = unix(name=f"{PREFIX}-removed")
    os.unlink(f"{PREFIX}-removed")
    watch_socket("removed", removed)
    os.chdir(deep)
    box, sender, far = unix(SOCK_DGRAM, "box"), unix(SOCK_DGRAM, "sender"), unix(name="far")
    sender.sendto(b"datagram", "box")
    near = unix(to="far")
    accepted = far.accept()[0]
    for sock in (box, sender, far, near, accepted):
        watch_socket("in a deep directory", sock)
    os.chdir("/")
    yield
    for path, client, server in connections:
        check.equal(path, server.recv(200), path.encode())
        client.close()
        with unix(to=path) as new:
            new.send(b"new")
            check.equal(path, listeners[path].accept()[0].recv(9), b"new")
        check.true(stat.S_ISSOCK(os.lstat(path).st_mode), path)
        os.unlink(path)
    check.equal("what is left", [name for name in os.listdir("/tmp") if PREFIX in name or name.startswith(".pmig-")], [])
    os.chdir(deep)
    check.equal("what is in the deep directory", sorted(os.listdir()), ["box", "far", "sender"])
    check.equal("datagram", box.recvfrom(99), (b"datagram", "sender"))
    box.sendto(b"reply", "sender")
    check.equal("reply", sender.recvfrom(99), (b"reply", "box"))
    os.chdir("/")
    shutil.rmtree(f"/shared/{PREFIX}")


def pending() -> Iterator[None]:
    """Connections that are not accepted yet."""
    name, path = f"\0{PREFIX}", f"/tmp/pending-{check.pid}"
    listener, packets = unix(name=name), unix(SOCK_SEQPACKET, path)
    early = unix(to=name)
    accepted = listener.accept()[0]
    with as_user():
        silent, named, half, gone = unix(to=name), unix(name=name + "-client", to=name), unix(to=name), unix(to=name)
    named.send(b"named")
    half.send(b"half")
    half.shutdown(socket.SHUT_WR)
    counter = os.eventfd(7)
    socket.send_fds(gone, [b"gone"], [counter])
    os.close(counter)
    gone.close()
    packets.setsockopt(SOL_SOCKET, socket.SO_PASSCRED, 1)
    with unix(SOCK_SEQPACKET, to=path):
        sender = unix(SOCK_SEQPACKET, to=path)
        packets.setsockopt(SOL_SOCKET, socket.SO_PASSCRED, 0)
        # Linux 6.12 copies the option at accept, and later kernels at connect.
        with packets.accept()[0] as control:
            inherits = control.getsockopt(SOL_SOCKET, socket.SO_PASSCRED)
    sender.send(b"one")
    sender.send(b"two")
    reset, other = socket.socketpair()
    other.send(b"last")
    reset.send(b"unread")
    other.close()
    for index, sock in enumerate([listener, packets, early, accepted, silent, named, half, sender, reset]):
        watch_socket(f"pending {index}", sock)
    yield
    listener.setblocking(False)
    servers = [listener.accept() for _ in range(4)]
    check.equal("a fifth connection", outcome(listener.accept), "EAGAIN")
    check.equal("names of clients", [peer for _, peer in servers], ["", (name + "-client").encode(), "", ""])
    servers = [server for server, _ in servers]
    for server in servers:
        check.equal("SO_PEERCRED", credentials(server), (check.pid, USER, USER))
        check.equal("name of a connection", server.getsockname(), name.encode())
    check.equal("silent", outcome(servers[0].recv, 9, socket.MSG_DONTWAIT), "EAGAIN")
    servers[0].send(b"hello")
    check.equal("silent", silent.recv(9), b"hello")
    check.equal("named", servers[1].recv(9), b"named")
    check.equal("half", [servers[2].recv(9), servers[2].recv(9), servers[2].send(b"x")], [b"half", b"", 1])
    data, fds, _, _ = socket.recv_fds(servers[3], 9, 1)
    check.equal("gone", [data, os.eventfd_read(fds[0]), servers[3].recv(9)], [b"gone", 7, b""])
    check.equal("gone", outcome(servers[3].send, b"x"), "EPIPE")
    sent_by = [(SOL_SOCKET, socket.SCM_CREDENTIALS, struct.pack("3i", check.pid, 0, 0))] if inherits else []
    server = packets.accept()[0]
    check.equal("packets", [server.recvmsg(9, 99)[:2] for _ in range(2)], [(b"one", sent_by), (b"two", sent_by)])
    check.equal("reset", [outcome(reset.recv, 9) for _ in range(3)], [b"last", "ECONNRESET", b""])
    os.unlink(path)


def in_flight() -> Iterator[None]:
    """Open files that only a queued message holds."""
    sender, receiver = socket.socketpair(AF_UNIX, SOCK_SEQPACKET)
    path = f"/shared/in-flight-{check.pid}"
    written = os.open(path, os.O_RDWR | os.O_CREAT | os.O_TRUNC)
    deleted = os.open("/tmp", os.O_RDWR | os.O_TMPFILE)
    memory = os.memfd_create("in flight", os.MFD_ALLOW_SEALING)
    for fd in (written, deleted, memory):
        os.write(fd, b"content")
    fcntl.fcntl(memory, fcntl.F_ADD_SEALS, fcntl.F_SEAL_SHRINK)
    reader, kept_writer = os.pipe()
    kept_reader, writer = os.pipe()
    os.write(kept_writer, b"piped")
    timer = os.timerfd_create(1)
    os.timerfd_settime(timer, initial=9000, interval=77)
    with as_user():
        carrier, other = socket.socketpair()
    inner = os.eventfd(5, os.EFD_NONBLOCK)
    socket.send_fds(other, [b"inner"], [inner])
    os.close(inner)
    other.close()
    server = socket.create_server(("127.0.0.1", 0))
    client = socket.create_connection(server.getsockname())
    connection = server.accept()[0]
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 4711)
    client.send(b"request")
    wait_for(connection, select.POLLIN)
    poller = select.epoll()
    poller.register(reader, select.EPOLLIN)
    messages = [[written, deleted, memory], [reader, writer, timer], [carrier.detach(), connection.detach()]]
    for fds in messages:
        socket.send_fds(sender, [b"files"], fds)
        for fd in fds:
            os.close(fd)
    watch_socket("receiver", receiver)
    watch("a pipe whose writer is in flight", lambda: select.select([kept_reader], [], [], 0))
    watch("an epoll set whose target is in flight", lambda: poller.poll(0))
    yield
    files, (reader, writer, timer), sockets = (socket.recv_fds(receiver, 9, 3)[1] for _ in messages)
    for fd in files:
        os.write(fd, b"!")
        check.equal("a file in flight", os.pread(fd, 99, 0), b"content!")
    check.equal("seals", fcntl.fcntl(files[2], fcntl.F_GET_SEALS), fcntl.F_SEAL_SHRINK)
    check.equal("size", os.stat(path).st_size, 8)
    os.unlink(path)
    os.close(kept_writer)
    check.equal("reader", [os.read(reader, 9), os.read(reader, 9)], [b"piped", b""])
    os.write(writer, b"back")
    os.close(writer)
    check.equal("writer", [os.read(kept_reader, 9), os.read(kept_reader, 9)], [b"back", b""])
    left, interval = os.timerfd_gettime(timer)
    check.true(8000 < left < 9000 and interval == 77, f"timer: {left}, {interval}")
    carrier, connection = (socket.socket(fileno=fd) for fd in sockets)
    check.equal("SO_PEERCRED in flight", credentials(carrier), (check.pid, USER, USER))
    data, fds, _, _ = socket.recv_fds(carrier, 9, 1)
    check.equal("nested", [data, os.eventfd_read(fds[0]), outcome(os.eventfd_read, fds[0])], [b"inner", 5, "EAGAIN"])
    check.equal("an option in flight", connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE), 4711)
    connection.send(b"reply")
    check.equal("connection", [connection.recv(9), client.recv(9)], [b"request", b"reply"])


def abort(sock: socket.socket) -> None:
    sock.setsockopt(SOL_SOCKET, socket.SO_LINGER, struct.pack("2i", 1, 0))
    sock.close()


def closed_sockets(family: int, host: str, nowhere: tuple[str, int]) -> dict[str, socket.socket]:
    """One socket in each state. Nothing listens at `nowhere`."""
    found = {}
    with socket.create_server((host, 0), family=family) as listener:
        listener.setsockopt(SOL_SOCKET, socket.SO_RCVBUF, 1 << 20)
        for name in ("reset", "reported", "ended", "ended, then reset"):
            peer = socket.create_connection(listener.getsockname()[:2])
            own = found[name] = listener.accept()[0]
            data = bytes(range(256)) * (160 if name == "ended" else 1)
            peer.sendall(data)
            own.recv(1)
            if name.startswith("ended"):
                peer.shutdown(socket.SHUT_WR)
                wait_for(own, select.POLLRDHUP)
            if name == "ended":
                own.shutdown(socket.SHUT_WR)
                peer.recv(1)
                peer.close()
                while own.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1) != b"\7":
                    os.sched_yield()
            else:
                abort(peer)
                wait_for(own, select.POLLERR)
        found["reported"].getsockopt(SOL_SOCKET, socket.SO_ERROR)
    for name in ("refused", "refused, bound", "refused, blocking"):
        own = found[name] = socket.socket(family)
        own.setblocking(name.endswith("blocking"))
        if name.endswith("bound"):
            own.bind((host, 0))
        own.connect_ex(nowhere)
        wait_for(own, select.POLLHUP)
    for how in (socket.SHUT_RD, socket.SHUT_WR, socket.SHUT_RDWR):
        own = found[f"UDP shutdown {how}"] = socket.socket(family, SOCK_DGRAM)
        own.bind((host, 0))
        own.connect(own.getsockname())
        own.send(b"datagram")
        wait_for(own, select.POLLIN)
        own.shutdown(how)
    own = found["UDP refused"] = socket.socket(family, SOCK_DGRAM)
    own.bind((host, 0))
    with socket.socket(family, SOCK_DGRAM) as gone:
        gone.bind((host, 0))
        address = gone.getsockname()
    own.connect(address)
    own.send(b"x")
    wait_for(own, select.POLLERR)
    own.connect(own.getsockname())
    return found


def use_up(sock: socket.socket, nowhere: tuple[str, int]) -> list[object]:
    """What a program gets from it, up to connecting it again."""
    seen = [outcome(sock.recv, 1 << 16, socket.MSG_DONTWAIT) for _ in range(3)]
    seen += [sock.getsockopt(SOL_SOCKET, socket.SO_ERROR), events(sock), outcome(sock.send, b"x")]
    sock.setblocking(True)
    return [*seen, sock.connect_ex(nowhere), sock.connect_ex(nowhere)]


def closed() -> Iterator[None]:
    """IP sockets that are reset, closed or shut down. Each must behave like a twin that was used up before the migration."""
    kept = []
    for family, host in ((AF_INET, "127.0.0.1"), (AF_INET6, "::1")):
        # Bound, so the port is the workload's own, but not listening.
        deaf = socket.socket(family)
        deaf.bind((host, 0))
        nowhere = deaf.getsockname()[:2]
        expected = {}
        for name, twin in closed_sockets(family, host, nowhere).items():
            with twin:
                expected[name] = use_up(twin, nowhere)
        check.equal("reset", expected["reset"][:3], [bytes(range(1, 256)), "ECONNRESET", b""])
        for name, sock in closed_sockets(family, host, nowhere).items():
            watch_socket(f"{name} on {host}", sock)
            kept.append((f"{name} on {host}", sock, deaf, expected[name]))
    yield
    for name, sock, deaf, expected in kept:
        check.equal(name, use_up(sock, deaf.getsockname()[:2]), expected)


def main() -> None:
    known = {part.__name__: part for part in (names, pending, in_flight, closed)}
    parts = [known[name]() for name in check.option("parts", ",".join(known)).split(",")]
    for part in parts:
        next(part)
    check.ready()
    turns = 0
    while True:
        is_last = check.turn()
        for what, look, expected in watched:
            check.equal(what, outcome(look), expected)
        turns += 1
        if is_last:
            break
    for part in parts:
        next(part, None)
    check.done(turns)


try:
    main()
except (OSError, ValueError, IndexError):
    check.fail(traceback.format_exc())
