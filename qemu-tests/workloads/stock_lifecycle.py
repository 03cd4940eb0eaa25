#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""An administrator, or an accident, acts on a service while it moves. systemd must do what it does without a migration."""

import itertools
import random
from pathlib import Path
from typing import NamedTuple

from home_harness import ask, main, run, until, wait_for

LOG = "/run/lifecycle.log"
UNIT = f"""[Unit]
StartLimitIntervalSec=0
[Service]
ExecStart=/bin/bash -c 'trap "echo reloaded >>{LOG}" HUP; trap "exit 0" TERM; echo started >>{LOG}; sleep infinity & while :; do wait; done'
ExecReload=/bin/sh -c 'kill -HUP $MAINPID'
ExecStop=/bin/sh -c 'echo stopping >>{LOG}'
ExecStopPost=/bin/sh -c 'echo ended-by-$$SERVICE_RESULT >>{LOG}'
Restart=always
LimitCORE=0
"""
ACTS = {
    "crash": "systemctl kill --kill-whom main --signal ABRT lifecycle",
    "kill": "systemctl kill --kill-whom main --signal KILL lifecycle",
    "stop": "systemctl --no-block stop lifecycle",
    "restart": "systemctl --no-block restart lifecycle",
    "reload": "systemctl --no-block reload lifecycle",
}
# The last line that each act logs.
ENDINGS = {"crash": "started", "kill": "started", "stop": "ended-by-success", "restart": "started", "reload": "reloaded"}
# The source waits at the beginning of each. At `thaw` it has committed, and has yet to say so.
BEFORE_COMMIT = ("prepare", "precopy", "freeze", "capture", "transfer", "rebuild", "commit")
PHASES = (*BEFORE_COMMIT, "thaw", "release")
HOLD_MS = 2500
SETTLED = "! systemctl show -p Job -p DropInPaths -p ActiveState lifecycle | grep -E 'Job=.|zz-pmig.conf|ing$'"


class Trial(NamedTuple):
    act: str
    phase: str
    is_on_source: bool


# The active states of both hosts, the owner's first, and what the unit's commands have logged on either.
Outcome = tuple[list[str], list[str]]
UNDISTURBED: Outcome = (["active", "inactive"], [])


def start(host: int) -> None:
    until(host, f"systemctl start lifecycle && pgrep --cgroup /system.slice/lifecycle.service -x sleep && : >{LOG}")
    run(1 - host, f": >{LOG}")


def outcome(owner: int) -> Outcome:
    found = [run(host, f"systemctl is-active lifecycle; cat {LOG}").split() for host in (owner, 1 - owner)]
    return [words[0] for words in found], [word for words in found for word in words[1:]]


def without_migration(owner: int, act: str) -> Outcome:
    start(owner)
    run(owner, ACTS[act])
    until(owner, f"grep -qx {ENDINGS[act]} {LOG} && {SETTLED}")
    return outcome(owner)


def during_migration(source: int, trial: Trial, usual: Outcome) -> int:
    """Returns the owner afterwards. An act on the host that does not run the service must not disturb it."""
    start(source)
    ask("start", source, f"--fault source:{trial.phase}:delay={HOLD_MS}")
    migrate = f"pmigctl migrate lifecycle.service node{2 - source} >/run/lifecycle.out 2>&1; echo $? >/run/lifecycle.status"
    run(source, f"rm -f /run/lifecycle.status; setsid --fork sh -c '{migrate}' </dev/null &>/dev/null")
    is_held = f"pmigctl status | grep -qw {trial.phase}"
    until(source, is_held)
    ask("run", source if trial.is_on_source else 1 - source, ACTS[trial.act])
    run(source, is_held)
    until(source, "test -s /run/lifecycle.status")
    status, _, text = run(source, "cat /run/lifecycle.status /run/lifecycle.out").partition("\n")
    assert status in ("0", "10"), (trial, status, text)
    owner = 1 - source if status == "0" else source
    is_on_owner = trial.phase in BEFORE_COMMIT if trial.is_on_source else trial.phase == "release"
    if is_on_owner and trial.is_on_source and trial.act == "kill":
        assert "lifecycle.service has ended meanwhile" in text, text
    expected = usual if is_on_owner else UNDISTURBED
    for host in (0, 1):
        until(host, SETTLED)
    try:
        wait_for(lambda: outcome(owner) == expected, "systemd")
    except AssertionError as error:
        journals = [run(host, "journalctl -n 25 -u lifecycle") for host in (0, 1)]
        raise AssertionError((trial, outcome(owner), expected, text, journals)) from error
    print(f"RESULT {trial}: exit {status}", flush=True)
    return owner


def play(trials: list[Trial]) -> None:
    Path("/etc/systemd/system/lifecycle.service").write_text(UNIT)
    owner, usual = 0, {}
    for trial in trials:
        if trial.act not in usual:
            usual[trial.act] = without_migration(owner, trial.act)
        owner = during_migration(owner, trial, usual[trial.act])
    if owner == 1:
        start(1)
        run(1, "pmigctl migrate lifecycle.service node1")
    run(0, "systemctl stop lifecycle && rm /etc/systemd/system/lifecycle.service")


def sample(seed: int, count: int) -> None:
    """A count of 0 stands for all combinations."""
    trials = list(itertools.starmap(Trial, itertools.product(ACTS, PHASES, (True, False))))
    play(random.Random(seed).sample(trials, count or len(trials)))


def known_faults() -> None:
    on_source = [("crash", "precopy"), ("kill", "commit"), ("restart", "transfer"), ("stop", "capture"), ("crash", "capture"), ("kill", "thaw")]
    on_source.append(("restart", "commit"))
    play([*(Trial(act, phase, True) for act, phase in on_source), Trial("kill", "thaw", False), Trial("restart", "release", False)])


def deactivating() -> None:
    """First its main process outlasts the stop, and then only a child."""
    script = "trap '' TERM; sleep infinity & wait"
    run(0, f'systemd-run --unit lingering -p TimeoutStopSec=infinity bash -c "{script}"')
    until(0, "pgrep --cgroup /system.slice/lingering.service -x sleep")
    for step in ("--no-block stop", "kill --kill-whom main --signal KILL"):
        run(0, f"systemctl {step} lingering")
        until(0, "test $(systemctl is-active lingering) = deactivating")
        code, text = ask("run", 0, "pmigctl migrate lingering.service node2")
        assert code == 4 and "service-busy" in text and "service-parted" not in text, (code, text)
    run(0, "systemctl kill --signal KILL lingering")
    until(0, "systemctl reset-failed lingering; ! systemctl cat lingering")


if __name__ == "__main__":
    main({"sample": sample, "known_faults": known_faults, "deactivating": deactivating})
