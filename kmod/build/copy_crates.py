# SPDX-License-Identifier: GPL-2.0
"""Copies the sources of the crates that pmig_wire needs, in the versions of Cargo.lock, for kernels that lack them.

usage: copy_crates.py DIRECTORY
"""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]


def needed() -> dict[str, Path]:
    """Returns the source directories by the name of their crate."""
    cargo = os.environ.get("CARGO", "cargo")
    if not shutil.which(cargo):
        sys.exit("error: cargo is missing")
    options = ["--format-version=1", "--locked", "--filter-platform=x86_64-unknown-linux-gnu"]
    answer = subprocess.run([cargo, "metadata", *options], cwd=REPOSITORY, stdout=subprocess.PIPE, check=False)
    if answer.returncode:
        sys.exit("error: cargo cannot fetch the crates of Cargo.lock")
    metadata = json.loads(answer.stdout)
    packages = {one["id"]: one for one in metadata["packages"]}
    nodes = {one["id"]: one for one in metadata["resolve"]["nodes"]}
    found: dict[str, Path] = {}
    pending = [key for key, one in packages.items() if one["name"] == "pmig-wire"]
    while pending:
        for edge in nodes[pending.pop()]["deps"]:
            if any(kind["kind"] is None for kind in edge["dep_kinds"]) and edge["name"] not in found:
                found[edge["name"]] = Path(packages[edge["pkg"]]["manifest_path"]).parent
                pending.append(edge["pkg"])
    return found


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit("usage: copy_crates.py DIRECTORY")
    destination, crates = Path(sys.argv[1]), needed()
    stamp = destination / "versions"
    versions = "".join(f"{source.name}\n" for source in sorted(crates.values()))
    if stamp.exists() and stamp.read_text(encoding="utf-8") == versions:
        return
    for name, source in crates.items():
        if (destination / name).exists():
            shutil.rmtree(destination / name)
        # With new times, so that make sees the change.
        shutil.copytree(source / "src", destination / name / "src", copy_function=shutil.copy)
        for file in [source / "Cargo.toml", *source.glob("LICENSE*")]:
            shutil.copy(file, destination / name)
    stamp.write_text(versions, encoding="utf-8")


if __name__ == "__main__":
    main()
