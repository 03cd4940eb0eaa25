#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""An administrator who moves Debian's packaged services between stock servers."""

import json
import subprocess
from pathlib import Path

from home_harness import (
    PATIENCE,
    align_accounts,
    ask,
    free_ports,
    is_refused,
    main,
    main_pid,
    run,
    runs_only_on,
    until,
    wait_for,
)

ACTIVATED = """import os, select, socket
listeners = [socket.socket(fileno=fd) for fd in (3, 4)]
while True:
    with select.select(listeners, [], [])[0][0].accept()[0] as client:
        client.recv(999)
        client.sendall(b"HTTP/1.0 200 OK\\r\\n\\r\\n" + os.environ["INVOCATION_ID"].encode())
"""


def stop_at_home(unit: str, pid: int) -> None:
    """Only its owner can start a service, and later cases do that on the first host."""
    run(1, f"pmigctl migrate {unit}.service node1")
    runs_only_on(0, unit, pid)
    run(0, f"systemctl stop {unit}")


def drain_redis() -> None:
    unit = "redis-server"
    # The image lacks the link in multi-user.target.wants, but has the unit's alias, which systemd takes for "enabled".
    run(1, f"systemctl disable --no-reload {unit} && ! systemctl is-enabled {unit}")
    run(0, f"systemctl enable --now {unit} && redis-cli set saved 1 && redis-cli save && redis-cli set unsaved 2")
    pid, dump = main_pid(0, unit), "sha256sum /var/lib/redis/dump.rdb"
    saved = run(0, dump)
    report = json.loads(run(0, f"pmigctl --json drain --to node2 --service {unit}"))
    assert report["moved"] == 1, report
    runs_only_on(1, unit, pid)
    assert run(1, dump) == saved
    assert run(1, "redis-cli mget saved unsaved").split() == ["1", "2"]
    run(0, "pmigctl undrain")
    assert run(1, f"systemctl is-enabled {unit}") == "enabled"
    run(0, f"systemctl start {unit} && test ! -e /var/lib/redis/dump.rdb")
    assert main_pid(0, unit) == 0


def drain_and_take_back() -> None:
    unit = "redis-server"
    drain_redis()
    until(0, f"systemctl show --property Description {unit} | grep moved.to")
    run(1, f"systemctl stop {unit}")
    # As a boot does.
    for host in (0, 1):
        run(host, "systemctl start multi-user.target")
    assert main_pid(0, unit) == 0 and run(1, "redis-cli get unsaved") == "2"
    run(1, f"systemctl stop {unit}")
    run(0, f"pmigctl set-aside --take-back {unit}.service && systemctl start {unit}")
    assert run(0, "redis-cli get saved") == "1"
    for host in (0, 1):
        run(host, f"systemctl disable --now {unit} && rm /var/lib/redis/dump.rdb")


def triggers() -> None:
    def instance(host: int) -> str:
        by_port, by_path = (run(host, f"curl -sS {options} 127.0.0.1:7411") for options in ("", "--unix-socket /run/activated.sock"))
        assert by_port == by_path, (by_port, by_path)
        return by_port

    units = {
        "service": "[Service]\nExecStart=/usr/bin/python3 /usr/local/bin/activated\n",
        "socket": "[Socket]\nListenStream=0.0.0.0:7411\nListenStream=/run/activated.sock\n[Install]\nWantedBy=sockets.target\n",
        "timer": "[Timer]\nOnActiveSec=1d\n",
    }
    Path("/usr/local/bin/activated").write_text(ACTIVATED)
    for kind, text in units.items():
        Path(f"/etc/systemd/system/activated.{kind}").write_text(text)
    run(0, "systemctl enable --now activated.socket && systemctl start activated.timer")
    for source, destination in ((0, 1), (1, 0)):
        before = instance(source)
        run(source, f"pmigctl migrate activated.service node{destination + 1}")
        assert instance(destination) == instance(source) == before
        until(source, "! systemctl is-active activated.service activated.socket activated.timer")
        until(destination, "! systemctl show --property DropInPaths activated | grep zz-pmig.conf")
        run(destination, "systemctl is-active activated.timer && systemctl is-enabled activated.socket && systemctl stop activated.service")
        # A client of the old host starts it again.
        assert instance(source) == instance(destination) != before
    free_ports(1, "activated.service")
    run(0, "systemctl disable --now activated.socket activated.timer activated.service; rm /etc/systemd/system/activated.* /usr/local/bin/activated")


def slow_reload(victim: str | None) -> None:
    """A generator holds up the reload that gives an arrived service its own settings. The "agent" or the "host" dies meanwhile."""
    server, generator = "/usr/bin/python3 -m http.server 7412", "/run/systemd/system-generators/hold"
    unit = f"[Service]\nExecStart={server}\nExecStopPost=/usr/bin/true\nWorkingDirectory=/usr/share/common-licenses\n"
    Path("/etc/systemd/system/held.service").write_text(unit + "[Install]\nWantedBy=multi-user.target\n")
    run(0, "systemctl enable --now held")
    request = "curl -sS 127.0.0.1:7412/GPL-2 | cmp - /usr/share/common-licenses/GPL-2"
    until(0, request)
    pid, script = main_pid(0, "held"), f'while test -e $0 && pgrep -fx "{server}"; do sleep 0.1; done'
    run(1, f"mkdir -p $(dirname {generator}) && printf '#!/bin/sh\\n%s\\n' '{script}' >{generator} && chmod +x {generator}")
    others = [set(run(host, "pgrep -fx pmig-forward || true").split()) for host in (0, 1)]

    def forwarders() -> list[set[str]]:
        return [set(run(host, "pgrep -fx pmig-forward || true").split()) - others[host] for host in (0, 1)]

    migration = subprocess.Popen(["pmigctl", "migrate", "held.service", "node2"], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    try:
        until(0, f"test ! -e /proc/{pid}")
        # The forwarders do not wait for a client.
        early = wait_for(lambda: all(now := forwarders()) and now, "the forwarders")
        run(0, request)
        assert forwarders() == early
        run(1, f"pgrep -fx '/bin/sh {generator} .*'")
        # It has yet to enable the unit there.
        assert migration.poll() is None
        if victim == "agent":
            run(1, "pkill -KILL --oldest -x pmigctl")
        elif victim == "host":
            ask("crash", 1)
        if victim:
            migration.wait(PATIENCE)
    finally:
        run(1, f"rm -f {generator}")
    text = migration.communicate(timeout=PATIENCE)[0]
    assert migration.returncode == 0 and ("not confirmed" in text) == bool(victim), text
    if victim:
        assert "not confirmed" in run(0, "pmigctl status")
        until(1, "systemctl is-enabled held && pmigctl status")
    assert run(1, "systemctl is-enabled held") == "enabled"
    if victim == "host":
        until(1, request)
        pid = main_pid(1, "held")
        run(0, "systemctl start held")
        assert main_pid(0, "held") == 0
    runs_only_on(1, "held", pid)
    run(0, request)
    stop_at_home("held", pid)
    free_ports(1, "held.service")
    run(0, "systemctl disable held && rm /etc/systemd/system/held.service")


def accounts():
    """The hosts have different numbers for memcache."""
    unit = "memcached"
    uids = [run(host, "id -u memcache") for host in (0, 1)]
    cause = f"memcache has UID {uids[0]} on the source and UID {uids[1]} on the destination"
    pipe = subprocess.PIPE
    visitor = subprocess.Popen(["cat"], user="memcache", cwd="/", stdin=pipe, stdout=pipe, stderr=pipe)
    is_refused(visitor.pid, "account-differs", cause)
    assert visitor.communicate(b"alive", PATIENCE)[0] == b"alive"

    run(0, f"systemctl start {unit}")
    pid = main_pid(0, unit)
    until(0, f'test "$(ps -o user= {pid})" = memcache')
    for source in (0, 1):
        run(source, f"pmigctl migrate {unit}.service node{2 - source}")
        runs_only_on(1 - source, unit, pid)
        assert run(1 - source, f"ps -o ruser=,suser=,rgroup=,sgroup= {pid}").split() == ["memcache"] * 4
    run(0, f"systemctl stop {unit}")
    # Own code on that host could be a client of the port that it still forwards.
    free_ports(1, f"{unit}.service")

    # Root's process has stored the number for its next child.
    Path("/etc/systemd/system/master.service").write_text("[Service]\nExecStart=runuser -u memcache sleep infinity\n")
    run(0, "systemctl start master")
    until(0, "pgrep -u memcache -x sleep")
    run(1, "install -o memcache -g memcache -m 6755 /dev/null /srv/setuid")
    run(1, "mkdir -m 2770 /srv/granted && setfacl --modify user:memcache:rx,default:group:memcache:r /srv/granted")
    granted = run(1, "getfacl /srv/granted")
    code, text = ask("run", 0, "pmigctl migrate master.service node2")
    assert code == 4 and cause in text and "it can switch to a number" in text, text
    align_accounts(text, 1)
    assert run(1, "stat -c '%a %U %G %u' /srv/setuid && rm /srv/setuid") == f"6755 memcache memcache {uids[0]}"
    assert run(1, "getfacl /srv/granted && rmdir /srv/granted") == granted
    run(0, "pmigctl migrate master.service node2")
    run(1, "pgrep -u memcache -x sleep")
    stop_at_home("master", main_pid(1, "master"))


def placement():
    """The destination's directory becomes immutable after the commit."""
    top = Path("/srv/placement")
    for host in (1, 0):
        run(host, f"mkdir -p {top}/{{a,b}} && echo node{host + 1} | tee {top}/{{a,b}}/file")
    pid = run(0, f"cd {top}; setsid sleep infinity <a/file >>b/file 2>&1 & echo $!")
    until(0, f"grep -qx sleep /proc/{pid}/comm")
    ask("start", 1, "--fault destination:thaw:delay=8000")
    command = ["pmigctl", "migrate", "--copy-files=replace", pid, "node2"]
    migration = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    run(1, f"until pmigctl status | grep -qw thaw; do sleep 0.1; done; chattr +i {top}/b")
    text = migration.communicate(timeout=PATIENCE)[0]
    run(1, f"chattr -i {top}/b")
    assert migration.returncode == 10 and f"{top}/b/file" in text, text
    assert run(1, f"test ! -e /proc/{pid} && cat {top}/{{a,b}}/file").split() == ["node2"] * 2
    run(0, f"kill {pid}")
    until(0, f"test ! -e /proc/{pid}")
    for host in (0, 1):
        run(host, f"rm -r {top}")


if __name__ == "__main__":
    main(
        {
            "drain": drain_redis,
            "take_back": drain_and_take_back,
            "triggers": triggers,
            "slow_reload": lambda: slow_reload(None),
            "unsettled": lambda: slow_reload("agent"),
            "unsettled_crash": lambda: slow_reload("host"),
            "accounts": accounts,
            "placement": placement,
        }
    )
