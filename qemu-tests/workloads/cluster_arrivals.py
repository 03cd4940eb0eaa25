#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""One host's share of the load-balancing benchmark: HOST POLICY. Starts at a line of input, and prints JSON at its end."""

import json
import os
import random
import subprocess
import sys
import threading
import time
from pathlib import Path

from home_harness import HERE, NOBODY, TOOL

SECONDS, RATE, SHARES = 150, 0.7, [60, 25, 10, 5]
# Lifetimes: P(T > t) = SHORTEST / t, as Harchol-Balter and Downey measured.
SHORTEST, LONGEST, LONG = 0.6, 60, 3


def arrivals(host, policy):
    """Yields the time, the lifetime and the command prefix of this host's jobs. All hosts draw the same numbers."""
    if policy == "even":
        yield from [(0, 15, [])] * 2
        return
    dice, at, number = random.Random(1), 0, 0
    while (at := at + dice.expovariate(RATE)) < SECONDS:
        lifetime, number = min(SHORTEST * dice.paretovariate(1), LONGEST), number + 1
        prefixes = {
            "round-robin": [TOOL, "run", "--on", f"node{number % 4 + 1}"],
            "birth": [TOOL, "run"],
            "birth-long": [TOOL, "run"] * (lifetime >= LONG),
        }
        if dice.choices(range(4), SHARES)[0] == host:
            yield at, lifetime, prefixes.get(policy, [])


def job(due, lifetime, prefix):
    command = [*NOBODY, "burn", str(lifetime)]
    nothing = {"stdin": subprocess.DEVNULL, "stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    # `--on` fails while an agent is at its limit. Such a job runs here.
    if (code := subprocess.call(prefix + command, **nothing)) == 10:
        code = subprocess.call(command, **nothing)
    results.append((lifetime, (time.monotonic() - due) / lifetime) if code == 0 else f"exit {code}")


def agent_seconds():
    agent = subprocess.check_output(["pgrep", "-of", "^[^ ]*pmigctl .*agent"], text=True).strip()
    return sum(map(int, Path(f"/proc/{agent}/stat").read_text().split()[13:15])) / 100


def sample():
    while True:
        time.sleep(max(0, begin + len(loads) + 1 - time.monotonic()))
        loads.append(int(Path("/proc/loadavg").read_text().split()[3].split("/")[0]) - 1)


# With a path among the arguments or in HOME, `run` would serve its directory.
os.environ["PATH"] += f":{HERE}"
os.environ["HOME"] = "/"
before = agent_seconds()
print("ready", flush=True)
input()
begin, results, loads, jobs = time.monotonic(), [], [], []
threading.Thread(target=sample, daemon=True).start()
for at, lifetime, prefix in arrivals(int(sys.argv[1]), sys.argv[2]):
    time.sleep(max(0, begin + at - time.monotonic()))
    jobs.append(threading.Thread(target=job, args=(begin + at, lifetime, prefix)))
    jobs[-1].start()
for one in jobs:
    one.join()
print("done", flush=True)
sys.stdin.read()
print(json.dumps({"jobs": results, "loads": loads, "agent_seconds": agent_seconds() - before}))
