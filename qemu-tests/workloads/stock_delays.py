#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Counts the instructions in the pause of services and containers, and what a disk or a timer would add, which emulation hides.

Each guest's clock advances by its own instructions. So each host has its own part of the pause: the source from the freeze to
its commit, and the destination from the arrival of the image to the thaw.
"""

import re
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from datetime import datetime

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
IDLE = f"{TRACING}/instances/idle"
SECONDS_PER_MILLION_INSTRUCTIONS = 0.004
# A busy guest falls behind an idle one.
SKEW = "--accept clock-skew"
# The guests' offset of TAI is zero. The agent's threads are followed with all that they start.
# libc sleeps by `clock_nanosleep`. The Go runtime of a shim uses `nanosleep`, for which nobody waits.
BEGIN = (
    f"echo 'p:pmig/flush ext4_sync_file file=$arg1:%pD' >>{TRACING}/kprobe_events && mkdir {INSTANCE} && cd {INSTANCE}"
    " && echo tai >trace_clock && echo 1 >options/event-fork"
    " && echo pmig:flush ext4:ext4_sync_fs sched:sched_process_exec syscalls:sys_enter_clock_nanosleep >set_event"
    " && ls /proc/$(systemctl show --value --property MainPID pmig-agent)/task | tee set_event_pid"
    f" && mkdir {IDLE} && cd {IDLE} && echo tai >trace_clock && echo 8192 >buffer_size_kb"
    " && echo 'prev_pid == 0 || next_pid == 0' >events/sched/sched_switch/filter && echo sched:sched_switch >set_event"
)
END = f"cat {INSTANCE}/trace {IDLE}/trace && rmdir {INSTANCE} {IDLE} && echo -:pmig/flush >>{TRACING}/kprobe_events"
KINDS = {"flush": "flushes", "ext4_sync_fs": "flushes", "sched_process_exec": "programs"}
# `request-1000075 [000] ..... 1799500000.000001: flush: (ext4_sync_file+0x0/0x350) file="journal"`
LINE = re.compile(r"^ *(.+)-(\d+) +\[\d+\] \S+ +([\d.]+): (\w+)(.*)", re.MULTILINE)
SERVER = ["lighttpd", "mariadb", "memcached", "mosquitto", "php8.4-fpm", "redis-server"]
PROGRAM = "/usr/local/bin/hooked"
SCRIPT = """use IO::Socket::UNIX; $socket = IO::Socket::UNIX->new(Local => "$ENV{RUNTIME_DIRECTORY}/socket", Listen => 1);
open LOG, ">>$ENV{STATE_DIRECTORY}/log"; sleep 86400"""


def logged(host: int, text: str, count: int) -> list[str]:
    lines = run(host, f"journalctl --sync && journalctl --unit pmig-agent --output cat --grep '{text}' --lines {count}").splitlines()
    assert len(lines) == count, lines
    return lines


def ends_of(host: int, phase: str, members: int) -> list[float]:
    return [datetime.fromisoformat(line.split()[0]).timestamp() for line in logged(host, f'name="{phase}".: done', members)]


def delays(act: Callable[[], object], members: int) -> tuple[dict[str, list[str]], list[float]]:
    """Returns the events in the pause of a move from the first host, by their kind, and each host's millions of instructions."""
    for host in (0, 1):
        # udev loads it on a real host.
        run(host, "modprobe aesni_intel")
    older = [run(host, BEGIN).split() for host in (0, 1)]
    act()
    frozen, thawed = ([int(time) / 1e9 for time in re.findall(rf"{key}=(\d+)", " ".join(logged(0, key, members)))] for key in ("frozen_at_ns", "thawed_at_ns"))
    parts = [(min(frozen), max(ends_of(0, "commit", members))), (min(ends_of(1, "freeze", members)), max(thawed))]
    found, instructions = {"flushes": [], "programs": [], "sleeps": []}, []
    for host, (begin, end) in enumerate(parts):
        idle, idle_since = 0.0, None
        for thread, tid, time, event, rest in LINE.findall(run(host, END)):
            if event == "sched_switch":
                now = min(max(float(time), begin), end)
                idle += now - idle_since if idle_since else 0
                idle_since = None if tid == "0" else now
            # The older threads have periodic work, the data must be flushed, and a member that is thawed may sleep.
            elif begin <= float(time) < end and tid not in older[host] and thread != "data" and (event in KINDS or float(time) < (end, min(thawed))[host]):
                found[KINDS.get(event, "sleeps")].append(f"node{host + 1} {float(time) - begin:.3f} {thread} {rest.rpartition(') ')[2]}")
        instructions.append((end - begin - idle) / SECONDS_PER_MILLION_INSTRUCTIONS)
    return found, instructions


def expect(subject: str, flushes: int, millions: float, act: Callable[[], object], members: int = 1) -> None:
    found, instructions = delays(act, members)
    print(f"RESULT {subject}: {instructions[0]:.1f} + {instructions[1]:.1f} million instructions")
    assert {kind: len(lines) for kind, lines in found.items()} == {"flushes": flushes, "programs": 0, "sleeps": 0}, found
    assert 1 < sum(instructions) <= millions, instructions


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
    """The flushes are of each fence, side by side, and of `committed` and `running` in the journals. A group's `committed` takes two."""
    run(0, "systemctl start redis-server && redis-cli set a b")
    expect("redis", 3, 120, lambda: move("redis-server", 0, SKEW))
    move("redis-server", 1, SKEW)
    run(0, "redis-cli flushall && systemctl stop redis-server")
    free_ports(1, "redis-server.service")
    names = ["first", "second", "third"]
    units = " ".join(f"{name}.service" for name in names)
    with ExitStack() as stack:
        for name in names:
            write(0, f"{PROGRAM}-{name}", SCRIPT)
        stack.enter_context(hooked(names[0]))
        expect("a service with hooks", 3, 80, lambda: move(names[0], 0, SKEW))
        move(names[0], 1, SKEW)
        for name in names[1:]:
            stack.enter_context(hooked(name))
        pids = [main_pid(0, name) for name in names]
        expect("three of them", 6, 180, lambda: migrate(0, f"{SKEW} {units}"), len(names))
        migrate(1, f"{SKEW} {units}")
        for name, pid in zip(names, pids, strict=True):
            runs_only_on(0, name, pid)


def container() -> None:
    """Each host flushes its undo log, the directory of that, and its journal."""
    stock_volumes.prepare("docker")
    stock_volumes.start("docker", "--volume data:/data")
    expect("a container", 6, 80, lambda: stock_volumes.move_from(0, SKEW))
    stock_volumes.remove("docker", 1)


def server() -> None:
    units = " ".join(f"{name}.service" for name in SERVER)
    run(0, f"systemctl start {units}")
    until(0, "! pgrep -x debian-start")
    pids = [main_pid(0, name) for name in SERVER]
    expect("a server", 9, 620, lambda: migrate(0, f"{SKEW} {units}"), len(SERVER))
    migrate(1, f"{SKEW} {units}")
    for name, pid in zip(SERVER, pids, strict=True):
        runs_only_on(0, name, pid)
    run(0, f"systemctl stop {units}")
    for name in SERVER:
        free_ports(1, f"{name}.service")


if __name__ == "__main__":
    main({"services": services, "container": container, "server": server})
