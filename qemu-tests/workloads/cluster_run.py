#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""A user of `pmigctl run`."""

import os
import signal
import subprocess
import tempfile
from pathlib import Path

from cluster_harness import configure, ctl, decisions, offers, poll, wait_for_cluster
from home_harness import (
    JOB,
    NOBODY,
    PATIENCE,
    TOOL,
    ask,
    main,
    run,
    shell,
    start_orphan,
)

AWAY = f"{TOOL} run --on node2 --"


def user(directory, script, code=0):
    done = subprocess.run([*NOBODY, "bash", "-c", script], cwd=directory, input="", capture_output=True, text=True, check=False)
    assert done.returncode == code, done
    return done.stdout + done.stderr


def project():
    top = tempfile.TemporaryDirectory(dir="/srv")
    os.chown(top.name, 65534, 65534)
    return top


def basics():
    wait_for_cluster()
    assert user("/", f"echo in | {AWAY} sh -c 'cat; uname -n; exit 7'", 7) == "in\nnode2\n"
    assert "cannot run nonesuch" in user("/", f"{TOOL} run nonesuch", 127)
    assert "[unknown-host]" in user("/", f"{TOOL} run --on node9 uname", 6)
    assert user("/", f"SLURM_JOB_ID=1 {TOOL} run uname -n").startswith("node1\npmigctl: running here: jobs of Slurm")
    with project() as top, tempfile.TemporaryDirectory() as scratch:
        os.chmod(scratch, 0o777)
        assert user(top, f"{AWAY} sh -c 'uname -n | tee out >{scratch}/out'; cat out {scratch}/out") == "node2\nnode2\n"
        configure(0, "[balance]", 'users = ["nobody"]')
        assert user(top, f"mkdir sub && echo up >in && cd sub && {AWAY} sh -c 'cd ..; cat in >out; uname -n >>out'; cat ../out") == "up\nnode2\n"
        assert user(top, f"(echo a; {AWAY} sh -c 'cat; uname -n >&2'; cat; echo z) <in &>{scratch}/log; cat {scratch}/log") == "a\nup\nnode2\nz\n"
        # Only the environment names these directories.
        with project() as home:
            script = "'cat $INPUT >~/out; uname -n >>~/out'"
            assert user("/", f"export HOME={home} INPUT={top}/in; {AWAY} sh -c {script}; cat ~/out") == "up\nnode2\n"

    with subprocess.Popen([*AWAY.split(), "sh", "-c", "echo; exec sleep 999"], cwd="/", stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as job:
        assert job.stdout.readline() == b"\n"
        job.terminate()
        assert job.wait() == -signal.SIGTERM

    terminal = shell(*NOBODY)
    terminal.type(f"stty noflsh; {AWAY} {JOB} ticks\n")
    terminal.expect(r"ready \d+\.")
    listed = ctl(2, "ps")
    assert [(one["host"], one["ties"]) for one in listed["processes"]] == [("node2", ["parent", "terminal", "files"])], listed
    for turn in range(2):
        terminal.type("\x1a")
        terminal.expect(r"Stopped[^\n]*\n(?s:.*)prompt> ")
        terminal.type("fg\n")
        terminal.expect(r"ticks\r\n(?s:.*)tick \d+\.")
        terminal.type(f"line{turn}\n")
        terminal.expect(f"got line{turn} on node2, tty True")
    terminal.type("\x03")
    terminal.expect("prompt> ")
    terminal.type("echo status=$?.\n")
    terminal.expect(r"status=130\.")
    terminal.close()


def stays():
    for host in (1, 2):
        ask("kill", host)
        ask("start", host, "--fault destination:admit:error")
    wait_for_cluster()
    busy = [start_orphan(0, "taskset 1 nice sha1sum /dev/zero") for _ in range(6)]
    poll(lambda: offers(0)["node1"]["load"] >= 6, "the load")
    text = user("/", f"{TOOL} run uname -n")
    assert text.startswith("node1\npmigctl: running here: no cheaper host can take the process (node2: ") and "; node3: " in text, text
    # Each fault comes once.
    assert user("/", f"{TOOL} run uname -n") in ("node2\n", "node3\n")
    run(0, f"kill {' '.join(map(str, busy))}")


def make():
    configure(0, "[balance]", 'users = ["nobody"]')
    wait_for_cluster()
    with project() as top:
        names = [f"f{number}" for number in range(8)]
        files = {f"{name}.c": f'#include "all.h"\nint {name}(void) {{ return BASE + {name[1:]}; }}\n' for name in names}
        files["all.h"] = "#define BASE 10\n" + "".join(f"int {name}(void);\n" for name in names)
        files["main.c"] = f'#include "all.h"\nint main(void) {{ return {"() + ".join(names)}(); }}\n'
        files["Makefile"] = f"CFLAGS = -O2 -g\nmain: main.o {'.o '.join(names)}.o\n"
        for name, text in files.items():
            Path(top, name).write_text(text)
        user(top, "make -j2 CC=gcc && mv main alone && rm *.o")
        text = user(top, f"make -j8 CC='{TOOL} run -- gcc' && cmp main alone && ./main", 108)
        # Eight jobs at once may find an agent busy.
        assert all("running here" in line and "busy" in line for line in text.splitlines() if "pmigctl:" in line), text
    assert {one["peer"] for one in decisions(0) if not one["failure"]} == {"node2", "node3"}, decisions(0)


def faults():
    log = Path("/shared/runs")
    for host, side, phases in ((0, "source", "transfer commit commit:end release"), (1, "destination", "rebuild:end thaw thaw:end")):
        for phase in phases.split():
            ask("kill", host)
            ask("start", host, f"--fault {side}:{phase}:kill")
            wait_for_cluster()
            log.write_text("")
            command = [*AWAY.split(), "sh", "-c", "uname -n >>runs; exit 77"]
            job = subprocess.Popen(command, cwd=log.parent, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
            ask("await-death", host)
            ask("start", host)
            told, runs = job.communicate(timeout=PATIENCE)[0], log.read_text().split()
            print(f"{side}:{phase}: exit {job.returncode}, ran on {runs}")
            assert len(runs) == (job.returncode == 77), (side, phase, told)
            if phase in ("release", "thaw:end"):
                assert runs == ["node2"], (side, phase, told)
            assert (b"has not confirmed" in told) == (phase == "thaw:end"), (side, phase, told)
            assert runs == ["node2"] or b"pmigctl: " in told, (side, phase, told)


main({"basics": basics, "faults": faults, "make": make, "stays": stays})
