# SPDX-License-Identifier: GPL-2.0
"""Prints all that is below /proc/PID, for a sleeping process, its threads and its children, as JSON: {directory: {key: value}}.

    procfs_walk.py PID

The keys are those of probe.c. An entry that READERS does not name is an error: decide there what a migration does to it.
"""

import json
import os
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

Items = Iterator[tuple[str, str]]


def text(path: Path) -> str:
    try:
        return path.read_bytes().decode("latin-1")
    except OSError as error:
        return f"errno {error.errno}"


def whole(path: Path) -> Items:
    yield path.name, text(path).strip()


def link(path: Path) -> Items:
    yield path.name, os.readlink(path)


def fields(path: Path) -> Items:
    for line in text(path).splitlines():
        name, _, value = line.partition(":" if ":" in line else " ")
        yield f"{path.name}:{name.strip()}", value.strip()


def columns(path: Path) -> Items:
    head, bracket, rest = text(path).rpartition(")")
    if bracket:
        yield f"{path.name}:1 and 2", head
    for number, word in enumerate(rest.split(), 3 if bracket else 1):
        yield f"{path.name}:{number}", word


def mappings(path: Path) -> Items:
    """The lines of maps, the flags of each mapping, and the sums of the other fields."""
    sums: dict[str, int] = {}
    at = ""
    for line in text(path).splitlines():
        first, *rest = line.split()
        if first == "VmFlags:":
            yield f"smaps:VmFlags of {at}", " ".join(flag for flag in rest if flag != "sd")
        elif first.endswith(":"):
            sums[first[:-1]] = sums.get(first[:-1], 0) + int(rest[0])
        else:
            at = first
            yield f"maps:{at}", " ".join(rest)
    for name, value in sums.items():
        yield f"smaps:{name}", str(value)


def policies(path: Path) -> Items:
    for line in text(path).splitlines():
        at, policy, *_ = line.split()
        yield f"numa_maps:{at}", policy


def cgroups(path: Path) -> Items:
    for line in text(path).splitlines():
        _, hierarchy, where = line.split(":", 2)
        yield f"cgroup of {hierarchy}" if hierarchy else "cgroup", where


def autogroup(path: Path) -> Items:
    name, _, nice = text(path).partition(" nice ")
    yield "autogroup:name", name
    yield "nice of autogroup", nice.strip()


def links(key: str) -> Callable[[Path], Items]:
    return lambda path: ((key + one.name, os.readlink(one)) for one in path.iterdir())


def fdinfo(path: Path) -> Items:
    for one in path.iterdir():
        for key, value in fields(one):
            yield f"fdinfo:{key.partition(':')[2]} of {one.name}", value


def attributes(path: Path) -> Items:
    for one in path.rglob("*"):
        if not one.is_dir():
            yield str(one.relative_to(path.parent)), text(one)


def nothing(_: Path) -> Items:
    return iter(())


NAMES: list[tuple[Callable[[Path], Items], str]] = [
    (whole, "arch_status auxv children cmdline comm coredump_filter cpu_resctrl_groups cpuset environ gid_map limits"),
    (whole, "ksm_merging_pages loginuid oom_adj oom_score oom_score_adj patch_state personality projid_map seccomp_cache"),
    (whole, "sessionid setgroups syscall timens_offsets timers timerslack_ns uid_map wchan"),
    (whole, "fail-nth make-it-fail mountinfo"),
    (link, "cwd exe root"),
    (fields, "io ksm_stat sched status"),
    (columns, "schedstat stat statm"),
    (mappings, "smaps"),
    (policies, "numa_maps"),
    (cgroups, "cgroup"),
    (autogroup, "autogroup"),
    (links("fd:link of "), "fd"),
    (links("map_files:"), "map_files"),
    (links("ns:"), "ns"),
    (fdinfo, "fdinfo"),
    (attributes, "attr"),
    # Other views of smaps and of mountinfo.
    (nothing, "maps smaps_rollup mounts mountstats"),
    # The contents and the page frames of memory, which the cases for memory compare; clear_refs cannot be read.
    (nothing, "mem pagemap clear_refs"),
    # The network namespace, which is the host's, and what the kernel's own code has done.
    (nothing, "net stack stack_depth latency"),
    # Walked as directories of their own.
    (nothing, "task"),
]
READERS = {name: reader for reader, names in NAMES for name in names.split()}


def walk(directory: Path) -> dict[str, str]:
    found: dict[str, str] = {}
    for entry in directory.iterdir():
        if entry.name not in READERS:
            sys.exit(f"{entry}: it is not known whether this survives a migration")
        found.update(READERS[entry.name](entry))
    return found


def tree(pid: str) -> Iterator[Path]:
    yield Path("/proc", pid)
    for thread in Path("/proc", pid, "task").iterdir():
        yield thread
        for child in text(thread / "children").split():
            yield from tree(child)


print(json.dumps({str(directory): walk(directory) for directory in tree(sys.argv[1])}))
