#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""A cluster of the previous release is upgraded, one host after the other, while its work is away."""

import json

from home_harness import (
    Evaluator,
    ask,
    main,
    main_pid,
    run,
    runs_only_on,
    start_orphan,
    until,
)

UNIT, SAVED, SERIES = "redis-server", "/var/tmp/upgrade.pmig", "/var/tmp/upgrade-series"


def downgrade(host: int) -> None:
    ask("stop", host)
    run(host, "install /pmig/previous/pmigctl /usr/sbin/ && install /pmig/previous/pmig-relay /usr/libexec/pmig/")
    run(host, "rmmod pmig && insmod /pmig/previous/pmig.ko")
    ask("start", host)


def upgrade(host: int) -> None:
    """Follows docs/install.md. The package restarts the agent."""
    before = run(host, "pmigctl --version")
    run(host, "dpkg --force-confold --install /pmig/packages/pmig_*.deb")
    assert run(host, "pmigctl --version") != before
    ask("booted", host)


def sleeper(host: int, seconds: int) -> int:
    pid = start_orphan(host, f"sleep {seconds}")
    until(host, f'grep -q "^230 " /proc/{pid}/syscall')
    return pid


def begin() -> tuple[int, Evaluator, int, int]:
    """Returns the PID of the drained service, the job that is away, and the PIDs of a saved and of a scheduled job."""
    for host in (0, 1):
        downgrade(host)
    run(0, f"systemctl enable --now {UNIT} && redis-cli set saved 1 && redis-cli save && redis-cli set unsaved 2")
    pid = main_pid(0, UNIT)
    job = Evaluator("/tmp")
    job("log = open('upgrade.log', 'ab', 0); log.write(b'home ') and None")
    job.move(1, "parent", "pipe")
    stopped, scheduled = sleeper(0, 7005), sleeper(0, 7006)
    run(0, f"pmigctl checkpoint --stop {stopped} {SAVED} && pmigctl checkpoint --every 1h {scheduled} {SERIES}")
    # The pipes of the job that is away would not outlast a shutdown.
    code, text = ask("run", 0, f"pmigctl drain --temporary --to node2 --service {UNIT}")
    assert code == 12 and "1 moved, 0 stayed" in text, text
    runs_only_on(1, UNIT, pid)
    run(1, "redis-cli set away 3 && redis-cli save")
    return pid, job, stopped, scheduled


def cluster() -> None:
    pid, job, stopped, scheduled = begin()
    upgrade(0)
    for host, command in ((0, f"migrate {scheduled} node2"), (0, "undrain --recall"), (1, f"migrate {UNIT}.service node1")):
        code, text = ask("run", host, f"pmigctl {command}")
        assert code != 0 and "[peer-version]" in text, text
        assert host == 1 or "install the same release of pmig on both hosts" in text, text
    runs_only_on(1, UNIT, pid)
    upgrade(1)

    job("log.write(b'away ')", 5)
    # The old host forwards its clients again.
    until(0, "test $(redis-cli get away) = 3")
    run(0, "pmigctl undrain --recall")
    runs_only_on(0, UNIT, pid)
    assert run(0, "redis-cli mget saved unsaved away").split() == ["1", "2", "3"]
    run(0, f"systemctl restart {UNIT} && test $(redis-cli get away) = 3")
    job.come_home()("log.write(b'back')", 4)
    job.end()
    assert run(0, "cat /tmp/upgrade.log") == "home away back"

    schedules = json.loads(run(0, "pmigctl --json schedules"))["schedules"]
    assert [(one["pid"], one["directory"]) for one in schedules] == [(scheduled, SERIES)], schedules
    run(0, f"pmigctl checkpoint --stop {scheduled} {SERIES}")
    for path, seconds in ((SAVED, 7005), (SERIES, 7006)):
        restored = json.loads(run(0, f"pmigctl --json restore {path}"))["pid"]
        assert restored in (stopped, scheduled)
        assert run(0, f"xargs -0 </proc/{restored}/cmdline && kill {restored}") == f"sleep {seconds}"


if __name__ == "__main__":
    main({"cluster": cluster})
