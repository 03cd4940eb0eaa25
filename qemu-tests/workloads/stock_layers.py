#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""A container whose large writable layer is replicated while it writes there."""

import functools
import json
import shlex
from pathlib import Path

from home_harness import HERE, TOOL, ask, codes, main, run, until
from stock_volumes import (
    FILES,
    MAX_DOWNTIME_US,
    assert_same,
    has_nothing,
    look,
    pipe,
    remove,
    root_of,
    shell,
)

IDLE_FILES = 5000
# redis has its log, its data and its socket in the layer. The shell creates a file for each line, and rewrites one beside the libraries.
COMMAND = (
    "mkfifo /scratch/fifo; redis-server --port 0 --unixsocket /app/socket --appendonly yes --logfile log --dir /app &"
    " exec 3>>/app/lines 4<>/scratch/fifo;"
    " for ((n = 1; ; n++)); do echo $n >/app/$n; echo $n >/usr/lib/last; echo $n >&3; read -t 0.5 -u 4; done"
)


def start(engine: str) -> None:
    """The shell waits in select(2), which holds a reference to its FIFO."""
    for host in (0, 1) if engine == "docker" else ():
        run(host, "systemctl start docker")
    shell(f"""{HERE}/make_root.sh /tmp/layered bash redis-server mkfifo; cd /tmp/layered
        mkdir -p app m/{{directory,opaque}}; echo old | tee m/{{deleted,changed,stays}} m/opaque/deleted >m/directory/file
        tar -c . | {engine} import - layered &>/dev/null; rm -r /tmp/layered""")
    if engine != "docker":
        pipe(f"{engine} save --quiet layered", f"{engine} load --quiet")
    options = "--network none --stop-signal KILL --workdir /app --volume data:/data --tmpfs /scratch"
    run(0, f"{engine} run --detach --name box {options} layered bash -c {shlex.quote(COMMAND)}")


def redis(engine: str, host: int, command: str) -> str:
    client = f"redis-cli -s {root_of(engine, host)}/app/socket"
    until(host, f"{client} ping | grep PONG")
    return run(host, f"{client} {command}")


def assert_writes_on(host: int, root: str) -> None:
    lines = run(host, f"cat {root}/app/lines").split()
    assert lines == [str(number + 1) for number in range(len(lines))], lines
    assert run(host, f"cd {root}/app && cat {{1..{len(lines)}}}").split() == lines
    until(host, f'test "$(cat {root}/usr/lib/last)" -gt {len(lines)}')


def goes_there_and_back(engine: str) -> None:
    start(engine)
    root = root_of(engine, 0)
    files = "; ".join(text.format(n=number, id=7) for number, text in enumerate(FILES))
    shell(f"cd {root}/m; {files}; rm -r deleted opaque; mkdir opaque ../idle; echo new >>changed; ln changed linked; echo 1 >../data/file")
    for number in range(IDLE_FILES):
        Path(root, f"idle/{number}").write_text("x")
    before = look(0, f"{root}/m")
    assert redis(engine, 0, "incr moves") == "1"

    # The replica is in the container by then.
    ask("start", 1, "--fault destination:rebuild:error")
    code, text = ask("run", 0, f"{TOOL} migrate container:{engine}/box node2")
    assert code != 0 and "a fault was asked for in phase rebuild" in text, text
    has_nothing(engine, 1)
    for source in (0, 1):
        destination = 1 - source
        report = json.loads(ask("run", source, f"{TOOL} migrate --json container:{engine}/box node{2 - source} 2>/dev/null")[1])
        assert "error" not in report and not codes(report) & {"layer-walked", "container-remains"}, report
        print(f"RESULT a pause of {report['downtime_us']} us, {report['bytes']} bytes", *report["notes"], sep="; ", flush=True)
        assert report["downtime_us"] < MAX_DOWNTIME_US and not any("in the pause" in note for note in report["notes"])
        has_nothing(engine, source)
        root = root_of(engine, destination)
        assert_same(before, look(destination, f"{root}/m"))
        assert_writes_on(destination, root)
        assert redis(engine, destination, "incr moves") == str(source + 2)
        assert run(destination, f"cd {root}/idle && cat * ../data/file | wc -c") == str(IDLE_FILES + 2)
        # The engine reaches the layer through the container's mounts, and through its own.
        assert run(destination, f"{engine} exec box bash -c 'echo $(</m/changed)'") == "old new"
        assert run(destination, f"{engine} cp box:/m/linked - | tar -xO") == "old\nnew"
    run(0, f"{engine} restart box")
    assert redis(engine, 0, "get moves") == "3"
    assert_same(before, look(0, f"{root_of(engine, 0)}/m"))
    remove(engine, 0)
    for host in (0, 1):
        run(host, f"{engine} rmi layered")


if __name__ == "__main__":
    main({engine: functools.partial(goes_there_and_back, engine) for engine in ("docker", "podman")})
