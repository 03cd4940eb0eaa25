#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""A user whose rootless podman containers and bwrap sandboxes are migrated, by root and by himself."""

import json
import shlex
import socket

from engines import (
    COUNT,
    INCREMENT,
    PROGRAMS,
    counts_on,
    has_nothing,
    has_pod,
    is_gapless,
    is_refused,
    move,
    stays_attached,
    survives_faults,
)
from home_harness import HERE, TOOL, Terminal, ask, main, migrate, run, until

# Runs its arguments as in a session of the user.
AS_USER = "/usr/local/bin/as-user"
PODMAN = f"{AS_USER} podman"
# As a database does: another UID, with its working directory and an open file in a directory that only it can enter.
DATABASE = "cd /data/private; exec 3>>log; n=0; while :; do n=$((n + 1)); echo $n >&3; sleep 0.5; done"


def boot(host):
    """Does what udev would."""
    run(host, "modprobe tun && chmod 666 /dev/net/tun && loginctl enable-linger user && systemctl start user@1000")


def prepare_user():
    script = '#!/bin/sh\\ncd /home/user; exec choom -n 0 -- runuser -u user -- env XDG_RUNTIME_DIR=/run/user/1000 "$@"'
    for host in (0, 1):
        run(host, f"rm -f /usr/sbin/criu; printf '{script}' >{AS_USER}; chmod +x {AS_USER}")
        boot(host)


def prepare():
    prepare_user()
    run(0, f"{HERE}/make_root.sh /tmp/box {PROGRAMS} id setpriv && echo old | tee /tmp/box/etc/changed >/tmp/box/etc/removed")
    run(0, f"tar -C /tmp/box -c . | {PODMAN} import - box && {PODMAN} save --quiet box >/shared/box.tar")
    run(1, f"{PODMAN} load --quiet </shared/box.tar")


def start(host, options="", before=""):
    run(host, f"{PODMAN} run --detach --name box {options} box bash -c {shlex.quote(before + COUNT)}")


def inside(host, script):
    return run(host, f"{PODMAN} exec box bash -c {shlex.quote(script)}")


def move_himself(source):
    return migrate(source, "container:box", prefix=AS_USER)


def redis(host, command):
    return run(1 - host, f"redis-cli -h node{host + 1} -p 8080 {command}")


def moves():
    prepare()
    before = "mkdir -m 700 /data/private; chown 999:999 /data/private; "
    before += f"setpriv --reuid 999 --regid 999 --clear-groups bash -c {shlex.quote(DATABASE)} & "
    before += "redis-server --port 80 --protected-mode no --save '' --unixsocket /run/redis --logfile /var/log/redis & "
    start(0, "--restart always --memory 200m --volume data:/data --publish 8080:80", before)
    until(1, "redis-cli -h node1 -p 8080 set key value | grep -q OK")
    inside(0, "echo new >/etc/changed; rm /etc/removed; rm -r /tmp; mkdir /tmp; echo b >/dev/shm/file; chown 7:8 /etc/changed")
    inside(0, "echo 10.1.2.3 far >>/etc/hosts; echo nameserver 198.51.100.53 >/etc/resolv.conf")
    settings = "{{.Id}} {{.State.Status}} {{.HostConfig.RestartPolicy.Name}} {{.HostConfig.Memory}}"
    files = "cat /etc/changed /dev/shm/file /etc/hostname /proc/1/uid_map /sys/fs/cgroup/memory.max; ls /etc /dev; "
    files += "grep far /etc/hosts; cat /etc/resolv.conf; "
    files += "stat -c '%n %u %g %a' /etc/changed /tmp /data /data/private{,/log} /run/redis"
    status = f"grep -E '^(Uid|Gid|Cap|Seccomp)' /proc/$({PODMAN} inspect --format '{{{{.State.Pid}}}}' box)/status"
    is_his = f"[ /proc/$({PODMAN} inspect --format '{{{{.State.Pid}}}}' box)/ns/user -ef /proc/$(pgrep -x catatonit)/ns/user ]"

    def look(host):
        return run(host, f"{PODMAN} inspect --format '{settings}' box; {status}; {is_his}"), inside(host, files), redis(host, "get key")

    expected = look(0)
    for source, mover in enumerate((move, move_himself)):
        mover(source)
        until(1 - source, f"{PODMAN} inspect box | grep -q always")
        assert (after := look(1 - source)) == expected, (expected, after)
        has_nothing(PODMAN, source)
        counts_on(PODMAN, 1 - source)
        is_gapless(inside(1 - source, "cat /data/private/log"))
    for host in (0, 1):
        until(host, "! ls /var/lib/pmig/workloads | grep -F box.json")
    assert run(0, f"{PODMAN} stop box >/dev/null; {PODMAN} wait box") == "42"
    run(0, f"{PODMAN} start box && {PODMAN} rm --force --time 0 box && {PODMAN} volume rm data")


def keep_id():
    """Its user namespace is nested in podman's. A drain takes it, and leaves podman's helpers."""
    prepare()
    start(0, "--userns keep-id --workdir /tmp --entrypoint '' --user root", "setpriv --reuid 1000 sleep 10000 & ")
    expected = inside(0, "cat /proc/1/uid_map")
    report = json.loads(run(0, f"{TOOL} drain --json --to node2"))
    assert report["moved"] == 1, report
    assert inside(1, "cat /proc/1/uid_map") == expected
    run(1, "pgrep --uid user --full '^sleep 10000'")
    has_nothing(PODMAN, 0)
    counts_on(PODMAN, 1)


def save(host):
    start(host, "--volume data:/data")
    inside(host, "echo a >/data/file; chown 999 /data/file")
    run(host, f"{AS_USER} {TOOL} checkpoint --stop container:box box.pmig")
    has_nothing(PODMAN, host)


def restore(host):
    run(host, f"{AS_USER} {TOOL} restore --detach box.pmig")
    counts_on(PODMAN, host)
    assert inside(host, "cat /data/file; stat -c %u /data/file") == "a\n999"


def reboot():
    """On the second host, since this script runs on the first."""
    prepare()
    save(1)
    ask("stop", 1)
    run(1, "sync")
    ask("crash", 1)
    boot(1)
    restore(1)


def refusals():
    prepare()
    for host, mode in enumerate((644, 600)):
        run(host, f"mkdir -p /srv/host; echo secret >/srv/host/file; chmod {mode} /srv/host/file; touch -d 2020-01-01 /srv/host/file")
    before = "exec 3</host/file; redis-server --port 80 --protected-mode no --save '' & "
    start(0, "--volume /srv/host:/host --volume data:/data --publish 8080:80", before)
    until(1, "redis-cli -h node1 -p 8080 ping | grep -q PONG")
    with socket.create_connection(("127.0.0.1", 8080)) as client:
        client.sendall(b"ping\r\n")
        assert client.recv(7) == b"+PONG\r\n"
        is_refused("container:podman@user/box", "container-kind", "pasta")
    pid = run(0, f"{PODMAN} inspect --format '{{{{.State.Pid}}}}' box")
    code, text = ask("run", 0, f"runuser -u nobody -- {TOOL} migrate {pid} node2")
    assert code != 0 and "not yours" in text, text
    run(1, "loginctl disable-linger user")
    is_refused(pid, "container-tool", "enable-linger")
    boot(1)
    # Root would copy what the user cannot read.
    run(0, f"install -m 600 /srv/host/file {(volume := '/home/user/.local/share/containers/storage/volumes/data/_data')}")
    is_refused(pid, "mount-kind", "/data/file")
    run(0, f"rm {volume}/file")
    # Root would open what he cannot open there.
    is_refused(pid, "/host/file")
    has_nothing(PODMAN, 1)
    counts_on(PODMAN, 0)
    run(0, f"{PODMAN} rm --force --time 0 box")


def terminal():
    prepare()
    stays_attached(PODMAN, move_himself)


SANDBOX = "--ro-bind /usr /usr --symlink usr/bin /bin --symlink usr/lib /lib --symlink usr/lib64 /lib64 --proc /proc --dev /dev "
SANDBOX += "--tmpfs /tmp --bind /shared/oracle /mnt --unshare-all --hostname box"
# Answers each question in /mnt with what it evaluates to.
ORACLE = 'echo kept >/tmp/closed; exec 3<>/tmp/open; echo 1 >&3; while :; do [ ! -e /mnt/ask ] || { eval "$(</mnt/ask)" >/mnt/new 2>&1; '
ORACLE += "rm /mnt/ask; mv /mnt/new /mnt/told; }; sleep 0.2; done"


def sandbox():
    """One with its own root, and one with the host's. Each is named by the bwrap that its user has started."""
    prepare_user()
    run(0, f"install -d -m 777 /shared/oracle; echo {shlex.quote(ORACLE)} >/shared/oracle/script")

    def told(question):
        run(0, f"cd /shared/oracle; rm -f told; echo {shlex.quote(question)} >question; mv question ask")
        until(0, "ls /shared/oracle | grep -q told")
        return run(0, "cat /shared/oracle/told")

    look = "id -u; cat /proc/sys/kernel/hostname; echo $$; cat /proc/self/uid_map /tmp/closed /proc/$$/fdinfo/3 | grep -v ^[mi]n; touch /usr/x; ls /tmp /dev; "
    look += "grep -E '^(Cap|NoNew)' /proc/$$/status; cut -d: -f1 /proc/net/dev; cut -d' ' -f5,6 /proc/self/mountinfo | grep -E '^/(usr|tmp)? '"
    whole = "--ro-bind / / --proc /proc --dev /dev --tmpfs /tmp --bind /shared/oracle /mnt --unshare-pid --unshare-uts --hostname whole"
    for options in (SANDBOX, whole):
        run(0, f"{AS_USER} setsid --fork bwrap {options} bash /mnt/script </dev/null >/dev/null 2>&1")
        expected = told(look)
        for source, prefix in enumerate(("", AS_USER)):
            run(source, f"{prefix} {TOOL} migrate $(pgrep --oldest -x bwrap) node{2 - source}")
            until(source, "! pgrep -x bwrap")
            assert (after := told(look)) == expected, (expected, after)
        run(0, f"{AS_USER} {TOOL} checkpoint --stop $(pgrep --oldest -x bwrap) box.pmig")
        until(0, "! pgrep -x bwrap")
        run(0, f"{AS_USER} {TOOL} restore --detach box.pmig; rm /home/user/box.pmig")
        assert json.loads(run(0, f"{TOOL} drain --json --user user --to node2"))["moved"] == 1
        assert told("echo 2 >&3; cat /tmp/open") == "1\n2"
        run(0, "echo 'rm /mnt/ask; exit' >/shared/oracle/ask")
        until(1, "! pgrep -x bwrap")
    waited = Terminal(AS_USER, "sh", "-c", f"bwrap {SANDBOX} bash /mnt/script </dev/null >/dev/null 2>&1; echo status=$?.")
    assert told("echo there") == "there"
    is_refused("$(pgrep --oldest -x bwrap)", "container-kind", "--home=never")
    run(0, "echo 'rm /mnt/ask; exit 9' >/shared/oracle/ask")
    waited.expect(r"status=9\.")
    waited.close()


def pod():
    """Two containers with a connection between them, and a published port."""
    prepare()
    run(0, f"{PODMAN} pod create --name pair --publish 8080:6379")
    run(0, f"{PODMAN} run --detach --pod pair --name server box redis-server --protected-mode no --save ''")
    run(0, f"{PODMAN} run --detach --pod pair --name box box bash -c {shlex.quote(INCREMENT)}")
    run(0, f"{PODMAN} exec server bash -c 'echo shared >/dev/shm/file'")
    assert redis(0, "set key value") == "OK"
    move_himself(0)
    has_pod(1, PODMAN)
    assert redis(1, "get key") == "value"


def one_copy():
    prepare()
    start(0, "--restart always --volume data:/data")
    survives_faults(PODMAN)


if __name__ == "__main__":
    main({f"rootless_{scenario.__name__}": scenario for scenario in (moves, keep_id, reboot, refusals, terminal, sandbox, pod, one_copy)})
