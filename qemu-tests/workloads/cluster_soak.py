#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Jobs arrive on node1 and are balanced, while agents die, links fail, hosts are drained and the other two crash."""

import random
import signal
import subprocess
import time
from collections import Counter
from pathlib import Path

from cluster_harness import configure, ctl, poll, wait_for_cluster
from home_harness import HERE, NOBODY, TOOL, ask, main, run

LOGS = Path("/shared/balanced")


class Job:
    def __init__(self, number, seconds):
        self.log, self.seconds = LOGS / str(number), seconds
        self.deadline = time.monotonic() + 400
        # For each crash in its life: the host, and how far the job had come.
        self.crashes = []
        nothing = subprocess.DEVNULL
        command = [*NOBODY, "taskset", "1", f"{HERE}/burn", str(seconds), self.log]
        self.child = subprocess.Popen(command, cwd="/", stdin=nothing, stdout=nothing, stderr=nothing)

    def lines(self):
        return [line.split() for line in self.log.read_text().splitlines()] if self.log.exists() else []

    def check(self, counts):
        lines = self.lines()
        assert [int(serial) for serial, _ in lines] == list(range(len(lines))), f"{self.log} has run twice"
        counts["moves"] += sum(lines[index][1] != lines[index - 1][1] for index in range(1, len(lines)))
        if self.child.returncode == 0:
            assert len(lines) == self.seconds * 4, self.log
            counts["finished"] += 1
            return
        hosts = [host for host, count in self.crashes if count == len(lines)]
        assert self.child.returncode == -signal.SIGKILL and hosts, (self.log, self.child.returncode, lines[-1:], self.crashes)
        if lines[-1][1] not in hosts:
            # It had just arrived there, and written nothing yet.
            records = [one for one in ctl(int(lines[-1][1][-1]) - 1, "history")["migrations"] if one["pid"] == self.child.pid]
            assert records[-1]["peer"] in hosts and records[-1]["failure"] in (None, "in-doubt", "link-lost", "timeout"), (self.log, records)
        counts["lost with their host"] += 1


def fault(dice, jobs):
    kind = dice.choice(["agent", "agent", "partition", "drain", "crash"])
    host = dice.randrange(kind == "crash", 3)
    # Most faults should meet a migration.
    ask("run", host, f"timeout 15 grep -q . <(timeout 15 {TOOL} events | sed -u 1,{dice.randrange(1, 11)}d)")
    if kind == "agent":
        ask("kill", host)
        ask("start", host)
    elif kind == "partition":
        ask("cut", host)
        time.sleep(dice.uniform(2, 25))
        ask("restore", host)
    elif kind == "drain":
        report = ctl(host, "drain --user nobody --timeout 60")
        assert "moved" in report or report["error"]["code"] == "no-nodes", report
    else:
        ask("crash", host)
        for job in jobs:
            job.crashes.append((f"node{host + 1}", len(job.lines())))
    return kind


def soak(seconds):
    LOGS.mkdir()
    LOGS.chmod(0o777)
    for host in range(3):
        configure(host, "[balance]", 'users = ["nobody"]')
        run(host, "sync")
    wait_for_cluster()
    dice, jobs, counts, end = random.Random(1), [], Counter(), time.monotonic() + seconds

    def reap():
        for job in [job for job in jobs if job.child.poll() is not None]:
            job.check(counts)
            jobs.remove(job)
        assert all(time.monotonic() < job.deadline for job in jobs), f"{jobs[0].log} hangs"
        return not jobs

    while time.monotonic() < end:
        while len(jobs) < 5:
            counts["started"] += 1
            jobs.append(Job(counts["started"], dice.randrange(5, 25)))
        counts[fault(dice, jobs)] += 1
        reap()
    poll(reap, "the last jobs")
    wait_for_cluster()
    for host in range(3):
        poll(lambda host=host: not (own := ctl(host, "status"))["in_doubt"] and not own["sessions"], "the end of all migrations")
    assert counts["moves"] > seconds / 60, counts
    print(f"RESULT {dict(counts)}")


def crash():
    nothing = subprocess.DEVNULL
    child = subprocess.Popen(["sleep", "999"], cwd="/", stdin=nothing, stdout=nothing, stderr=nothing)
    ask("kill", 1)
    ask("start", 1, "--fault destination:thaw:end:kill")
    with subprocess.Popen([TOOL, "migrate", str(child.pid), "node2"], stdout=nothing, stderr=nothing):
        ask("await-death", 1)
        ask("crash", 1)
    assert child.wait(120) == -signal.SIGKILL


main({"soak": soak, "crash": crash})
