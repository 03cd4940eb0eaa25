#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Pre-copy while the kernel works on the pages, its failures, and memory limits. Only `limit` needs systemd."""

import json
import subprocess
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from home_harness import HERE, PATIENCE, TOOL, ask, changed, main, run, until, wait_for

PROGRAM = f"{HERE}/churned_memory"
KSM = "/sys/kernel/mm/ksm"
KHUGEPAGED = "/sys/kernel/mm/transparent_hugepage/khugepaged"
PAGES_PER_MIB = 256
REFUSED = 4


class Job:
    """A churned_memory, wherever it is."""

    def __init__(self, arguments: str) -> None:
        self.pid, self.host, self.requests = int(subprocess.check_output([PROGRAM, *arguments.split()])), 0, 0

    def migration(self, options: str = "") -> str:
        return f"{TOOL} --json migrate {options} {self.pid} node{2 - self.host}"

    def request(self, signal: str) -> None:
        self.requests += 1
        wait = f'while read name </proc/{self.pid}/comm && [[ $name != "ok {self.requests}" && $name != bad* ]]; do sleep 0.1; done'
        name = run(self.host, f"kill -{signal} {self.pid}; {wait}; echo $name")
        assert name == f"ok {self.requests}", f"check {self.requests}: {name}"

    def arrive(self, output: str) -> dict:
        """Follows a migration that has printed `output`, and checks all pages."""
        report = json.JSONDecoder().raw_decode(output)[0]
        self.pid, self.host = report["destination_pid"], 1 - self.host
        self.request("USR1")
        return report

    def move(self, options: str = "") -> dict:
        return self.arrive(run(self.host, self.migration(options)))

    def end(self) -> None:
        run(self.host, f"kill -KILL {self.pid}")
        until(self.host, f"test ! -e /proc/{self.pid}")


@contextmanager
def setting(host: int, path: str, value: int) -> Iterator[None]:
    with changed(host, f"echo {value} >{path}", f"echo {run(host, f'cat {path}')} >{path}"):
        yield


@contextmanager
def background(host: int, command: str) -> Iterator[None]:
    with changed(host, f"setsid {command} &>/dev/null </dev/null & echo $! >/run/background.pid", "kill $(</run/background.pid)"):
        yield


@contextmanager
def swap(host: int) -> Iterator[None]:
    start = "modprobe zram && echo 64M >/sys/block/zram0/disksize && mkswap /dev/zram0 && swapon /dev/zram0"
    with changed(host, start, "swapoff /dev/zram0 && modprobe -r zram"):
        yield


@contextmanager
def slow_precopy(job: Job, mebibytes: int) -> Iterator[subprocess.Popen]:
    """Starts a migration, and waits until so much has been sent. The link is slow until the end of the block."""
    sent = Path("/sys/class/net/eth0/statistics/tx_bytes")
    with changed(0, "tc qdisc replace dev eth0 root netem limit 10000 rate 3mbit", "tc qdisc del dev eth0 root"):
        before = int(sent.read_text())
        migration = subprocess.Popen(job.migration().split(), stdout=subprocess.PIPE, text=True)
        wait_for(lambda: int(sent.read_text()) - before > mebibytes << 20, "the first pages")
        yield migration


def vmstat(host: int) -> Counter[str]:
    return Counter({name: int(value) for name, value in map(str.split, run(host, "cat /proc/vmstat").splitlines())})


def frozen_mib(report: dict) -> float:
    return (report["pages"] - report["pages_ahead"]) / PAGES_PER_MIB


def assert_precopied(report: dict) -> None:
    assert report["pages_ahead"], report
    assert not [note for note in report["notes"] if "pre-cop" in note], report


def dropped_bits() -> None:
    """KSM runs only in the middle of the first round, after the pages have been sent."""
    job = Job("idle 12")
    with swap(0), ExitStack() as stack:
        with slow_precopy(job, 3) as migration, setting(0, f"{KSM}/run", 1):
            job.request("USR2")
            # khugepaged scans once more now. A later burst would leave its pages for the freeze.
            stack.enter_context(setting(0, f"{KHUGEPAGED}/scan_sleep_millisecs", 3600000))
        report = job.arrive(migration.communicate(timeout=PATIENCE)[0])
    assert_precopied(report)
    assert frozen_mib(report) < 1, report
    job.end()


def migrating_pages(moves: int) -> None:
    # The further memory is a huge page that the job does not split.
    job, before = Job("churn 2"), vmstat(0)
    with ExitStack() as stack:
        for host in (0, 1):
            stack.enter_context(changed(host, ": >/run/churned.pid", "rm /run/churned.pid"))
            stack.enter_context(background(host, f"{PROGRAM} shuffle"))
        for strategy in ["auto"] * (moves - 2) + ["stop-and-copy"] * 2:
            with changed(job.host, f"echo pid: {job.pid} >/run/churned.pid", ": >/run/churned.pid"):
                job.move(f"--strategy {strategy}")
        job.end()
    assert (vmstat(0) - before)["thp_migration_success"] > moves


def endurance(moves: int) -> None:
    with ExitStack() as stack:
        for host in (0, 1):
            stack.enter_context(swap(host))
            stack.enter_context(setting(host, f"{KSM}/run", 1))
            stack.enter_context(setting(host, f"{KSM}/use_zero_pages", host))
            stack.enter_context(setting(host, f"{KHUGEPAGED}/scan_sleep_millisecs", 200))
            stack.enter_context(background(host, "sh -c 'while echo 1 >/proc/sys/vm/compact_memory; do sleep 1; done'"))
        job, before = Job("churn 0"), [vmstat(0), vmstat(1)]
        for _ in range(moves):
            assert_precopied(job.move())
        job.end()
        for host in (0, 1):
            events = vmstat(host) - before[host]
            names = ("cow_ksm", "thp_collapse_alloc", "thp_split_page", "pswpout", "pswpin", "compact_isolated", "pgmigrate_success")
            counts = {name: events[name] for name in names}
            print(f"RESULT node{host + 1}: {counts}")
            assert min(counts.values()) >= moves // 10, counts


def without_tracking(job: Job, command: str) -> str:
    """Returns the output of a command during which the agent's write to clear_refs fails."""
    with changed(0, f"mount --bind /dev/full /proc/{job.pid}/clear_refs", f"umount /proc/{job.pid}/clear_refs"):
        return ask("run", 0, command)[1]


def with_shortage(job: Job) -> str:
    """Returns the output of a migration during which the destination seems to run short of memory."""
    shortage = "sed '/MemAvailable/s/[0-9]* kB/60000 kB/' /proc/meminfo >/run/meminfo && mount --bind /run/meminfo /proc/meminfo"
    with ExitStack() as stack:
        with slow_precopy(job, 1) as migration:
            stack.enter_context(changed(1, shortage, "umount --lazy /proc/meminfo && rm /run/meminfo"))
        return migration.communicate(timeout=PATIENCE)[0]


def errors() -> None:
    large, small = Job("idle 14"), Job("idle 4")
    for text, cause in ((without_tracking(large, large.migration()), "No space left"), (with_shortage(large), "too little memory")):
        assert all(part in text for part in ("downtime-exceeded", cause, "--strategy stop-and-copy")), text
    large.request("USR1")
    large.end()

    text = without_tracking(small, f"{TOOL} checkpoint {small.pid} /tmp/small.pmig && rm /tmp/small.pmig")
    assert all(part in text for part in ("precopy-failed", "No space left")), text
    report = small.arrive(with_shortage(small))
    assert [note for note in report["notes"] if "too little memory" in note], report
    small.end()


def limit() -> None:
    resident, arriving, set_limit = Job("idle 24"), Job("idle 16"), "systemctl set-property --runtime pmig.slice MemoryMax"
    with changed(1, f"{set_limit}=40M", f"{set_limit}=infinity"):
        resident.move()
        for options in ("--dry-run", "", "--strategy post-copy"):
            code, text = ask("run", 0, arriving.migration(options))
            resident.request("USR1")
            assert (code, "cgroup-memory" in text, "pmig.slice" in text) == (REFUSED, True, True), text

        # The cgroup of a service is known only once the destination has prepared it.
        unit = "/run/systemd/system/churned.service"
        install = f"printf '[Service]\\nType=forking\\nSlice=pmig.slice\\nExecStart={PROGRAM} idle 16\\n' >{unit}"
        remove = f"systemctl stop churned; rm {unit}"
        # Its slice must have the same settings on both hosts.
        start = f"{install}; {set_limit}=40M; systemctl start churned"
        with changed(1, install, remove), changed(0, start, f"{remove}; {set_limit}=infinity"):
            until(0, 'test -z "$(ls /proc/$(systemctl show -P MainPID churned)/fd)"')
            for strategy in ("auto", "stop-and-copy", "post-copy"):
                code, text = ask("run", 0, f"{TOOL} migrate --strategy {strategy} churned.service node2")
                assert (code, "cgroup-memory" in text) == (REFUSED, True), text
            run(0, "systemctl is-active churned")

        run(1, f"{set_limit}=60M")
        arriving.move()
        resident.request("USR1")
    resident.end()
    arriving.end()


main({scenario.__name__: scenario for scenario in (dropped_bits, migrating_pages, endurance, errors, limit)})
