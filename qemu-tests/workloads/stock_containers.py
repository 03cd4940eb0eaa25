#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Checkpoints, supervisors and clients of containers."""

import contextlib
import functools
import json
import shlex
import subprocess
from pathlib import Path

from damage import damage_during_restore
from engines import has_nothing, is_fenced, move
from home_harness import (
    HERE,
    PATIENCE,
    TOOL,
    ask,
    main,
    refusals_of,
    run,
    try_pmigctl,
    until,
    wait_for,
)

WORK = Path("/srv/containers")
# Runs each line that is written to a FIFO.
SERVE = "trap exit TERM; mkfifo /data/in; exec 9<>/data/in; while read -r line <&9; do eval $line; done"
COMPOSE = {"services": {"box": {"image": "tools", "container_name": "box", "network_mode": "none", "command": "sleep 9999"}}}
SDK = """
import socket, subprocess, sys
subprocess.run("docker create --name box --network none tools sleep 9999".split(), check=True, stdout=subprocess.DEVNULL)
api = socket.socket(socket.AF_UNIX)
api.connect("/run/docker.sock")
api.sendall(b"POST /containers/box/attach?stream=1&stdout=1 HTTP/1.1\\r\\nHost: docker\\r\\n\\r\\n")
subprocess.run("docker start box".split(), check=True)
sys.stdout.buffer.write(api.makefile("rb").read())
"""


@contextlib.contextmanager
def image(engine, hosts=(0,), programs="sqlite3"):
    """Provides the image `tools`, which is the same on all hosts."""
    try:
        run(0, f"{HERE}/make_root.sh {WORK}/root bash mkfifo sleep {programs}")
        for host in hosts if engine == "docker" else ():
            run(host, "systemctl start docker")
        run(0, f"tar -C {WORK}/root -c . | {engine} import - tools")
        if engine == "podman" and 1 in hosts:
            run(0, f"podman save --quiet tools >{WORK}/tools.tar")
            with subprocess.Popen(["busybox", "httpd", "-f", "-p", "8099", "-h", WORK]) as server:
                code, text = ask("run", 1, "curl --silent --retry 9 --retry-connrefused node1:8099/tools.tar | podman load --quiet")
                server.kill()
            assert code == 0, text
        yield
    finally:
        for host in hosts:
            ask("run", host, f"{engine} kill box; {engine} rm --force box; {engine} volume rm data; {engine} rmi --force tools; rm -rf {WORK}")


def refused(arguments, code, *objects):
    """There must be no other refusal."""
    status, answer = try_pmigctl(0, f"{arguments} 2>/dev/null")
    found = sorted((refusal["code"], refusal["object"].split()[0]) for refusal in refusals_of(answer))
    assert status != 0 and found == [(code, name) for name in objects], answer


def stop_is_restorable(engine):
    def tell(line):
        (volume / "in").write_text(f"{line}; : >/data/done\n")
        wait_for((volume / "done").exists, line)
        (volume / "done").unlink()

    def query(statement):
        tell(f'echo "{statement};" >&7; read -r answer <&8; echo $answer >/data/answer')
        return (volume / "answer").read_text().strip()

    with image(engine):
        run(0, f"{engine} run --detach --name box --volume data:/data tools bash -c {shlex.quote(SERVE)}")
        volume, saved = Path(run(0, f"{engine} volume inspect --format '{{{{.Mountpoint}}}}' data")), WORK / "box.pmig"
        stop = f"checkpoint --stop container:{engine}/box {saved}"
        wait_for((volume / "in").exists, "the container")
        tell("coproc sqlite3 /data/db 2>&1; exec 7>&${COPROC[1]} 8<&${COPROC[0]}")
        assert query("create table t(n); insert into t values(1); select sum(n) from t") == "1"
        tell("echo kept >/data/fixed; exec 3</etc/hosts 4</data/fixed")
        for protected in (volume / "fixed", volume):
            run(0, f"chattr +i {protected}")
            try:
                code, text = ask("run", 0, f"{TOOL} {stop}")
                assert code == 4 and "[mount-kind]" in text and "/data (an immutable" in text, text
            finally:
                run(0, f"chattr -i {protected}")
        refused(stop, "file-unrestorable", "/etc/hosts")
        assert not saved.exists()
        tell("exec 3<&-")
        assert query("insert into t values(2); select sum(n) from t") == "3"
        run(0, f"{TOOL} {stop} && {TOOL} extract {saved} {WORK}/out")
        assert run(0, f"cd {WORK}/out/files/data; cat fixed; sqlite3 db 'select sum(n) from t'") == "kept\n3"
        is_fenced(engine, 0, "tools")
        run(0, f"{TOOL} restore --detach {saved}")
        assert query("insert into t values(4); select sum(n) from t") == "7"


def stop_needs_the_host():
    with image("docker"):
        run(0, f"docker run --detach --name box --network none --volume {WORK}/old:/data tools sleep 9999; mv {WORK}/old {WORK}/new")
        refused(f"checkpoint --stop container:docker/box {WORK}/box.pmig", "mount-missing", f"{WORK}/old")
    with image("podman"):
        run(0, "podman run --detach --name box --network none --cap-add NET_ADMIN tools sleep 9999")
        refused(f"checkpoint --stop container:podman/box {WORK}/box.pmig", "container-kind", "box")


@contextlib.contextmanager
def unit(engine, command, settings="Restart=always"):
    Path("/etc/systemd/system/box.service").write_text(f"[Service]\n{settings}\nKillSignal=KILL\nWorkingDirectory={WORK}\nExecStart={command}\n")
    try:
        run(0, "systemctl daemon-reload; systemctl start box")
        until(0, f'pgrep -fx "sleep 9999" && {engine} ps | grep -w box')
        yield
    finally:
        run(0, "systemctl stop box; rm /etc/systemd/system/box.service; systemctl reset-failed box; true")


def moves_with_its_unit(engine: str) -> None:
    """There and back. What the container has in /dev/shm would not survive a restart."""
    run(0, f"{engine} exec box bash -c ': >/dev/shm/first'")
    for source, destination in ((0, 1), (1, 0)):
        move(source)
        until(destination, "systemctl is-active box && ! systemctl show --property DropInPaths box | grep zz-pmig.conf")
        run(destination, f"{engine} exec box bash -c 'test -e /dev/shm/first'")
        # The unit file leaves the second host with the container.
        run(source, "{ systemctl start box || test ! -e /etc/systemd/system/box.service; } && ! systemctl is-active box")
        has_nothing(engine, source)
        is_fenced(engine, source, "tools")
    run(1, f"{TOOL} set-aside --forget container:{engine}/box")
    assert run(1, f"{engine} ps --all --quiet --filter name=box") == ""


def compose_unit():
    with image("docker", (0, 1)):
        run(1, f"mkdir -p {WORK}")
        (WORK / "compose.yaml").write_text(json.dumps(COMPOSE))
        with unit("docker", "docker compose up --detach", "Type=oneshot\nRemainAfterExit=yes\nExecStop=docker compose down -t 0"):
            moves_with_its_unit("docker")
        has_nothing("docker", 0)
        with unit("docker", "docker compose up"):
            refused(f"checkpoint --stop container:docker/box {WORK}/box.pmig", "container-supervised", "box.service")
            moves_with_its_unit("docker")
            run(0, "docker kill box")
            until(0, 'docker exec box bash -c "test ! -e /dev/shm/first"')


def client_units(engine):
    with image(engine, (0, 1)):
        run(1, f"mkdir -p {WORK}")
        with unit(engine, f"{engine} run --name box --network none tools sleep 9999"):
            # A container that moves with its unit leaves no deputy for another client.
            with subprocess.Popen([engine, "wait", "box"]) as client:
                until(0, f"{TOOL} explain container:{engine}/box 2>&1 | grep 'outside box.service.*container-awaited'")
                client.kill()
            moves_with_its_unit(engine)
        for command in [f"sh -c '{engine} start -a box; exit'", f"sh -c '{engine} start box; exec {engine} wait box'"]:
            ask("run", 0, f"{engine} kill box; {engine} stop -t 0 box")
            with unit(engine, command):
                refused(f"explain container:{engine}/box", "container-supervised", "box.service")


def waiting_client() -> None:
    """pmig cannot know this supervisor, so its client must go on waiting."""
    with image("podman", (0, 1)):
        run(0, "podman run --detach --name box --network none tools sleep 9999")
        client = subprocess.Popen(["podman", "wait", "box"], stdout=subprocess.PIPE)
        refused(f"checkpoint --stop container:podman/box {WORK}/box.pmig", "container-awaited", "box")
        move(0)
        until(1, 'pkill -KILL -f "^pmigctl container-attach"')
        deputy = run(0, "podman ps --quiet --filter name=box-pmig-deputy")
        until(0, f'podman logs {deputy} 2>&1 | grep "may still run on"')
        run(0, f"podman ps --quiet | grep {deputy}")
        assert client.poll() is None
        run(0, f"podman kill --signal TERM {deputy}")
        assert client.communicate(timeout=PATIENCE)[0] == b"255\n"
        has_nothing("podman", 0)
        run(1, "pgrep -fx 'sleep 9999'")


def stop_takes_helpers() -> None:
    """An orphan that shares a file position with the job is saved with it."""
    WORK.mkdir()
    try:
        job = f"exec 3>{WORK}/file; setsid --fork sleep 9999; exec sleep 9998"
        pid = run(0, f"cd /; setsid sh -c '{job}' </dev/null >/dev/null 2>&1 & echo $!")
        until(0, 'pgrep -fx "sleep 9998" && pgrep -fx "sleep 9999"')
        run(0, f"{TOOL} checkpoint --stop {pid} {WORK}/job.pmig && ! pgrep -fx 'sleep 9999'")
        run(0, f"{TOOL} restore --detach {WORK}/job.pmig && pkill -fx 'sleep 9999' && pkill -fx 'sleep 9998'")
    finally:
        run(0, f"rm -r {WORK}")


def sdk_client():
    with image("docker", (0, 1)):
        client = subprocess.Popen(["python3", "-c", SDK], stdout=subprocess.PIPE, bufsize=0)
        assert client.stdout is not None and client.stdout.readline() == b"box\n"
        move(0)
        run(1, "docker exec box bash -c 'echo from node2 >/proc/1/fd/1'")
        until(1, "! ls /run/pmig/attach-*")
        run(1, "docker kill box")
        assert b"from node2" in client.communicate(timeout=PATIENCE)[0]
        has_nothing("docker", 0)


def stdin_outlives_agent():
    with image("podman", (0, 1)):
        words = [*shlex.split("podman run -i --name box --network none tools bash -c"), "echo ready; read -r line; echo got $line; exit 9"]
        client = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
        assert client.stdout is not None and client.stdout.readline() == b"ready\n"
        ask("start", 1, "--fault destination:commit:end:kill")
        told = ask("run", 0, f"{TOOL} migrate container:podman/box node2")
        ask("await-death", 1)
        assert run(1, "systemctl show -P NRestarts pmig-agent") == "1", told
        output, _ = client.communicate(b"more\n", timeout=PATIENCE)
        assert (output, client.returncode) == (b"got more\n", 9), (output, client.returncode, told)
        assert run(1, "podman wait box") == "9"
        has_nothing("podman", 0)


def damage_kills_orphans():
    job = f"import os, time; os.system('sleep 9999 &'); data = os.urandom(20 << 20); open('{WORK}/ready', 'w'); time.sleep(9999)"
    saved = WORK / "job.pmig"
    WORK.mkdir()
    try:
        pid = run(0, f"cd /; setsid python3 -c {shlex.quote(job)} </dev/null >/dev/null 2>&1 & echo $!")
        wait_for((WORK / "ready").exists, "the job")
        run(0, f"{TOOL} checkpoint --stop session:{pid} {saved} && ! pgrep -fx 'sleep 9999'")
        whole = saved.read_bytes()
        for options in ("--detach", ""):
            saved.write_bytes(whole)
            text = damage_during_restore(saved, f"--clone {options}")
            assert "the job is killed" in text, text
            until(0, '! pgrep -fx "sleep 9999"')
    finally:
        run(0, f"rm -r {WORK}")


if __name__ == "__main__":
    main(
        {scenario.__name__: scenario for scenario in (stop_needs_the_host, compose_unit, sdk_client, stdin_outlives_agent, damage_kills_orphans)}
        | {"waiting_client": waiting_client, "stop_takes_helpers": stop_takes_helpers}
        | {
            f"{engine}_{scenario.__name__}": functools.partial(scenario, engine)
            for engine in ("docker", "podman")
            for scenario in (stop_is_restorable, client_units)
        }
    )
