#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Accounts, connections, databases and watches, as ordinary programs have them."""

import shlex
from collections.abc import Iterator
from contextlib import contextmanager

from home_harness import HERE, TOOL, ask, free_ports, main, run, until
from stock_containers import image

# With the priorities of a login.
AS_USER = "choom -n 0 -- nice -n $((-$(nice))) setpriv --reuid user --regid user --init-groups env -C /"
# Perl needs no module for these system calls: inotify_init and inotify_add_watch. It asks for all events, and logs IN_MODIFY.
WATCHER = r"""
mkdir $_ for "/layer", "/data/deep", "/other/deep";
open F, ">$_/file" for "/layer", "/data/deep", "/other/deep";
close F;
$fd = syscall 253;
$paths{syscall 254, $fd, $_, 0xfff} = $_ for @ARGV;
open EVENTS, "<&=$fd";
$| = 1;
print "ready\n";
while (sysread EVENTS, $events, 4096) {
    @fields = unpack "(l L x4 L/x)*", $events;
    while (($watch, $mask) = splice @fields, 0, 2) { print "$paths{$watch}\n" if $mask & 2 }
}
"""
# Echoes on a connection that it opens to node2, and on one that it accepts.
ECHO = r"""
socket $_, 2, 1, 0 for LISTENER, OUT;
bind LISTENER, pack "S n x12", 2, 7002;
listen LISTENER, 1;
connect OUT, pack "S n C4 x8", 2, 7001, 10, 77, 0, 12 or die $!;
accept IN, LISTENER;
$socket = fork ? IN : OUT;
send $socket, $data, 0 while sysread $socket, $data, 65536;
"""


def locked_user_is_refused() -> None:
    def is_refused(host: int, arguments: str, cause: str) -> None:
        code, text = ask("run", host, f"{AS_USER} {TOOL} {arguments}")
        assert code != 0 and "user-locked" in text and cause in text, text

    saved = "/home/user/job.pmig"
    pid = run(0, f"{AS_USER} setsid sleep 7087 </dev/null >/dev/null 2>&1 & echo $!")
    until(0, "pgrep -fx 'sleep 7087'")
    rule = "account required pam_succeed_if.so user != user"
    for lock, unlock, cause in [
        ("usermod --expiredate 1 user", "usermod --expiredate '' user", "expired"),
        ("usermod --shell /usr/sbin/nologin user", "usermod --shell /bin/bash user", "nologin"),
        (f"sed -i '1i {rule}' /etc/pam.d/sshd", "sed -i 1d /etc/pam.d/sshd", "failure"),
    ]:
        run(1, lock)
        try:
            is_refused(0, f"migrate {pid} node2", cause)
        finally:
            run(1, unlock)
    run(0, f"{AS_USER} {TOOL} checkpoint --stop {pid} {saved} && usermod --expiredate 1 user")
    try:
        is_refused(0, f"restore --detach {saved}", "expired")
    finally:
        run(0, "usermod --expiredate '' user")
    run(1, "grep '^user:!' /etc/shadow")
    run(0, f"{AS_USER} {TOOL} restore --detach {saved} && {AS_USER} {TOOL} migrate $(pgrep -fx 'sleep 7087') node2")
    run(1, "pkill -fx 'sleep 7087'")


@contextmanager
def service(program: str, host: int = 0) -> Iterator[str]:
    unit, path = f"{program}.service", f"/etc/systemd/system/{program}.service"
    settings = f"[Service]\\nStateDirectory={program}\\nExecStart={HERE}/state_programs.py {program}\\n"
    run(host, f"printf '{settings}' >{path} && systemctl start {unit}")
    try:
        yield unit
    finally:
        for each in (0, 1):
            print(ask("run", each, f"systemctl stop {unit}; journalctl --quiet --lines 9 --output cat --unit {unit}")[1])
            free_ports(each, unit)
            ask("run", each, f"{TOOL} set-aside --forget {unit}; rm -rf {path} /var/lib/{program}")


def counts_on(host: int, program: str) -> None:
    """Waits for three more rounds. None is missing or repeated."""
    path = f"/var/lib/{program}/count"
    until(host, f"test -s {path}")
    until(host, f"[ $(wc -l <{path}) -gt {int(run(host, f'wc -l <{path}')) + 2} ]")
    counts = run(host, f"cat {path}").split()
    assert counts == [str(count) for count in range(len(counts))], counts


def there_and_back(program: str) -> None:
    with service(program) as unit:
        counts_on(0, program)
        for source in (0, 1):
            run(source, f"{TOOL} migrate {unit} node{2 - source}")
            counts_on(1 - source, program)


def podman_watches_survive() -> None:
    directories = ["/etc", "/layer", "/data/deep", "/other/deep"]
    files = ["/etc/group", "/layer/file", "/data/deep/file", "/other/deep/file"]
    with image("podman", (0, 1), "perl"):
        command = f"tools perl -e {shlex.quote(WATCHER.replace(chr(10), ' '))} {' '.join(directories + files)}"
        run(0, f"podman run --detach --name box --network none --volume data:/data --volume other:/other {command}")
        try:
            until(0, "podman logs box | grep ready")
            run(0, f"{TOOL} migrate container:podman/box node2")
            run(1, f"podman exec box bash -c 'for file in {' '.join(files)}; do echo >>$file; done'")
            until(1, f"podman logs box | grep -x {files[-1]}")
            assert set(run(1, "podman logs box").split()) - {"ready"} == {*directories, *files}
        finally:
            for host in (0, 1):
                ask("run", host, f"podman rm --force --time 0 box; podman volume rm other; {TOOL} set-aside --forget container:podman/box")


def docker_connections_are_relayed() -> None:
    with image("docker", (0, 1), "perl"), service("echo_peer", 1):
        until(1, "ss -Htln sport 7001 | grep .")
        run(0, f"docker run --detach --name box --publish 7002:7002 tools perl -e {shlex.quote(ECHO.replace(chr(10), ' '))}")
        counts_on(1, "echo_peer")
        code, text = ask("run", 0, f"{TOOL} migrate --dry-run --home=never container:docker/box node2")
        assert code != 0 and "connection-routed" in text, text
        for source in (0, 1):
            run(source, f"{TOOL} migrate container:docker/box node{2 - source}")
            counts_on(1, "echo_peer")
        run(1, f"{TOOL} set-aside --forget container:docker/box")


if __name__ == "__main__":
    main(
        {
            "locked_user_is_refused": locked_user_is_refused,
            "own_connections_move": lambda: there_and_back("own_client"),
            "sqlite_goes_on_writing": lambda: there_and_back("database"),
            "podman_watches_survive": podman_watches_survive,
            "docker_connections_are_relayed": docker_connections_are_relayed,
        }
    )
