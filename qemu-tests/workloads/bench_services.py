#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""For src/bin/bench/services.rs: what systemd adds to the total time of a move, and what a group adds to the pause."""

import json

from home_harness import (
    custom_unit,
    free_ports,
    main,
    main_pid,
    migrate,
    run,
    runs_only_on,
    until,
)
from stock_delays import SERVER, SKEW


def service_time(number: int) -> float:
    unit = f"small{number}"
    with custom_unit(unit, "ExecStart=/usr/bin/sleep infinity", "Restart=always"):
        pid = main_pid(0, unit)
        report = migrate(0, f"{SKEW} {unit}.service")
        runs_only_on(1, unit, pid)
        run(1, f"systemctl stop {unit}")
    return report["total_us"] / 1e6


def job_time() -> float:
    pid = int(run(0, "setsid sleep infinity </dev/null >/dev/null 2>&1 & echo $!"))
    until(0, f"grep -qx sleep /proc/{pid}/comm")
    report = migrate(0, f"{SKEW} {pid}")
    run(1, f"kill {report['destination_pid']}")
    until(0, f"test ! -e /proc/{pid}")
    return report["total_us"] / 1e6


def small(runs: int) -> None:
    """The first pair warms the caches."""
    pairs = [(service_time(number), job_time()) for number in range(runs + 1)]
    print("PAIRS", json.dumps(pairs[1:]))


def pause_of(names: list[str], source: int) -> float:
    """The downtime of a group is that of its last member to resume."""
    pids = [main_pid(source, name) for name in names]
    report = migrate(source, " ".join([SKEW, *(f"{name}.service" for name in names)]))
    for name, pid in zip(names, pids, strict=True):
        runs_only_on(1 - source, name, pid)
    print("RESULT", *names, report["downtime_us"], "µs")
    return report["downtime_us"] / 1e6


def group(runs: int) -> None:
    """The first pair also finds the slowest member."""
    run(0, f"systemctl start {' '.join(SERVER)}")
    until(0, "! pgrep -x debian-start")
    together = pause_of(SERVER, 0)
    alone, slowest = max((pause_of([name], 1), name) for name in SERVER)
    pairs = [(together, alone)]
    for number in range(1, runs):
        if number % 2:
            pairs.append((pause_of(SERVER, 0), pause_of([slowest], 1)))
        else:
            alone = pause_of([slowest], 0)
            pairs.append((pause_of(SERVER, 1), alone))
    for host in (0, 1):
        run(host, f"systemctl stop {' '.join(SERVER)}")
    for host in (0, 1):
        for name in SERVER:
            free_ports(host, f"{name}.service")
    print("PAIRS", json.dumps(pairs))


if __name__ == "__main__":
    main({"small": small, "group": group})
