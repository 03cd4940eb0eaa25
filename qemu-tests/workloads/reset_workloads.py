#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Gives a guest its services' own data back and removes their fences, so that the next case can start them."""

import json
import shutil
import subprocess
from pathlib import Path

STATE = Path("/var/lib/pmig")
FENCES = Path("/etc/systemd/system.attached")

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
