#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""A user of Docker or podman, whose containers are migrated."""

import functools
import json
import re
import shlex
import subprocess

from home_harness import HERE, PATIENCE, TOOL, Terminal, ask, main, run, shell, until

PROGRAMS = "bash cat chmod chown ln ls mkdir mv rm redis-server sleep stat stty"
# Counts into its log and a file, until it gets SIGTERM.
COUNT = """trap 'exit 42' TERM; n=0; while :; do n=$((n + 1)); echo $n; echo $n >>/counted; sleep 0.5; done"""
FAULTS = [
    "source:prepare:end:kill",
    "destination:prepare:end:kill",
    "source:capture:end:kill",
    "source:transfer:error",
    "destination:rebuild:error",
    "destination:rebuild:end:kill",
    "source:rebuild:end:error",
    "source:commit:begin:kill",
    "source:commit:end:kill",
    "destination:commit:end:kill",
    "destination:thaw:kill",
    "source:thaw:kill",
]


def prepare(engine):
    """Makes the image `box` on the first host. podman does not send images."""
    if engine == "docker":
        for host in (0, 1):
            run(host, "systemctl start --no-block docker")
    run(0, f"{HERE}/make_root.sh /tmp/box {PROGRAMS} && echo old | tee /tmp/box/etc/changed >/tmp/box/etc/removed")
    if engine == "docker":
        for host in (0, 1):
            run(host, "systemctl start docker")
    run(0, f"tar -C /tmp/box -c . | {engine} import - box")
    if engine == "podman":
        for host in (0, 1):
            run(host, "rm -f /usr/sbin/criu")
        run(0, "podman save --quiet box >/shared/box.tar")
        run(1, "podman load --quiet --input /shared/box.tar")


def count(engine, options=""):
    run(0, f"{engine} run --detach --name box {options} box bash -c {shlex.quote(COUNT)}")


def move(source, options=""):
    # stderr follows, which says whose container root has named.
    return json.JSONDecoder().raw_decode(run(source, f"{TOOL} migrate --json {options} container:box node{2 - source}"))[0]


def wait_for_migration(host):
    run(host, 'while pgrep -f "pmigctl [m]igrate" >/dev/null; do sleep 0.5; done')


def is_refused(arguments, *texts):
    code, text = ask("run", 0, f"{TOOL} migrate --json {arguments} node2")
    assert code != 0 and all(one in text for one in texts), text


def containers(engine: str) -> str:
    """Returns a command that lists all containers but the fences."""
    return f"{engine} ps --all --format={{{{.ID}}}}:{{{{.Labels}}}} | grep -vF pmig.fence"


def is_fenced(engine: str, host: int, image: str) -> None:
    for command, expected in (("start box", "moved-by-pmig"), (f"run --name box {image} sleep 0", "already in use")):
        code, text = ask("run", host, f"{engine} {command}")
        assert code != 0 and expected in text, text


def has_nothing(engine, host):
    until(host, f'test -z "$({containers(engine)}; {engine} volume ls --quiet)" && ! pgrep "conmon|containerd-shim"')


def counts_on(engine, host):
    """Waits for another number. Each is in the container's file once."""
    before = len(run(host, f"{engine} exec box cat /counted").split())
    run(host, f"{engine} exec box bash -c 'until [[ $(cat /counted) = *{before + 1}* ]]; do sleep 0.1; done'")
    is_gapless(run(host, f"{engine} exec box cat /counted"))


def is_gapless(text):
    numbers = [int(word) for word in text.split()]
    assert numbers and numbers == list(range(1, len(numbers) + 1)), numbers


def commands(engine):
    prepare(engine)
    count(engine, "--restart always --memory 200m --pids-limit 50 --volume data:/data --publish 8080:80 --publish 81")
    run(0, f"{engine} exec box bash -c 'echo new >/etc/changed; rm /etc/removed; echo a >/data/file; echo b >/dev/shm/file'")
    settings = "{{.Name}} {{.State.Status}} {{.Config.Image}} {{.HostConfig.RestartPolicy.Name}} {{.HostConfig.Memory}}"
    files = "cat /etc/changed /data/file /dev/shm/file /etc/hostname /sys/fs/cgroup/{memory,pids}.max; ls /etc /dev"
    look = f"{engine} inspect --format '{settings}' box; {engine} port box | sort; {engine} exec box bash -c '{files}'"
    before = run(0, look)
    for source in (0, 1):
        move(source)
        until(1 - source, f"{engine} inspect box | grep -q always")
        assert (after := run(1 - source, look)) == before, (before, after)
        has_nothing(engine, source)
        is_fenced(engine, source, "box")
        counts_on(engine, 1 - source)
    assert run(0, f"{engine} stop box >/dev/null; {engine} wait box") == "42"
    is_gapless(run(0, f"{engine} logs box"))
    # It is an ordinary container by now.
    run(0, f"{engine} start box && {engine} exec box cat /data/file && {engine} rm --force box && {engine} volume rm data")
    has_nothing(engine, 0)


def terminal(engine):
    prepare(engine)
    stays_attached(engine, move)


def stays_attached(engine, mover):
    user = shell()
    user.type(f"{engine} run -it --rm --name box --env PS1='in'side'> ' box bash --norc; echo status=$?.\n")
    user.expect("inside> ")
    user.type("kept=7; echo kept=$kept.; cat\n")
    user.expect(r"kept=7\.")
    mover(0)
    user.type("after\n")
    user.expect(r"after\r*\nafter\r*\n")
    user.type("\x03")
    user.expect("inside> ")
    user.resize(31, 150)
    user.type('until [ "$(stty size)" = "31 150" ]; do sleep 0.1; done; echo "kept=$kept."\n')
    user.expect(r"kept=7\.")
    assert run(1, f"{engine} ps --format '{{{{.Names}}}}'") == "box"
    user.type("exit 9\n")
    assert user.expect(r"status=(\d+)\.")[1] == b"9", user.seen
    user.close()
    for host in (0, 1):
        has_nothing(engine, host)


def pipes(engine):
    prepare(engine)
    script = 'while read -r line; do echo "out $line"; echo "err $line" >&2; done; exit 9'
    pipe = subprocess.PIPE
    words = [engine, "run", "-i", "--rm", "--name", "box", "box", "bash", "-c", script]
    client = subprocess.Popen(words, stdin=pipe, stdout=pipe, stderr=pipe, bufsize=0)
    client.stdin.write(b"1\n")
    assert client.stdout.readline() == b"out 1\n"
    move(0)
    output, errors = client.communicate(b"2\n3\n", timeout=PATIENCE)
    assert (client.returncode, output, errors) == (9, b"out 2\nout 3\n", b"err 1\nerr 2\nerr 3\n"), (client.returncode, output, errors)
    for host in (0, 1):
        has_nothing(engine, host)


def detached_terminal(engine):
    """Nobody is attached while it moves."""
    prepare(engine)
    run(0, f"{engine} run -dit --name box --env PS1='in'side'> ' box bash --norc")
    for source in (0, 1):
        move(source)
    user = Terminal(engine, "attach", "box")
    user.type("sleep 1000 & jobs; fg\n")
    user.expect(r"Running[^\n]*\n[^\n]*sleep 1000")
    user.type("\x03")
    user.expect("inside> ")
    user.type("exit 9\n")
    assert run(0, f"{engine} wait box; {engine} rm box >/dev/null") == "9"
    user.close()


def podman_quadlet():
    prepare("podman")
    unit = "[Container]\\nImage=localhost/box\\nContainerName=box\\nVolume=/shared:/shared\\nExec=bash /shared/count\\n"
    unit += "[Service]\\nRestart=always\\nMemoryMax=300M"
    run(0, f"echo {shlex.quote(COUNT)} >/shared/count")
    generate = "rm -f /etc/systemd/system-generators/podman-system-generator; systemctl daemon-reload"
    run(0, f"mkdir -p /etc/containers/systemd; printf '{unit}' >/etc/containers/systemd/box.container; {generate}; systemctl start box")
    run(1, generate)
    look = "systemctl show box --property ActiveState,Restart,NRestarts,MemoryMax,DropInPaths; cat /proc/$(systemctl show box -P MainPID)/comm"
    before = run(0, look)
    for source, command in enumerate(("migrate box.service node2", "drain --to node1")):
        run(source, f"{TOOL} {command}" + source * " --cgroup /system.slice/box.service")
        until(1 - source, "! systemctl show box -P DropInPaths | grep zz-pmig")
        assert (after := run(1 - source, look)) == before, (before, after)
        counts_on("podman", 1 - source)
        has_nothing("podman", source)
        # The quadlet's file has only visited node2.
        complaint = source * "Failed to start box.service: Unit box.service not found.\n"
        assert (found := run(source, "systemctl start box 2>&1; systemctl show box -P ActiveState")) == f"{complaint}inactive", found
    run(0, "podman kill box")
    until(0, "systemctl show box -P NRestarts | grep -q 1 && systemctl --quiet is-active box")
    run(0, "systemctl stop box")
    has_nothing("podman", 0)


def podman_userns():
    prepare("podman")
    count("podman", "--uidmap 0:200000:65536")
    is_refused("container:podman/box", "container-kind", "--userns")
    counts_on("podman", 0)


def podman_pod():
    prepare("podman")
    run(0, "podman pod create --name lone --publish 8080:80 --memory 300m --label a=b --add-host far:10.1.2.3 --hostname inner")
    count("podman", "--pod lone")
    run(0, "podman create --pod lone --name other box true; podman exec box bash -c 'echo b >/dev/shm/file'")
    is_refused("container:box", "container-kind", "does not run")
    run(0, "podman rm other")
    run(1, "podman pod create --name lone")
    is_refused("container:box", "container-taken", "lone")
    run(1, "podman pod rm lone")
    look = "podman pod inspect --format '{{.State}} {{.Labels}} {{.MemoryLimit}} {{.InfraConfig.PortBindings}}' lone; "
    look += "podman inspect --format '{{.Id}} {{.NetworkSettings.IPAddress}} {{.NetworkSettings.MacAddress}}' box; "
    look += "podman exec box cat /dev/shm/file /proc/sys/kernel/hostname; podman exec box cat /etc/hosts"
    run(0, "podman exec box bash -c 'echo 10.1.2.4 added >>/etc/hosts'")
    before = run(0, look)
    for source in (0, 1):
        move(source)
        assert (after := run(1 - source, look)) == before, (before, after)
        has_nothing("podman", source)
        assert run(source, "podman pod ps --quiet") == ""
        counts_on("podman", 1 - source)
    assert run(0, "podman pod stop lone >/dev/null; podman wait box") == "42"
    run(0, "podman pod start lone && podman pod rm --force --time 0 lone")


# Counts with the redis of its pod: odd numbers over one connection, and each even one over a new one.
INCREMENT = "until exec 3<>/dev/tcp/127.0.0.1/6379; do sleep 0.5; done 2>/dev/null; "
INCREMENT += "next() { echo INCR n >&$1 && read -r n <&$1 && echo ${n:1:-1} >>/counted; }; "
INCREMENT += "while next 3 && next 4 4<>/dev/tcp/127.0.0.1/6379; do sleep 0.5; done"
POD_ADDRESS = "10.77.0.100"
POD_FAULTS = ["destination:rebuild:error", "source:commit:begin:kill", "source:commit:end:kill"]


def start_pod(options: str = "") -> None:
    run(0, f"ip address add {POD_ADDRESS}/24 dev eth0; podman pod create --name pair --publish {POD_ADDRESS}:6379:6379")
    run(0, f"podman run --detach --pod pair --name server {options} box redis-server --protected-mode no --save ''")
    run(0, f"podman run --detach --pod pair --name box {options} box bash -c {shlex.quote(INCREMENT)}")
    run(0, "podman exec server bash -c 'echo shared >/dev/shm/file'")
    counts_on("podman", 0)


def has_pod(host, podman="podman"):
    has_nothing(podman, 1 - host)
    until(1 - host, f'test -z "$({podman} pod ps --quiet)"')
    counts_on(podman, host)
    assert run(host, f"{podman} ps --format '{{{{.PodName}}}}' --pod").split() == 3 * ["pair"]
    assert run(host, f"for name in box server; do {podman} exec $name cat /dev/shm/file; done").split() == 2 * ["shared"]


def podman_pod_together():
    """Two containers with a connection between them, and a port on an address that moves."""
    prepare("podman")
    run(0, "mkdir /srv/pair && echo both >/srv/pair/file")
    start_pod("--volume /srv/pair:/data")
    code, text = ask("run", 0, f"{TOOL} checkpoint container:box /shared/box.pmig")
    assert code != 0 and "other containers" in text, text
    assert run(1, f"redis-cli -h {POD_ADDRESS} set key value") == "OK"
    move(0, f"--address {POD_ADDRESS}")
    has_pod(1)
    assert run(1, "for name in box server; do podman exec $name cat /data/file; done").split() == 2 * ["both"]
    assert run(0, f"redis-cli -h {POD_ADDRESS} get key") == "value"
    move(1, f"--address {POD_ADDRESS}")
    has_pod(0)


def podman_pod_one_copy():
    prepare("podman")
    start_pod()
    survives_faults("podman", POD_FAULTS, f"--address {POD_ADDRESS}", has_pod)


def docker_refusals():
    prepare("docker")
    run(0, "docker network create --subnet 10.91.0.0/24 lan")
    run(0, "mkdir /run/only; docker volume create shared; docker create --volume shared:/a box true")
    run(1, "docker volume create taken; docker network create --subnet 10.91.0.0/16 other")
    for options, *texts in [
        ("--cap-add NET_ADMIN", "container-kind", "CAP_NET_ADMIN"),
        ("--volume shared:/data", "container-kind", "is shared"),
        ("--volume taken:/data", "container-taken"),
        ("--volume /run/only:/data", "mount-missing"),
        ("--network lan", "subnet-taken"),
    ]:
        count("docker", f"--restart always {options}")
        is_refused("container:box", *texts)
        assert run(0, "docker inspect --format '{{.HostConfig.RestartPolicy.Name}} {{.State.Status}}' box") == "always running"
        run(0, "docker rm --force box")
    assert run(1, "docker ps --all --quiet; [ ! -e /run/only ]") == ""
    is_refused("container:box", "box")
    prepare("podman")
    for engine in ("docker", "podman"):
        count(engine, "--network none")
    is_refused("container:box", "ambiguous-name", "container:docker/box")
    user = Terminal(TOOL, "migrate", "container:box", "node2")
    user.expect(r"\[podman/docker\] ")
    user.type("podman\n")
    # Its progress would fill a terminal that nobody reads.
    user.expect("runs on node2", extra_seconds=600)
    counts_on("podman", 1)
    user.close()
    run(0, f"{TOOL} migrate container:docker/box node2")
    counts_on("docker", 1)


def one_copy(engine):
    prepare(engine)
    count(engine, "--restart always --volume data:/data")
    survives_faults(engine)


def survives_faults(engine, faults=FAULTS, options="", is_only_on=None):
    def has_container(host):
        has_nothing(engine, 1 - host)
        until(host, f"{engine} inspect box | grep -q always")
        counts_on(engine, host)

    here = 0
    for fault in faults:
        struck = 1 - here if fault.startswith("destination") else here
        ask("stop", struck)
        ask("start", struck, f"--fault {fault}")
        run(here, f"setsid --fork {TOOL} migrate {options} container:box node{2 - here} >/shared/told 2>&1 </dev/null")
        if fault.endswith(":kill"):
            ask("await-death", struck)
        else:
            wait_for_migration(here)
            ask("stop", struck)
        ask("start", struck)
        wait_for_migration(here)
        print(f"RESULT {fault}: {run(here, 'tail -n 1 /shared/told')}")
        if re.search("commit:end|thaw", fault):
            here = 1 - here
        (is_only_on or has_container)(here)
    run(here, f"{engine} rm --force box")


def checkpoint(engine):
    prepare(engine)
    count(engine, "--restart always --volume data:/data")
    run(0, f"{engine} exec box bash -c 'echo a >/data/file'")
    run(0, f"{TOOL} checkpoint --stop container:box /shared/box.pmig")
    has_nothing(engine, 0)
    is_fenced(engine, 0, "box")
    run(0, f"{TOOL} restore --detach /shared/box.pmig")
    counts_on(engine, 0)
    report = json.loads(run(0, f"{TOOL} drain --json --to node2"))
    assert report["moved"] == 1, report
    has_nothing(engine, 0)
    counts_on(engine, 1)
    assert run(1, f"{engine} exec box cat /data/file; {engine} stop box >/dev/null; {engine} wait box") == "a\n42"
    # podman's default log driver is journald, and the journal stays.
    earlier = run(0, "journalctl --output cat CONTAINER_NAME=box") if engine == "podman" else ""
    is_gapless(f"{earlier}\n{run(1, f'{engine} logs box')}")


if __name__ == "__main__":
    main(
        {"docker_refusals": docker_refusals, "podman_quadlet": podman_quadlet, "podman_pod": podman_pod, "podman_userns": podman_userns}
        | {"podman_pod_together": podman_pod_together, "podman_pod_one_copy": podman_pod_one_copy}
        | {
            f"{engine}_{scenario.__name__}": functools.partial(scenario, engine)
            for engine in ("docker", "podman")
            for scenario in (commands, terminal, pipes, detached_terminal, one_copy, checkpoint)
        }
    )
