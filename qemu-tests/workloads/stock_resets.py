#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Resets either host at each phase of a drain and of a recall of redis. This script is on a third host.

Each point begins where the last has left redis, so its command is also the one that finishes an interrupted one.
"""

import time
from typing import NamedTuple

from home_harness import ask, main, run, until, wait_for

HOME, SPARE = HOSTS = (1, 2)
ADDRESS = "10.77.0.100"
REDIS = "redis-server"
# By the host that redis leaves. With --json a drain makes no dry run first.
COMMANDS = {HOME: f"pmigctl --json drain --temporary --service {REDIS} --to node3", SPARE: "pmigctl undrain --recall"}
# The faults that come too late to keep redis on the source.
COMMITTED = ("source:thaw", "destination:release", "source:release")
ROUNDS = (
    ("source:precopy", "destination:precopy", "source:thaw"),
    ("source:transfer", "destination:transfer", "destination:release"),
    ("source:commit", "destination:commit", "source:release"),
    ("destination:thaw",),
)


class Point(NamedTuple):
    source: int
    fault: str


POINTS = [Point(source, fault) for faults in ROUNDS for source in HOSTS for fault in faults]


def other(host: int) -> int:
    return HOME + SPARE - host


def succeeds(host: int, command: str) -> bool:
    return ask("run", host, command)[0] == 0


def instances(*hosts: int) -> set[str]:
    """The run IDs of the copies that answer. A migration keeps the ID, and a start makes a new one."""
    answers = (ask("run", host, "timeout 3 redis-cli info server | grep ^run_id") for host in hosts)
    return {text for code, text in answers if code == 0}


def check(owner: int, words: list[str]) -> None:
    run(owner, f"systemctl is-active {REDIS} && systemctl is-enabled {REDIS} && pgrep -x {REDIS}")
    until(other(owner), f"! systemctl is-active {REDIS}")
    assert not succeeds(other(owner), f"pgrep -x {REDIS}")
    assert [host for host in HOSTS if run(host, f"ip -oneline address show to {ADDRESS}")] == [owner]
    assert run(owner, "redis-cli lrange words 0 -1").split() == words
    for word in words[-1:]:
        run(owner, f"grep -q {word} /var/lib/redis/dump.rdb")
    if owner == SPARE:
        until(HOME, "redis-cli ping")


def interrupt(point: Point, victim: int, unit: str) -> None:
    """Runs the command as `unit`, and resets `victim` while its agent waits at the fault."""
    ask("start", victim, f"--fault {point.fault}:delay=600000")
    run(victim, "sync /etc/default/pmig")
    run(HOME, f"systemd-run --unit {unit} {COMMANDS[point.source]}")

    def is_at_fault() -> bool:
        is_running = succeeds(HOME, f"systemctl is-active {unit}")
        log = "timeout 5 journalctl --boot --follow --no-tail --unit pmig-agent 2>&1"
        is_there = succeeds(victim, f"grep -q 'a fault was asked for' <(exec {log})")
        assert is_there or is_running, run(HOME, f"journalctl --boot --output cat --unit {unit}")
        return is_there

    wait_for(is_at_fault, "the fault")
    ask("crash", victim)


def reset(point: Point, unit: str) -> int:
    """Returns the host that has redis afterwards."""
    victim = point.source if point.fault.startswith("source") else other(point.source)
    owner = other(point.source) if point.fault in COMMITTED else point.source
    before = wait_for(lambda: instances(point.source), "an answer")
    interrupt(point, victim, unit)
    conditions = [
        (victim, "systemctl is-active multi-user.target && systemctl is-active pmig-drain"),
        (HOME, f"! systemctl is-active {unit}"),
        *((host, "pmigctl status | grep 'no active migrations'") for host in HOSTS),
        (owner, f"systemctl is-active {REDIS}"),
    ]
    seen: set[str] = set()

    def is_settled() -> bool:
        while conditions and succeeds(*conditions[0]):
            del conditions[0]
        seen.update(instances(*HOSTS))
        assert len(seen) < 2, "two copies have run"
        if conditions:
            # Polling is costly under emulation.
            time.sleep(0.5)
        return bool(seen) and not conditions

    wait_for(is_settled, conditions)
    if victim != owner:
        assert seen == before, "it was restarted"
        assert "Started" not in run(victim, f"journalctl --boot --output cat --unit {REDIS}")
    if owner != point.source:
        run(HOME, COMMANDS[point.source])
    elif victim != HOME:
        run(HOME, f"systemctl is-failed {unit} && systemctl reset-failed {unit}")
    return owner


def sweep(first: int = 0) -> None:
    assert first < len(POINTS)
    run(HOME, f"printf '%s\\n' 'bind 127.0.0.1 {ADDRESS}' 'rdbcompression no' >>/etc/redis/redis.conf")
    run(HOME, f"rm -f /var/lib/redis/dump.rdb && ip address replace {ADDRESS}/24 dev eth0 && systemctl enable --now {REDIS} && sync")
    owner = HOME
    words: list[str] = []
    for number, point in enumerate(POINTS[first:], first):
        title = f"point {number}: {point.fault} of a {'drain' if point.source == HOME else 'recall'}"
        print(f"RESULT {title}")
        ask("show", 0, title)
        if owner != point.source:
            run(HOME, COMMANDS[owner])
            check(point.source, words)
        words.append(f"point{number}")
        assert run(point.source, f"redis-cli rpush words {words[-1]} && redis-cli save").split() == [str(len(words)), "OK"]
        owner = reset(point, f"interrupted{number}")
        check(owner, words)
    run(HOME, COMMANDS[SPARE])
    check(HOME, words)


if __name__ == "__main__":
    main({"sweep": sweep})
