#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Counts what a disk or a timer would add to the pause of services and containers, which emulation hides."""

import re
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager

import stock_volumes
from home_harness import (
    custom_unit,
    free_ports,
    main,
    main_pid,
    migrate,
    run,
    runs_only_on,
    until,
    write,
)
from stock_data import move

TRACING = "/sys/kernel/tracing"
INSTANCE = f"{TRACING}/instances/pause"
# The guests' offset of TAI is zero. The agent's threads are followed with all that they start.
# libc sleeps by `clock_nanosleep`. The Go runtime of a shim uses `nanosleep`, for which nobody waits.
BEGIN = (
    f"echo 'p:pmig/flush ext4_sync_file file=$arg1:%pD' >>{TRACING}/kprobe_events && mkdir {INSTANCE} && cd {INSTANCE}"
    " && echo tai >trace_clock && echo 1 >options/event-fork"
    " && echo pmig:flush ext4:ext4_sync_fs sched:sched_process_exec syscalls:sys_enter_clock_nanosleep >set_event"
    " && ls /proc/$(systemctl show --value --property MainPID pmig-agent)/task | tee set_event_pid"
)
END = f"cat {INSTANCE}/trace && rmdir {INSTANCE} && echo -:pmig/flush >>{TRACING}/kprobe_events"
KINDS = {"flush": "flushes", "ext4_sync_fs": "flushes", "sched_process_exec": "programs"}
# `request-1000075 [000] ..... 1799500000.000001: flush: (ext4_sync_file+0x0/0x350) file="journal"`
LINE = re.compile(r"^ *(.+)-(\d+) +\[\d+\] \S+ +([\d.]+): (\w+)(.*)", re.MULTILINE)
PROGRAM = "/usr/local/bin/hooked"
SCRIPT = """use IO::Socket::UNIX; $socket = IO::Socket::UNIX->new(Local => "$ENV{RUNTIME_DIRECTORY}/socket", Listen => 1);
open LOG, ">>$ENV{STATE_DIRECTORY}/log"; sleep 86400"""


def delays(act: Callable[[], object], members: int) -> dict[str, list[str]]:
    """Returns the events of both hosts, by their kind, in the pause of a move from the first."""
    older = [run(host, BEGIN).split() for host in (0, 1)]
    act()
    logged = run(0, f"journalctl --sync && journalctl --unit pmig-agent --output cat --grep frozen_at_ns --lines {members}")
    pauses = [[int(time) / 1e9 for time in found] for found in re.findall(r"frozen_at_ns=(\d+) thawed_at_ns=(\d+) clock_offset_ns=(-?\d+)", logged)]
    assert len(pauses) == members, logged
    frozen, thawed, offset = min(one[0] for one in pauses), max(one[1] for one in pauses), pauses[0][2]
    found = {"flushes": [], "programs": [], "sleeps": []}
    for host, (begin, end) in enumerate([(frozen, thawed - offset), (frozen + offset, thawed)]):
        for thread, tid, time, event, rest in LINE.findall(run(host, END)):
            # The older threads have periodic work, and the data must be flushed.
            if begin <= float(time) < end and tid not in older[host] and thread != "data":
                found[KINDS.get(event, "sleeps")].append(f"node{host + 1} {float(time) - begin:.3f} {thread} {rest.rpartition(') ')[2]}")
    return found


def expect(flushes: int, act: Callable[[], object], members: int = 1) -> None:
    found = delays(act, members)
    assert {kind: len(lines) for kind, lines in found.items()} == {"flushes": flushes, "programs": 0, "sleeps": 0}, found


@contextmanager
def hooked(name: str) -> Iterator[None]:
    """Runs a service with data, a socket file and hooks."""
    settings = (f"StateDirectory={name}", f"RuntimeDirectory={name}", "ExecStopPost=/bin/true", "OnFailure=rescue.target", "Restart=always")
    with custom_unit(name, f"ExecStart=/usr/bin/perl {PROGRAM}-{name}", *settings):
        until(0, f"test -e /var/lib/{name}/log")
        yield
    free_ports(1, f"{name}.service")
    run(0, f"rm -r {PROGRAM}-{name} /var/lib/{name}")


def services() -> None:
    """The flushes are of each fence, beside the rebuild, and of `committed` and each `running` in the journals. A group's `committed` takes two."""
    run(0, "systemctl start redis-server && redis-cli set a b")
    expect(3, lambda: move("redis-server", 0))
    move("redis-server", 1)
    run(0, "redis-cli flushall && systemctl stop redis-server")
    free_ports(1, "redis-server.service")
    names = ["first", "second", "third"]
    units = " ".join(f"{name}.service" for name in names)
    with ExitStack() as stack:
        for name in names:
            write(0, f"{PROGRAM}-{name}", SCRIPT)
        stack.enter_context(hooked(names[0]))
        expect(3, lambda: move(names[0], 0))
        move(names[0], 1)
        for name in names[1:]:
            stack.enter_context(hooked(name))
        pids = [main_pid(0, name) for name in names]
        expect(8, lambda: migrate(0, units), len(names))
        migrate(1, units)
        for name, pid in zip(names, pids, strict=True):
            runs_only_on(0, name, pid)


def container() -> None:
    """Each host flushes its undo log, the directory of that, and its journal."""
    stock_volumes.prepare("docker")
    stock_volumes.start("docker", "--volume data:/data")
    expect(6, lambda: stock_volumes.move_from(0))
    stock_volumes.remove("docker", 1)


if __name__ == "__main__":
    main({"services": services, "container": container})
