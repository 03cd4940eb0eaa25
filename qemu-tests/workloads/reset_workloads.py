#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Gives a guest its services' own data and ports back and removes their fences, so that the next case can start them."""

import json
import shutil
import subprocess
from pathlib import Path

from home_harness import TOOL, wait_for

STATE = Path("/var/lib/pmig")
FENCES = Path("/etc/systemd/system.attached")


def has_ended_forwarding() -> bool:
    """Severs what this guest forwards. Without an agent, no port is held."""
    listed = subprocess.run([TOOL, "--json", "ties"], capture_output=True, check=False)
    relays = json.loads(listed.stdout)["relays"] if listed.returncode == 0 else []
    pids = {relay["pid"] for relay in relays if relay["is_home"] and {"listener", "forwarded-connection"} & set(relay["ties"])}
    for pid in pids:
        # It may have ended by itself.
        subprocess.run([TOOL, "sever", str(pid)], check=False)
    return not pids


if any(STATE.glob("forwarding/*.outlet")):
    wait_for(has_ended_forwarding, "the end of forwarding")
for record in STATE.glob("set-aside/*.json"):
    entry = json.loads(record.read_text())
    origin, kept = Path(entry["origin"]), Path(entry["path"])
    content = kept / origin.name if entry.get("is_file") else kept
    is_fenced = (FENCES / f"{entry['owner']}.d").exists()
    if content.exists() and (entry["reason"] == "displaced" or (is_fenced and not origin.exists())):
        subprocess.run(["rm", "-rf", origin], check=True)
        origin.parent.mkdir(parents=True, exist_ok=True)
        content.rename(origin)
        record.unlink()
for directory in (FENCES, STATE / "workloads"):
    shutil.rmtree(directory, ignore_errors=True)
