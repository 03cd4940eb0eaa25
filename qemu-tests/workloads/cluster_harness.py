# SPDX-License-Identifier: GPL-2.0
"""What the scripts of cases/balancing.rs share."""

import shlex
import time

from home_harness import run, try_pmigctl, wait_for

NAMES = ["node1", "node2", "node3"]


def ctl(host, words):
    """Returns the JSON of a command, whether it succeeds or not."""
    return try_pmigctl(host, f"{words} 2>/dev/null")[1]


def configure(host, *lines):
    run(host, f"cd /etc/pmig && printf '%s\\n' {shlex.join(lines)} >new && mv new pmig.toml")


def offers(host):
    return {one["node"]: one["offer"] for one in ctl(host, "nodes --all").get("nodes", [])}


def poll(condition, what, extra_seconds=0):
    """Like wait_for, but slowly enough not to be load itself."""
    return wait_for(lambda: condition() or time.sleep(0.7), what, extra_seconds)


def wait_for_states(host, *states):
    poll(lambda: tuple(one["state"] for one in offers(host).values()) == states, f"{states} on node{host + 1}")


def wait_for_cluster():
    for host in range(3):
        wait_for_states(host, "ready", "ready", "ready")


def decisions(host):
    return [one for one in ctl(host, "history")["migrations"] if "reason" in one]
