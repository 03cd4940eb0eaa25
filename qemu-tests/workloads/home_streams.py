#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""The peers at the other ends of a migrated process's pipes and sockets."""

import lzma
import os
import random
import re
import signal
import socket
import subprocess
import tempfile
import threading
import time
import zlib
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

from home_harness import (
    HERE,
    PATIENCE,
    TOOL,
    Evaluator,
    Moved,
    ask,
    main,
    relays,
    run,
    state,
    tcp_pair,
    until,
    wait_for,
)

PIPE = subprocess.PIPE
QUIET = {"cwd": "/", "stderr": subprocess.DEVNULL}


def pipelines():
    with tempfile.NamedTemporaryFile() as log:
        # The reader is slower, so the pipes are full at each move.
        script = f'sh -c \'echo $$; exec seq 400000\' | tee {log.name}; echo "${{PIPESTATUS[*]}}"'
        pipeline = subprocess.Popen(["bash", "-c", script], stdin=subprocess.DEVNULL, stdout=PIPE, **QUIET)
        first = pipeline.stdout.readline()
        moved = Moved(int(first))
        until(0, f"grep -qx seq /proc/{moved.pid}/comm")
        moved.move(1, "parent", "pipe")
        output = pipeline.stdout.read(500_000)
        moved.come_home()
        output += pipeline.stdout.read()
        lines = "".join(f"{number}\n" for number in range(1, 400_001)).encode()
        assert output == lines + b"0 0\n" and Path(log.name).read_bytes() == first + lines
        pipeline.wait()

    data = random.Random(1).randbytes(1000) * 300
    xz = subprocess.Popen(["xz"], stdin=PIPE, stdout=PIPE, **QUIET)
    xz.stdin.write(data)
    Moved(xz.pid).move(1, "parent", "pipe")
    assert lzma.decompress(xz.communicate(data)[0]) == data * 2 and xz.returncode == 0

    yes = subprocess.Popen(["yes"], stdin=subprocess.DEVNULL, stdout=PIPE, **QUIET)
    assert yes.stdout.readline() == b"y\n"
    Moved(yes.pid).move(1, "parent", "pipe")
    assert yes.stdout.read(200_000) == b"y\n" * 100_000
    yes.stdout.close()
    assert yes.wait() == -signal.SIGPIPE


def direct():
    child = subprocess.Popen(["cat"], stdin=PIPE, stdout=PIPE, **QUIET)
    moved, dice = Moved(child.pid).move(1, "parent", "pipe"), random.Random(1)

    def echo():
        data = dice.randbytes(dice.randrange(1, 30_000))
        child.stdin.write(data)
        child.stdin.flush()
        assert child.stdout.read(len(data)) == data

    def await_direct_link(old=None):
        """Returns the remote port of the deputy's TCP connection, once data has come over it."""

        def find():
            for _ in range(20):
                echo()
            found = re.search(rf":(\d+) +users:.*pid={child.pid},.*\n.*bytes_received:\d{{6}}", subprocess.check_output(["ss", "-Htnpi"], text=True))
            return found and found[1] != old and found[1]

        return wait_for(find, "a direct link")

    port = await_direct_link()
    agent = int(run(0, "pgrep --oldest --full '^/pmig/pmigctl agent'"))
    os.kill(agent, signal.SIGSTOP)
    for _ in range(20):
        echo()
    os.kill(agent, signal.SIGCONT)
    run(0, f"ss --kill dport = {port}")
    port = await_direct_link(port)
    for host in (0, 1):
        ask("stop", host)
        ask("start", host)
        port = await_direct_link(port)
    child.stdin.write(b"in transit")
    child.stdin.flush()
    moved.come_home()
    assert child.communicate(b".")[0] == b"in transit." and child.returncode == 0


def udp_pair(host):
    pair = [socket.socket(type=socket.SOCK_DGRAM) for _ in range(2)]
    for end in pair:
        end.bind((host, 0))
    for end, other in (pair, pair[::-1]):
        end.connect(other.getsockname())
    return pair


def daemon_pair():
    with tempfile.TemporaryDirectory() as place, socket.socket(socket.AF_UNIX) as server:
        server.bind(f"{place}/daemon")
        server.listen()
        client = socket.socket(socket.AF_UNIX)
        client.connect(f"{place}/daemon")
        return server.accept()[0], client


def start_echo(theirs):
    numbers = [end.fileno() for end in theirs]
    argv = [f"{HERE}/home_echo.py", *map(str, numbers)]
    child = subprocess.Popen(argv, stdin=PIPE, stdout=PIPE, pass_fds=numbers, bufsize=0, **QUIET)
    for end in theirs:
        end.close()
    child.stdin.write(b"?")
    assert child.stdout.read(1) == b"?"
    return child


def exchange(end, data):
    end.settimeout(PATIENCE)
    end.sendall(data)
    return end.recv(1 << 17)


def own_address():
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        probe.connect(("node2", 9))
        return probe.getsockname()[0]


def sockets():
    address = own_address()
    streams = [tcp_pair(address), tcp_pair("127.0.0.1"), tcp_pair("::1"), daemon_pair()]
    messages = [udp_pair(address), udp_pair("127.0.0.1")]
    messages += [socket.socketpair(type=kind) for kind in (socket.SOCK_DGRAM, socket.SOCK_SEQPACKET)]
    listener = socket.create_server((address, 0))
    served = listener.getsockname()
    child = start_echo([theirs for _, theirs in streams + messages] + [listener])
    ends = [own for own, _ in streams + messages]
    before = [exchange(end, b"describe") for end in ends]
    moved = Moved(child.pid)
    for host in (1, 0):
        moved.visit(host, "parent", "pipe", "unix-socket", "connection")
        assert [exchange(end, b"describe") for end in ends] == before
        for end, _ in messages:
            for size in (1, 3000, 20):
                end.send(b"x" * size)
            assert [len(end.recv(1 << 17)) for _ in range(3)] == [1, 3000, 20]
        ends.append(socket.create_connection(served))
        before.append(exchange(ends[-1], b"describe"))
        assert before[-1].decode().endswith(f"{served} {ends[-1].getsockname()}"), before[-1]

    for end in (ends[0], ends[3]):
        end.shutdown(socket.SHUT_WR)
        assert end.recv(100) == b"after your end" and end.recv(100) == b""
    assert exchange(ends[1], b"close") == b""
    try:
        raise AssertionError(f"no reset, but {exchange(ends[2], b'reset')}")
    except ConnectionResetError:
        pass
    child.stdin.close()
    assert child.wait() == 0
    assert ends[-1].recv(100) == b""
    with socket.socket() as late:
        assert late.connect_ex(served) != 0


def listeners():
    job, address = Evaluator("/"), own_address()
    job("wild, loop = (socket.create_server((host, 0)) for host in ('', '127.0.0.1'))")
    job("dual = socket.create_server(('', 0), family=socket.AF_INET6, dualstack_ipv6=True)")
    job("wild.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)")
    job.tell("[one.getsockname()[1] for one in (wild, loop, dual)]")
    wild, loop, dual = job.answer()
    targets = [("wild", address, wild), ("loop", "127.0.0.1", loop), ("dual", "::1", dual), ("dual", address, dual)]

    def serves_home():
        for name, host, port in targets:
            client = socket.create_connection((host, port))
            job(f"end = {name}.accept()[0]; held = [*globals().get('held', []), end]")
            seen = [(one[0] if ":" in host or name != "dual" else f"::ffff:{one[0]}", one[1]) for one in (client.getpeername(), client.getsockname())]
            job("[end.getsockname()[:2], end.getpeername()[:2]]", seen)
            job("end.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)", int(name == "wild"))
            clients.append(client)
        for client in clients:
            client.sendall(b"ping")
        job("{one.send(one.recv(4).upper()) for one in held}", {4})
        assert {client.recv(4) for client in clients} == {b"PING"}

    def serves_its_host():
        job.tell("loop.accept()[0].recv(9)")
        run(job.host, f"echo local >/dev/tcp/127.0.0.1/{loop}")
        assert job.answer() == b"local\n"

    # It has yet to accept the first client.
    clients, early = [], socket.create_connection((address, wild))
    early.sendall(b"early")
    for host, kinds in ((1, ()), (0, ()), (1, ("connection",))):
        job.visit(host, "parent", "pipe", "listener", *kinds)
        if not clients:
            job("wild.accept()[0].recv(9)", b"early")
        serves_home()
        serves_its_host()
    # The next client finds out that it was closed, and frees its port.
    job("loop.close()")
    with socket.create_connection(("127.0.0.1", loop)) as late, suppress(ConnectionResetError):
        assert late.recv(1) == b""
    until(0, f"! ss -Hltn sport {loop} | grep -q .")
    job.end()


def passing():
    own, theirs = socket.socketpair()
    own.settimeout(PATIENCE)
    job = Evaluator("/", pass_fds=[theirs.fileno()])
    job(f"end = socket.socket(fileno={theirs.fileno()})")
    theirs.close()
    job.move(1, "parent", "pipe", "unix-socket")
    (reader, writer), (near, far) = os.pipe(), socket.socketpair(type=socket.SOCK_SEQPACKET)
    socket.send_fds(own, [b"two"], [reader, far.fileno()])
    os.close(reader)
    far.close()
    job("data, (source, packets), flags, _ = socket.recv_fds(end, 9, 2)")
    job("data, flags, socket.socket(fileno=os.dup(packets)).type.value", (b"two", 0, socket.SOCK_SEQPACKET))
    job("reader, sink = os.pipe(); socket.send_fds(end, [b'back'], [reader]); os.close(reader)")
    data, (back,), flags, _ = socket.recv_fds(own, 9, 1)
    assert (data, flags) == (b"back", 0)
    socket.send_fds(own, [b"memory"], [os.memfd_create("stays")])
    job("data, files, flags, _ = socket.recv_fds(end, 9, 1)")
    job("data, bool(flags & socket.MSG_CTRUNC), {os.read(file, 1) for file in files}", (b"memory", True, {b""}))

    for host in (0, None):
        os.write(writer, b"down")
        near.send(b"packet")
        job("os.write(sink, os.read(source, 9)), os.write(packets, os.read(packets, 9))", (4, 6))
        assert (os.read(back, 9), near.recv(9)) == (b"down", b"packet")
        if host is not None:
            job.come_home()
    os.close(writer)
    job("os.read(source, 9), os.close(sink)", (b"", None))
    assert os.read(back, 9) == b""

    job.end()
    assert near.recv(9) == b""


def refusals():
    listener = socket.create_server((own_address(), 0))
    served = listener.getsockname()
    quiet = {**QUIET, "stdin": subprocess.DEVNULL, "stdout": subprocess.DEVNULL}
    child = subprocess.Popen(["sleep", "1000"], pass_fds=[listener.fileno()], **quiet)
    listener.close()
    moved = Moved(child.pid)

    def is_refused(code):
        status, text = ask("run", moved.host, f"{TOOL} migrate {moved.pid} node{2 - moved.host}")
        assert status == 4 and f"[{code}]" in text, text
        moved.wait_for_state("S")

    for host, code in enumerate(("relay-missing", "relay-missing-there")):
        run(host, "mount --bind /dev/null /pmig/pmig-relay")
        ask("kill", host)
        ask("start", host)
        is_refused(code)
        run(host, "umount /pmig/pmig-relay")
    rule = "ipproto tcp dport 7788 unreachable"
    run(1, f"ip rule add {rule}")
    is_refused("home-unreachable")
    run(1, f"ip rule delete {rule}")

    moved.move(1, "parent", "connection")
    wait_for(lambda: relays(0)[0]["connected"], "the relay")
    status, text = ask("run", 0, f"{TOOL} drain --dry-run --to node2 --except {os.getpid()}")
    assert status == 12 and f"{child.pid}  runs on node2" in text, text
    sockets_of_proxy = "ls /proc/$(pgrep -r RS -x pmig-proxy)/fd | wc -l"
    before = run(1, sockets_of_proxy)
    # It never accepts this client. The relay goes on after the refusal.
    with socket.create_connection(served):
        until(1, f"test $({sockets_of_proxy}) -gt {before}")
        is_refused("relay-busy")
    child.terminate()
    assert child.wait() == -signal.SIGTERM

    # It can have no deputy, and its parent must not see it killed unless the user accepts that.
    child = subprocess.Popen(["unshare", "--net", "sleep", "1000"], **quiet)
    until(0, f"grep -qx sleep /proc/{child.pid}/comm")
    moved = Moved(child.pid)
    is_refused("parent-waits")
    assert "[parent-changes]" in run(0, f"{TOOL} migrate --home=never {child.pid} node2")
    assert child.wait() == -signal.SIGKILL
    run(1, f"kill {child.pid}")


def pump(write, read, total, allowed):
    """Sends pieces as they are allowed. Returns the checksums of what was sent and of what came back."""
    pattern = random.Random(2).randbytes(1 << 16)

    def send():
        checksum = 0
        for number in range(total >> 16):
            allowed(number << 16)
            piece = number.to_bytes(8, "little") + pattern[8:]
            checksum = zlib.crc32(piece, checksum)
            while piece:
                piece = piece[write(piece) :]
        return checksum

    with ThreadPoolExecutor(1) as pool:
        sent, checksum, count = pool.submit(send), 0, 0
        while count < total:
            data = read(1 << 17)
            assert data, f"the end after {count} bytes"
            checksum, count = zlib.crc32(data, checksum), count + len(data)
        return sent.result(), checksum, count


def fault(number):
    host = number % 2
    if number % 4 == 3:
        ask("cut", 1)
        wait_for(lambda: not relays(0)[0]["connected"], "the silence to be noticed")
        ask("restore", 1)
    elif number % 4 == 2:
        ask("run", 0, "ss -K state established '( sport = :7788 )'")
    else:
        ask("kill", host)
        ask("start", host)


def faults(mebibytes, count):
    pairs = [tcp_pair("127.0.0.1"), daemon_pair()]
    child = start_echo([theirs for _, theirs in pairs])
    Moved(child.pid).move(1, "parent", "pipe", "unix-socket", "connection")
    total, done, reached, changed = mebibytes << 20, [0], [0], threading.Condition()

    def allowed(offset):
        # Each fault comes in the middle of a share of the data.
        with changed:
            reached[0] = max(reached[0], offset)
            changed.notify_all()
            changed.wait_for(lambda: offset < total * (done[0] + 1) // count)

    ways = [(end.send, end.recv) for end, _ in pairs] + [(child.stdin.write, child.stdout.read)]
    begin = time.monotonic()
    with ThreadPoolExecutor(len(ways)) as pool:
        results = [pool.submit(pump, *way, total, allowed) for way in ways]
        for number in range(count):
            with changed:
                assert changed.wait_for(lambda n=number: reached[0] >= total * (2 * n + 1) // (2 * count), 600)
            fault(number)
            assert state(child.pid) in "RSD", f"after fault {number} the deputy has state {state(child.pid)} and status {child.poll()}"
            with changed:
                done[0] += 1
                changed.notify_all()
        for result in results:
            sent, received, length = result.result()
            assert (received, length) == (sent, total)
    print(f"{len(ways)} times {mebibytes} MiB each way in {time.monotonic() - begin:.0f} s")
    os.close(child.stdin.fileno())
    assert child.wait() == 0


main({"pipelines": pipelines, "direct": direct, "sockets": sockets, "listeners": listeners, "passing": passing, "refusals": refusals, "faults": faults})
