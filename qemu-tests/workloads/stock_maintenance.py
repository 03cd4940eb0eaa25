#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""An administrator who drains node2, reboots it, and takes everything back. This script is on node1, and is the client."""

import json
import socket
import sys
import threading
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

from home_harness import (
    HERE,
    PATIENCE,
    ask,
    is_active,
    main,
    run,
    until,
    wait_for,
    write,
)
from stock_data import PG_VERSION, PSQL

SERVER = 1
SPARE = 2
SERVICE_ADDRESS = "10.77.0.100"
REDIS = "redis-server"
# Clients wait through the pause of a whole emulated server.
CLIENT_TIMEOUT = 10 * PATIENCE
SETUP_RESULTS = Path("/var/tmp/whole-server.json")

# Asserts that something runs on the given host, and has not been restarted.
Check = Callable[[int], None]


def shown(host: int, command: str) -> str:
    """Runs a command, which the demo prints with its output."""
    ask("show", host, f"node{host + 1}# {command}")
    output = run(host, command)
    for line in output.splitlines():
        ask("show", host, line)
    return output


def once(action: Callable[..., str | None], *arguments: int | str) -> str:
    """Does a part of the setup. A rerun of `whole_server` gets its first result instead."""
    if sys.argv[1] != "whole_server":
        return action(*arguments) or ""
    results, key = json.loads(SETUP_RESULTS.read_text()) if SETUP_RESULTS.exists() else {}, repr(arguments)
    if key not in results:
        results[key] = action(*arguments) or ""
        SETUP_RESULTS.write_text(json.dumps(results))
    return results[key]


def keeps_writes(name: str, append: str, read: str) -> Check:
    """Each check appends a number to a database, and expects all that were acknowledged."""
    acknowledged = Path(once(run, 0, f"mktemp /var/tmp/{name}.XXX"))

    def check(host: int) -> None:
        numbers = acknowledged.read_text().split()
        numbers.append(str(len(numbers)))
        run(host, append.format(numbers[-1]))
        acknowledged.write_text(" ".join(numbers))
        assert (found := run(host, read).split()) == numbers, (name, found)

    return check


def own_pid(host: int, host_pid: str) -> str:
    """The PID that a process has in its own namespace, which a migration keeps."""
    return run(host, f"grep ^NSpid /proc/$({host_pid})/status").split()[-1]


def service(unit: str, spare: int) -> Check:
    main_pid = f"systemctl show --value --property MainPID {unit}"
    pid = once(own_pid, SERVER, main_pid)

    def check(host: int) -> None:
        assert own_pid(host, main_pid) == pid, unit
        assert run(host, f"systemctl is-enabled {unit}") == "enabled"
        assert not is_active(SERVER + spare - host, unit), unit

    return check


def reboot(how: str = "") -> None:
    ask("show", SERVER, "node2# systemctl reboot")
    ask("reboot", SERVER, how)
    until(SERVER, "sleep 0.5; systemctl is-active multi-user.target")


def redis_with_data(spare: int) -> Check:
    shown(SERVER, f"systemctl --quiet enable --now {REDIS}")
    shown(SERVER, "redis-cli rpush words before")
    return service(REDIS, spare)


def remove_redis() -> None:
    run(SERVER, f"systemctl disable --now {REDIS} && rm -f /var/lib/redis/dump.rdb")


def one_service() -> None:
    runs_on = redis_with_data(0)
    shown(SERVER, f"pmigctl drain --temporary --service {REDIS} --to node1")
    runs_on(0)
    shown(0, "redis-cli rpush words away && redis-cli save")
    reboot()
    runs_on(0)
    assert "node1" in shown(SERVER, f"systemctl status {REDIS} | head -n 1")
    until(SERVER, "redis-cli ping")
    shown(SERVER, "redis-cli rpush words forwarded")
    shown(SERVER, "pmigctl undrain --recall")
    runs_on(SERVER)
    assert shown(SERVER, "redis-cli lrange words 0 -1").split() == ["before", "away", "forwarded"]
    run(SERVER, "grep -q away /var/lib/redis/dump.rdb")
    remove_redis()


def at_shutdown() -> None:
    runs_on = redis_with_data(0)
    container_checks = incus(0, ExitStack())
    settings = "PMIG_DRAIN_TO=node1 'PMIG_DRAIN_OPTIONS=\"--system --no-twin\"' PMIG_DRAIN_RECALL=yes"
    run(SERVER, f"printf '%s\\n' {settings} >>/etc/default/pmig && systemctl enable --now pmig-drain")
    reboot()
    run(SERVER, "while systemctl list-jobs | grep -q pmig || systemctl --quiet is-active pmig-recall; do sleep 2; done")
    until(SERVER, f"journalctl --boot --unit pmig-recall | grep {REDIS}.service.is.back")
    wait_for(lambda: not is_active(0, REDIS), "the end of the other copy")
    for check in (runs_on, *container_checks):
        check(SERVER)
    assert run(SERVER, "redis-cli lrange words 0 -1") == "before"
    remove_redis()


def forwarding() -> None:
    """redis leaves node1, where this script has connections to it."""
    path, configuration = "/run/redis/redis.sock", "/etc/redis/redis.conf"
    settings = f"'bind * -::*' 'protected-mode no' 'unixsocket {path}'"
    run(0, f"cp -a {configuration} /var/tmp/ && printf '%s\\n' {settings} >>{configuration} && systemctl start {REDIS}")

    def connect() -> list[socket.socket]:
        local = socket.socket(socket.AF_UNIX)
        local.settimeout(PATIENCE)
        local.connect(path)
        return [local, *(socket.create_connection((host, 6379), PATIENCE) for host in ("127.0.0.1", "10.77.0.11"))]

    def answers(client: socket.socket) -> None:
        client.sendall(b"client info\r\n")
        address = f"{path}:0" if client.family == socket.AF_UNIX else "{}:{}".format(*client.getsockname())
        assert f" addr={address} " in (reply := client.recv(4096).decode()), reply

    clients = connect()
    for source in (0, 1, 0):
        run(source, f"pmigctl migrate {REDIS}.service node{2 - source}")
        clients += connect()
        for client in clients:
            answers(client)
    run(1, f"systemctl restart {REDIS}")
    assert all(client.recv(1) == b"" for client in clients)
    for client in connect():
        with client:
            answers(client)
    run(0, f"systemd-run --wait --pipe --property Requires={REDIS}.service redis-cli set dependent 1")
    assert not is_active(0, REDIS) and run(1, "redis-cli get dependent") == "1"
    run(1, f"pmigctl migrate {REDIS}.service node1")
    run(0, f"systemctl stop {REDIS} && mv /var/tmp/redis.conf {configuration} && rm -f /var/lib/redis/dump.rdb")


@contextmanager
def steady_client(request: Callable[[], int]) -> Iterator[Callable[[], None]]:
    """Repeats a request that adds a row and returns their number. Yields a function that waits for further answers."""
    is_over, counts = threading.Event(), [request()]

    def repeat() -> None:
        while not is_over.wait(2):
            counts.append(request())
            assert counts[-1] == counts[-2] + 1, counts[-2:]

    def is_served() -> None:
        wanted = len(counts) + 2
        wait_for(lambda: client.done() or len(counts) >= wanted, "answers")
        assert not client.done(), repr(client.exception())

    with ThreadPoolExecutor() as pool:
        client = pool.submit(repeat)
        try:
            yield is_served
        finally:
            is_over.set()
    client.result()
    print(f"RESULT {len(counts)} requests")


PAGE = """<?php $db = new mysqli("p:localhost", "www-data", "", "site");
$db->query("insert into visits values ()");
echo $db->query("select count(*) from visits")->fetch_column();"""
SITE = f"""server {{
    listen {SERVICE_ADDRESS}:80;
    root /var/www/html;
    fastcgi_read_timeout {CLIENT_TIMEOUT};
    location ~ \\.php$ {{ include snippets/fastcgi-php.conf; fastcgi_pass unix:/run/php/php-fpm.sock; }}
}}"""


def site(spare: int, stack: ExitStack) -> list[Check]:
    units = ("mariadb", "php8.4-fpm", "nginx")
    once(write, SERVER, "/var/www/html/visit.php", PAGE)
    once(write, SERVER, "/etc/nginx/sites-available/default", SITE)
    once(run, SERVER, f"ip address replace {SERVICE_ADDRESS}/24 dev eth0 && systemctl enable --now {' '.join(units)}")
    grant = 'grant all on site.* to "www-data"@localhost identified via unix_socket'
    once(run, SERVER, f"mariadb -e 'create database if not exists site; create or replace table site.visits (id serial); {grant}'")

    def visit() -> int:
        with urllib.request.urlopen(f"http://{SERVICE_ADDRESS}/visit.php", timeout=CLIENT_TIMEOUT) as reply:
            return int(reply.read())

    is_served = stack.enter_context(steady_client(visit))

    def has_address(host: int) -> None:
        assert [node for node in (SERVER, spare) if run(node, f"ip -oneline address show to {SERVICE_ADDRESS}")] == [host]

    return [lambda _: is_served(), has_address, *(service(unit, spare) for unit in units)]


def postgres(spare: int, _: ExitStack) -> list[Check]:
    unit = f"postgresql@{PG_VERSION}-main"
    once(run, SERVER, f"pg_createcluster {PG_VERSION} main -- --no-sync && systemctl enable --now {unit}")
    once(run, SERVER, f"{PSQL} 'create table numbers (n int)'")
    writes = keeps_writes("postgres", f"{PSQL} 'insert into numbers values ({{}})'", f"{PSQL} 'select n from numbers order by n'")
    # It is bound through /var/run, and the drained host forwards it.
    return [service(unit, spare), writes, lambda _: until(SERVER, f"{PSQL} 'select 1'")]


PROJECT = """services:
  redis: {image: shop, command: redis-server --protected-mode no --hz 1, restart: always}
  worker:
    image: shop
    command: bash -c 'until redis-cli -h redis ping; do sleep 1; done; exec redis-cli -h redis -r -1 -i 1 incr n >>/data/counts'
    volumes: [./data:/data]
    restart: always
"""


def compose(spare: int, _: ExitStack) -> list[Check]:
    counts = "/srv/shop/data/counts"
    once(write, SERVER, "/srv/shop/compose.yaml", PROJECT)
    for host in (spare, SERVER):
        once(run, host, "systemctl enable --now docker")
    once(run, SERVER, f"{HERE}/make_root.sh /tmp/shop bash sleep redis-server redis-cli && tar -cC /tmp/shop . | docker import - shop")
    once(run, SERVER, "cd /srv/shop && docker compose up --detach")
    once(until, SERVER, f"test -s {counts}")
    identity = "docker exec shop-worker-1 redis-cli -h redis client list | grep cmd=incr | cut -d ' ' -f 1,2"
    connection = once(run, SERVER, identity)

    def counts_on(host: int) -> None:
        until(host, f"test $(wc -l <{counts}) -gt {run(host, f'wc -l <{counts}')}")
        numbers = [int(line) for line in run(host, f"cat {counts}").split()]
        assert numbers == list(range(1, len(numbers) + 1)), numbers
        assert connection and run(host, identity) == connection
        assert run(SERVER + spare - host, "docker ps --quiet") == ""

    return [counts_on]


# Like systemd, it watches a cgroup by inotify. Nothing in it configures the network, so its kernel does SLAAC.
INIT = """#!/bin/sh
scope=/sys/fs/cgroup/init.scope
/bin/mkdir $scope && echo 1 >$scope/cgroup.procs || exit
/bin/tail -f $scope/cgroup.events >/dev/null &
exec /bin/redis-server --protected-mode no --hz 1 --dir /data --appendonly yes --logfile log
"""


def incus(spare: int, _: ExitStack) -> list[Check]:
    root, addresses = "/var/lib/incus/containers/web/rootfs", "incus list --format csv --columns 6"
    for host in (spare, SERVER):
        once(run, host, "systemctl enable --now incus.socket incus-startup && incus admin init --auto </dev/null")
    once(run, SERVER, f"incus create --quiet --empty web </dev/null && {HERE}/make_root.sh {root} bash mkdir tail redis-server")
    once(write, SERVER, f"{root}/sbin/init", INIT)
    # A crash leaves the cgroup behind, and LXC then chooses another name.
    once(run, SERVER, f"chmod +x {root}/sbin/init && mkdir -p /sys/fs/cgroup/lxc.payload.web && incus start web")
    once(run, SERVER, "grep -x 'populated 1' /sys/fs/cgroup/lxc.payload.web-1/cgroup.events")
    once(until, SERVER, f"sleep 1; {addresses} | grep -q ^fd42:")
    address = once(run, SERVER, addresses).split()[0]
    client = f"timeout {PATIENCE} redis-cli -e -h {address}"
    identity = f"{client} info server | grep run_id"
    once(until, SERVER, f"{client} ping")
    run_id = once(run, SERVER, identity)

    def runs_on(host: int) -> None:
        assert run(host, identity) == run_id
        assert run(host, "incus list --format csv --columns ns6") == f"web,RUNNING,{address} (eth0)"
        inode = int(run(host, "stat -c %i /sys/fs/cgroup/lxc.payload.web*/init.scope/cgroup.events"))
        run(host, f"grep '^inotify .* ino:{inode:x} ' /proc/$(pgrep -x tail)/fdinfo/*")
        until(SERVER + spare - host, f"test ! -e {root} && ! pgrep -f '[l]xc monitor'")

    # Its file has each number as the last line of a command.
    stored = f"grep -h -A 2 ^numbers {root}/data/appendonlydir/*.aof | grep '^[0-9]'"
    return [runs_on, keeps_writes("incus", f"{client} rpush numbers {{}}", stored)]


def lxc(spare: int, _: ExitStack) -> list[Check]:
    directory = "/var/lib/lxc/box"
    init = "#!/bin/sh\nexec /bin/redis-server --port 0 --unixsocket /socket --hz 1 --dir / --appendonly yes --logfile log\n"
    settings = ("include = /usr/share/lxc/config/common.conf", "net.0.type = empty", f"rootfs.path = dir:{directory}/rootfs", "start.auto = 1")
    run(SERVER, f"{HERE}/make_root.sh {directory}/rootfs bash redis-server")
    write(SERVER, f"{directory}/rootfs/sbin/init", init)
    write(SERVER, f"{directory}/config", "".join(f"lxc.{line}\n" for line in (*settings, "apparmor.profile = generated")))
    run(SERVER, f"chmod +x {directory}/rootfs/sbin/init && systemctl enable --now lxc")
    client = f"timeout {PATIENCE} redis-cli -e -s {directory}/rootfs/socket"
    identity = f"{client} info server | grep run_id"
    until(SERVER, f"{client} ping")
    run_id = run(SERVER, identity)

    def runs_on(host: int) -> None:
        assert run(host, identity) == run_id
        until(SERVER + spare - host, "! pgrep -x redis-server")

    stored = f"grep -h -A 2 ^numbers {directory}/rootfs/appendonlydir/*.aof | grep '^[0-9]'"
    return [runs_on, keeps_writes("lxc", f"{client} rpush numbers {{}}", stored)]


def tmux(_spare: int, _: ExitStack) -> list[Check]:
    client = "runuser -u user -- env -C /home/user tmux"
    once(run, SERVER, f"systemd-run --scope {client} new-session -d cat </dev/null &>/dev/null && {client} send-keys typed Enter")

    def is_attached_at_home(host: int) -> None:
        run(host, "pgrep -u user -x cat")
        if host == SERVER:
            assert run(host, f"{client} capture-pane -p").split() == ["typed"] * 2

    return [is_attached_at_home]


def temporary_file(_spare: int, _: ExitStack) -> list[Check]:
    job = "import signal, tempfile; file = tempfile.TemporaryFile(buffering=0); file.write(b'kept'); signal.pause()"
    run(SERVER, f'systemd-run --scope runuser -u user -- env -C /home/user setsid --fork python3 -c "{job}" </dev/null &>/dev/null')
    contents = "runuser -u user -- cat /proc/$(pgrep -u user -x python3)/fd/3"
    until(SERVER, f"{contents} | grep -q kept")
    run(SERVER, "runuser -u user -- sh -c 'echo closed | tee /dev/shm/unused >/tmp/unused && ln -f /tmp/unused /tmp/unused.link'")

    def is_readable(host: int) -> None:
        assert run(host, contents) == "kept"
        until(SERVER, "grep -qx closed /tmp/unused && test /tmp/unused -ef /tmp/unused.link")
        until(SERVER, "grep -qx closed /dev/shm/unused")

    return [is_readable]


def runtime_file(_spare: int, _: ExitStack) -> list[Check]:
    """A file that appears in /run/user after the drain, before its user logs out."""
    uid = run(SERVER, "id -u user")
    run(SERVER, "loginctl enable-linger user")
    until(SERVER, f"mountpoint /run/user/{uid}")
    path, written = f"/run/user/{uid}/late/file", []

    def is_kept(host: int) -> None:
        if not written:
            until(SERVER, "pgrep -x pmig-session")
            written.append(run(SERVER, f"runuser -u user -- install -D /etc/hostname {path} && loginctl disable-linger user && cat {path}"))
        until(SERVER, f"runuser -u user -- grep -qx {written[0]} {path}")

    return [is_kept]


def unsaved_file(_spare: int, _: ExitStack) -> list[Check]:
    """A file of a job's user that no archive would have."""
    run(SERVER, "install -d -m 1777 /tmp/roots && runuser -u user -- sh -c 'echo closed >/tmp/roots/lost'")
    plan = run(SERVER, "pmigctl --json drain --temporary --system --no-twin --to node3 --dry-run; rm -r /tmp/roots")
    assert "file-volatile" in plan and "/tmp/roots/lost" in plan, plan
    return []


def drain_server() -> None:
    shown(SERVER, "pmigctl drain --temporary --system --no-twin --to node3")


def update_kernel() -> None:
    old = once(run, SERVER, "uname -r")
    reboot("newest")
    assert shown(SERVER, "uname -r") != old


def reinstall() -> None:
    once(run, SERVER, f"{HERE}/repack.sh /var/tmp/packages nginx php8.4-fpm mariadb-server postgresql-{PG_VERSION}")
    shown(SERVER, "DEBIAN_FRONTEND=noninteractive dpkg --force-confold --install /var/tmp/packages/*.deb </dev/null")
    # Its postinst does this only if there is an init script, which guests lack.
    run(SERVER, "invoke-rc.d php8.4-fpm restart")
    run(SERVER, "! pgrep -l '^(nginx|php-fpm|mariadbd|postgres)'")


def recall_server() -> None:
    assert "is back from node3" in shown(SERVER, "pmigctl undrain --recall")


# An action, or the host on which everything is to run.
Step = Callable[[], None] | int


def maintain(
    parts: list[Callable[[int, ExitStack], list[Check]]],
    steps: tuple[Step, ...] = (drain_server, SPARE, reboot, SPARE, recall_server, SERVER),
    first: int = 1,
    last: int | None = None,
) -> None:
    with ExitStack() as stack:
        checks = []
        for part in parts:
            ask("show", SERVER, f"== setup: {part.__name__}")
            checks += part(SPARE, stack)
        for number, step in enumerate(steps[first - 1 : last], first):
            ask("show", SERVER, f"== step {number}: {step.__name__ if callable(step) else f'checks on node{step + 1}'}")
            if callable(step):
                step()
            else:
                for check in checks:
                    check(step)


def whole_server(first: int = 1, last: int | None = None) -> None:
    """With `scripts/servers`, a rerun can go on at the step that has failed."""
    steps = (SERVER, drain_server, SPARE, update_kernel, reinstall, SPARE, recall_server, SERVER)
    maintain([incus, postgres, compose, tmux, site], steps, first, last)


if __name__ == "__main__":
    main(
        {scenario.__name__: scenario for scenario in (one_service, at_shutdown, forwarding)}
        | {part.__name__: partial(maintain, [part]) for part in (site, postgres, compose, incus, lxc, temporary_file)}
        | {"lxc_and_postgres": partial(maintain, [lxc, postgres])}
        | {"jobs": partial(maintain, [tmux, temporary_file, runtime_file, unsaved_file])}
        | {"whole_server": whole_server}
    )
