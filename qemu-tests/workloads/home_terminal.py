#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""A user at an interactive shell, whose jobs are migrated."""

import json
import re
import termios
from pathlib import Path

from home_harness import (
    JOB,
    NOBODY,
    TOOL,
    Moved,
    ask,
    main,
    run,
    shell,
    until,
    wait_for,
)

TIES = ("parent", "terminal")


def start(terminal, command):
    terminal.type(f"{command}\n")
    return Moved(int(terminal.expect(r"ready (\d+)\.")[1]))


def ends_with(terminal, status, command=""):
    terminal.type(f"{command}echo status=$?.\n")
    assert int(terminal.expect(r"status=(\d+)\.")[1]) == status, terminal.seen[-500:]


def job(hosts=(1, 2, 0), options=""):
    terminal = shell(*NOBODY)
    # Otherwise the kernel discards pending output at Ctrl-Z, with or without a migration.
    ends_with(terminal, 0, "stty noflsh; ")
    moved = start(terminal, f"{JOB} ticks")
    code, text = ask("run", 0, f"{TOOL} migrate --home=never {moved.pid} node2")
    assert code != 0 and "[controlling-terminal]" in text, text
    moved.options = options
    for turn, host in enumerate(hosts):
        moved.visit(host, *TIES)
        terminal.type(f"line{turn}\n")
        terminal.expect(rf"got line{turn} on node{host + 1}, tty True, parent {terminal.pid}\.")
        moved.wait_for_read()
        terminal.resize(30 + turn, 150)
        terminal.expect(rf"size {30 + turn}x150\.")
        terminal.type("\x1a")
        terminal.expect(r"Stopped[^\n]*\n.*prompt> ")
        moved.wait_for_state("T")
        ends_with(terminal, 148)
        terminal.type("fg\n")
        terminal.expect(r"tick \d+\.")
    # It depends on its home node alone.
    for host in hosts[:-1]:
        until(host, "! pgrep -r RSDT -x pmig-proxy")
    terminal.type("\x03")
    terminal.expect("prompt> ")
    ends_with(terminal, 130)
    moved.wait_for_end()
    ticks = [int(number) for number in re.findall(rb"tick (\d+)\.\r\n", terminal.seen)]
    assert ticks == list(range(1, len(ticks) + 1)), terminal.seen
    assert terminal.seen.count(b"line1\r\n") == 1, "input is echoed once"
    terminal.close()


def prebuilt():
    job((1, 0), "--strategy pre-copy")
    log = ask("log", 1, "")[1]
    assert "prebuilt=1 kept=1" in log, log


def background():
    terminal = shell()
    # A read in the background stops it, and what is typed meanwhile is the shell's.
    moved = start(terminal, f"{JOB} &")
    moved.wait_for_state("T")
    moved.move(1, *TIES)
    ends_with(terminal, 0, "true; ")
    terminal.type("fg\n")
    moved.wait_for_state("S")
    terminal.type("one\n")
    terminal.expect("got one on node2")
    terminal.type("\x04")
    terminal.expect(r"end of input\.")
    terminal.expect("prompt> ")
    ends_with(terminal, 0)

    terminal.type("nohup sleep 1000 >/dev/null 2>&1 & echo ready $!.\n")
    moved = Moved(int(terminal.expect(r"ready (\d+)\.")[1]))
    until(0, f"grep -qx sleep /proc/{moved.pid}/comm")
    moved.move(1, *TIES)
    assert run(0, f"ps -o args= -p {moved.home_pid}") == "sleep 1000"
    ends_with(terminal, 143, "kill -HUP %1; kill %1; wait %1; ")

    # A job under nohup outlives its login, and one without does not.
    kept = start(terminal, f"(trap '' HUP; exec {JOB} deaf) &").move(1, *TIES)
    lost = start(terminal, JOB).move(1, *TIES)
    terminal.close()
    lost.wait_for_end()
    kept.wait_for_state("S")
    run(0, f"kill {kept.home_pid}")
    kept.wait_for_end()


def screens():
    terminal = shell()
    before = termios.tcgetattr(terminal.master)
    terminal.type("(echo ready $BASHPID.; exec vim.tiny -n)\n")
    moved = Moved(int(terminal.expect(r"ready (\d+)\.")[1]))
    # It asks for the cursor's position.
    for row in (2, 3):
        terminal.expect(r"\x1b\[6n")
        terminal.type(f"\x1b[{row};2R")
    terminal.expect("~")
    terminal.type("ibefore ")
    terminal.expect("before")
    moved.move(1, *TIES)
    terminal.type("after\x1b:wq /tmp/home-vim\r")
    terminal.expect("prompt> ")
    assert run(0, "cat /tmp/home-vim; rm /tmp/home-vim") == "before after"
    assert termios.tcgetattr(terminal.master) == before

    terminal.type("(echo ready $BASHPID.; exec top)\n")
    moved = Moved(int(terminal.expect(r"ready (\d+)\.")[1]))
    terminal.expect("COMMAND")
    moved.move(1, *TIES)
    terminal.type("h")
    terminal.expect("Help for Interactive Commands")
    terminal.type("q")
    terminal.expect("COMMAND")
    terminal.type("q")
    terminal.expect("prompt> ")
    ends_with(terminal, 0)
    terminal.close()


def attach():
    for command, code in (("attach 4194000", "no-such-process"), ("sever 1", "no-relay")):
        refused = ask("run", 0, f"script -qec '{TOOL} {command}' /dev/null")
        assert refused[0] != 0 and f"[{code}]" in refused[1], refused
    terminal = shell(*NOBODY)
    moved = start(terminal, f"{JOB} ticks").move(1, *TIES)
    terminal.type("one\n")
    terminal.expect("got one on node2")
    (relay,) = json.loads(run(0, f"{TOOL} --json ties"))["relays"]
    assert relay == {"pid": moved.home_pid, "is_home": True, "peer": "node2", "connected": True, "ties": [*TIES, "files"]}, relay
    assert "still relayed" in ask("run", 1, f"script -qec '{TOOL} attach {moved.pid}' /dev/null")[1]
    run(0, f"{TOOL} sever {moved.home_pid}")
    until(1, 'test -z "$(ls /var/lib/pmig/ties)"')
    terminal.close()
    wait_for(lambda: not Path(f"/proc/{moved.home_pid}").exists(), "the hang-up to end the deputy")

    # It moves on with its terminal, here to where a user can be played.
    assert "served-severed" in run(1, f"! {TOOL} migrate {moved.pid} node1 2>&1")
    moved.options = "--copy-files"
    moved.move(0)
    stranger = shell("setpriv", "--reuid=1", "--regid=1", "--clear-groups")
    stranger.type(f"{TOOL} attach {moved.pid}\n")
    stranger.expect(r"is not yours \[permission-denied\]")
    stranger.close()
    terminal = shell(*NOBODY)
    terminal.type(f"{TOOL} attach {moved.pid}\n")
    terminal.expect(r"tick \d+\.")
    terminal.type("two\n")
    terminal.expect("got two on node1, tty True")
    terminal.type("\x1d")
    terminal.expect("detached")
    terminal.type(f"{TOOL} attach {moved.pid}\n")
    terminal.expect(r"tick \d+\.")
    terminal.type("\x03")
    moved.wait_for_end()
    terminal.expect("prompt> ")
    terminal.close()


main({"job": job, "prebuilt": prebuilt, "background": background, "screens": screens, "attach": attach})
