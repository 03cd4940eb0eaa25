#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""An administrator who moves services with their data, and gives no flags."""

import json
import re
import shlex
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from home_harness import (
    HERE,
    align_accounts,
    ask,
    custom_unit,
    free_ports,
    is_refused,
    main,
    main_pid,
    run,
    runs_only_on,
    until,
    wait_for,
)

BALLAST_BYTES = 4 << 20
EXTRAS = "/pmig/extras/stable"
START_STAMP = "/run/census-start"
TX_BYTES = Path("/sys/class/net/eth0/statistics/tx_bytes")
# What the host itself writes in /var.
HOST_DIRECTORIES = ("log", "tmp", "lib/containerd", "lib/docker", "lib/incus", "lib/pmig", "lib/systemd", "lib/wtmpdb")
AS_POSTGRES = "runuser -u postgres -- env -C /"
PSQL = f"{AS_POSTGRES} psql -Atqc"
PG_VERSION = 17
PG_BIN = f"/usr/lib/postgresql/{PG_VERSION}/bin"
PG_DATA = f"/var/lib/postgresql/{PG_VERSION}/main"


def move(unit: str, source: int, options: str = "") -> dict:
    # systemd knows no main PID of an init script's daemon until pmig names one.
    pid = main_pid(source, unit) or int(run(source, f"cat /sys/fs/cgroup/system.slice/{unit}.service/cgroup.procs"))
    output = run(source, f"pmigctl migrate --json {options} {unit}.service node{2 - source}")
    runs_only_on(1 - source, unit, pid)
    # stderr follows the report.
    return json.JSONDecoder().raw_decode(output)[0]


def listing(host: int, directory: str) -> str:
    """Changes if a file is written or replaced, but not if the directory is renamed."""
    return run(host, f"cd {directory} && find . -type f -printf '%p %i %s %C@\\n' | sort | sha256sum")


@contextmanager
def under_pgbench(source: int, options: str = "") -> Iterator[None]:
    """The server starts pgbench, which so moves with it. SIGALRM ends its time."""

    def count(host: int) -> int:
        return int(run(host, f"{PSQL} 'select count(*) from pgbench_history'"))

    destination, before, log = 1 - source, count(source), f"{PG_DATA}/pgbench.out"
    pgbench = f"{PG_BIN}/pgbench --no-vacuum --rate 5 --time 36000 {options} postgres >{log} 2>&1 &"
    run(source, f"{PSQL} \"copy (select 1 where false) to program '{pgbench}'\"")
    wait_for(lambda: count(source) > before, "transactions on the source")
    yield
    arrived = count(destination)
    wait_for(lambda: count(destination) > arrived, "transactions on the destination")
    run(destination, "pkill -ALRM -x pgbench")
    until(destination, f"grep -q ^tps {log}")
    report = run(destination, f"cat {log}")
    assert f"actually processed: {count(destination) - before}\n" in report and "abort" not in report, report


@contextmanager
def with_access_logs(source: int) -> Iterator[None]:
    """Each host keeps its lines, and the server appends to the log of the host that it runs on."""
    log, destination = "/var/log/nginx/access.log", 1 - source

    def request(host: int) -> None:
        run(host, f"curl -sSf localhost/census?{source}-{host}")
        until(host, f"tail -n 1 {log} | grep -qF census?{source}-{host}")

    request(source)
    before = [run(host, f"cat {log}") for host in (0, 1)]
    yield
    request(destination)
    assert run(source, f"cat {log}") == before[source]
    assert run(destination, f"head -n -1 {log}") == before[destination]


@dataclass(frozen=True)
class Daemon:
    """Shell commands for a packaged daemon. `$word` is what is stored."""

    unit: str
    directory: str | None  # None if it keeps nothing on disk.
    store: str
    fetch: str
    expected: str = "$word"  # A part of what is fetched.
    install: str = ""  # On both hosts.
    ready: str = ""
    initialize: str = ""
    check: str = ""  # After the last restart.
    remove: str = ""  # On both hosts.
    regenerated: str = ""  # A file of the host that each start derives from the configuration.
    doubtful: str = ""  # A directory for which it is refused without --copy-dir.
    around_move: Callable[[int], AbstractContextManager[object]] = nullcontext


def memcached_request(lines: str) -> str:
    return rf'exec 3<>/dev/tcp/127.0.0.1/11211 && printf "{lines}\r\nquit\r\n" >&3 && cat <&3'


CENSUS = {
    "redis": Daemon(
        unit="redis-server",
        directory="/var/lib/redis",
        store="redis-cli rpush census $word && redis-cli save",
        fetch="redis-cli lrange census 0 -1",
        remove="rm -f /var/lib/redis/dump.rdb",
    ),
    "postgres": Daemon(
        unit=f"postgresql@{PG_VERSION}-main",
        directory=PG_DATA,
        install=f"pg_createcluster {PG_VERSION} main -- --no-sync",
        initialize=f"{PSQL} 'create table census (word text)' && {AS_POSTGRES} {PG_BIN}/pgbench --initialize -I dtGp"
        f" && truncate --size 1100M {PG_DATA}/large",
        store=f"{PSQL} \"insert into census values ('$word')\"",
        fetch=f"{PSQL} 'select word from census order by word'",
        check=f"{AS_POSTGRES} {PG_BIN}/pg_amcheck --install-missing --heapallindexed --schema public postgres",
        remove=f"pg_dropcluster {PG_VERSION} main",
        around_move=under_pgbench,
    ),
    "mariadb": Daemon(
        unit="mariadb",
        directory="/var/lib/mysql",
        initialize="mariadb -e 'create or replace database census; create table census.words (word text)'",
        store="mariadb -e \"insert into census.words values ('$word')\"",
        fetch="mariadb -Ne 'select word from census.words order by word'",
        check="mariadb -Ne 'check table census.words extended; drop database census' | grep -w OK",
    ),
    "nginx": Daemon(
        unit="nginx",
        directory="/var/www/html",
        install="echo a line of $HOSTNAME >>/var/log/nginx/access.log",
        initialize="chown www-data /var/www/html",
        store="echo $word >>/var/www/html/census",
        fetch="curl -sSf localhost/census",
        remove="rm -f /var/www/html/census && chown root /var/www/html",
        around_move=with_access_logs,
    ),
    "memcached": Daemon(
        unit="memcached",
        directory=None,
        ready="ss -Hltn sport 11211 | grep -q .",
        store=memcached_request(r"set census 0 0 ${#word}\r\n$word"),
        fetch=memcached_request("get census"),
    ),
    # The first request generates a certificate authority. Without its data, caddy would generate another.
    "caddy": Daemon(
        unit="caddy",
        directory="/var/lib/caddy",
        store="curl -sSf localhost:2019/pki/ca/local",
        fetch="curl -sSf localhost:2019/pki/ca/local/certificates",
        expected="BEGIN CERTIFICATE",
        remove="rm -rf /var/lib/caddy/.local/share/caddy/pki",
    ),
}


@contextmanager
def with_own_data(directory: str | None) -> Iterator[Callable[[], None]]:
    """After a round trip the destination has its own data, and an unchanged file has not been sent back.

    Yields the function to call once the administrator has changed the destination's files."""
    if not directory:
        yield lambda: None
        return
    run(0, f"head -c {BALLAST_BYTES} /dev/urandom >{directory}/ballast")
    run(1, f"echo own >{directory}/own")
    for host, name in enumerate(("ballast", "own")):
        run(host, f"chown --reference {directory} {directory}/{name}")
    status = f"stat -c '%i %z' {directory}/ballast"
    ballast, own = run(0, status), [listing(1, directory)]
    yield lambda: own.append(listing(1, directory))
    assert run(0, status) == ballast, "the way back has rewritten an unchanged file"
    until(1, f"test -e {directory}/own")
    assert listing(1, directory) == own[-1]
    run(0, f"rm {directory}/ballast")
    run(1, f"rm {directory}/own")


def assert_writes_are_listed(daemon: Daemon, renumbered: Callable[[], None]) -> None:
    """Each file that has changed since the daemon's start is in a path that `explain` lists."""
    pruned = " -o ".join(f"-path /var/{path}" for path in HOST_DIRECTORIES)
    search = rf"find /etc /home /opt /srv /usr/local /var -xdev -ignore_readdir_race \( {pruned} \) -prune"
    written = run(0, f"{search} -o -type f -cnewer {START_STAMP} -print").splitlines()
    # A passing obstacle is no failure here.
    _, report = ask("run", 0, f"pmigctl explain --to node2 {daemon.unit}.service")
    if "[account-differs]" in report:
        assert "it can switch to a number" in report, report
        print(f"RESULT {daemon.unit} is refused until its accounts are aligned")
        align_accounts(report, 1)
        renumbered()
    listed = re.findall(r"(/\S+) \([\d.]+ \w*B, ", report)
    missed = [file for file in written if not any(Path(file).is_relative_to(item) for item in listed)]
    assert missed in ([], [daemon.regenerated]), f"written, but not listed: {missed}\n{report}"


def census(daemon: Daemon) -> None:
    unit, directory = daemon.unit, daemon.directory
    arguments = f"--copy-dir {daemon.doubtful}" if daemon.doubtful else ""

    def restart(host: int) -> None:
        run(host, f"systemctl restart {unit}")
        if daemon.ready:
            until(host, daemon.ready)

    for host in (0, 1):
        run(host, daemon.install)
    run(0, f"touch {START_STAMP}")
    restart(0)
    run(0, daemon.initialize)
    with with_own_data(directory) as changed:
        for source, word in enumerate(("outward", "homeward")):
            destination = 1 - source
            run(source, f"word={word}; {daemon.store}")
            stored = run(source, daemon.fetch)
            assert daemon.expected.replace("$word", word) in stored, stored
            if source == 0:
                assert_writes_are_listed(daemon, changed)
            if source == 0 and daemon.doubtful:
                code, text = ask("run", 0, f"pmigctl migrate {unit}.service node2")
                assert code != 0 and f"--copy-dir {daemon.doubtful}" in text, text
            with daemon.around_move(source):
                move(unit, source, arguments)
            assert run(destination, daemon.fetch) == stored
            restart(destination)
            if directory:
                assert run(destination, daemon.fetch) == stored
                run(destination, f"test -s {directory}/ballast && test ! -e {directory}/own")
            if source == 0:
                assert run(0, f"systemctl start {unit} && ! systemctl is-active {unit}").endswith("inactive")
    run(0, daemon.check)
    run(0, f"systemctl stop {unit}")
    for host in (0, 1):
        run(host, daemon.remove)
        free_ports(host, f"{unit}.service")


def churn(unit: str = "churn") -> None:
    program = f"/usr/local/bin/tree-{unit}"

    def comparisons(host: int) -> int:
        log = f"journalctl --lines 20 --unit {unit}"
        return int(run(host, f"if systemctl -q is-active {unit}; then cat /var/lib/{unit}/verified; else ! {log}; fi"))

    def verifies(host: int) -> None:
        # The next comparison may have begun before the move.
        wanted = comparisons(host) + 2
        wait_for(lambda: comparisons(host) >= wanted, "a comparison")

    run(0, f"install {HERE}/tree_churn.py {program}")
    with custom_unit(unit, "DynamicUser=yes", f"StateDirectory={unit}", f"ExecStart={program}"):
        until(0, f"test -e /var/lib/{unit}/verified")
        for source in (0, 1):
            move(unit, source)
            verifies(1 - source)
    run(0, f"rm -r {program} /var/lib/{unit} /var/lib/private/{unit}")


def churn_on(file_system: str) -> None:
    """On btrfs the tree leaves a subvolume of its own, and comes back from a directory of the top-level one."""
    unit, image, point = f"churn-{file_system}", "/var/tmp/churn.img", "/var/lib/private"
    mkfs = f"LD_LIBRARY_PATH={EXTRAS}/usr/lib/x86_64-linux-gnu {EXTRAS}/usr/sbin/mkfs.{file_system}"
    for host in (0, 1):
        run(host, f"modprobe --all loop {file_system} && truncate --size 512M {image} && {mkfs} -q {image}")
        run(host, f"mkdir -p -m 700 {point} && mount -t {file_system} -o loop {image} {point} && chmod 700 {point}")
    if file_system == "btrfs":
        run(0, f"{EXTRAS}/usr/bin/btrfs subvolume create {point}/{unit}")
    churn(unit)
    until(1, f"test ! -e {point}/{unit}")
    for host in (0, 1):
        run(host, f"umount --lazy {point} && rm {image}")


@contextmanager
def at_limited_rate(size: int, rate: int) -> Iterator[None]:
    """This host sends `size` bytes. Only their middle is timed, since the other phases of a migration take long too."""
    first, samples, ended = int(TX_BYTES.read_text()), [(0, time.monotonic())], threading.Event()

    def sample() -> None:
        while samples[-1][0] < size and not ended.wait(0.05):
            samples.append((int(TX_BYTES.read_text()) - first, time.monotonic()))

    threading.Thread(target=sample, daemon=True).start()
    yield
    ended.set()
    begin = max(moment for sent, moment in samples if sent < size / 8)
    end = min(moment for sent, moment in samples if sent > size * 7 / 8)
    # A full socket buffer leaves in one burst.
    assert end - begin > size / 2 / rate, samples


def bytes_sent(host: int, action: Callable[[], object]) -> int:
    counter = f"cat {TX_BYTES}"
    before = int(run(host, counter))
    action()
    return int(run(host, counter)) - before


def retry() -> None:
    unit, disk, size = "archive", "/var/lib/archive-disk", 2 * BALLAST_BYTES
    data = f"{disk}/data"
    checksum = f"cd {data} && cksum *"
    run(0, f"mkdir -p {data} && head -c {size} /dev/urandom >{data}/ballast")
    run(1, f"mkdir {disk} && mount -t tmpfs -o size={size // 2},mode=755 disk {disk}")
    run(1, f"mkdir {data} && echo own >{data}/own")
    before = [run(host, checksum) for host in (0, 1)]

    def fails(pattern: str, options: str = "") -> None:
        pid = main_pid(0, unit)
        code, text = ask("run", 0, f"pmigctl migrate {options} {unit}.service node2")
        assert code != 0 and re.search(pattern, text), (code, text)
        assert main_pid(0, unit) == pid
        until(1, f"test ! -e /proc/{pid} && test -e {data}/own")
        assert [run(host, checksum) for host in (0, 1)] == before

    with custom_unit(unit, "StateDirectory=archive-disk/data", "ExecStart=/usr/bin/sleep infinity"):
        fails(rf"{data}.*\bfree\b")
        run(1, f"mount -o remount,size={4 * size} {disk}")
        ask("start", 1, "--fault destination:rebuild:end:error")
        with at_limited_rate(size, 2 << 20):
            assert bytes_sent(0, partial(fails, "a fault was asked for", "--bandwidth 2MiB")) > size
        run(0, f"mkdir {data}/.local && echo left >{data}/.local/file")
        for source in (0, 1):
            sent = bytes_sent(source, partial(move, unit, source, f"--leave-dir {data}/.local"))
            assert sent < size // 4, sent
            assert run(1 - source, checksum) == before[0]
            until(source, f"test ! -e {data}/ballast")
            until(0, f"grep -qx left {data}/.local/file")
            run(1, f"test ! -e {data}/.local")
    until(1, f"test -e {data}/own")
    assert run(1, checksum) == before[1]
    run(0, f"rm -r {disk}")
    run(1, f"umount --lazy {disk} && rmdir {disk}")


def doubt() -> None:
    """The service's command line names a directory of another system account, which is a mount point on both hosts."""
    unit, data = "reader", "/srv/doubtful"
    for host, word in enumerate(("kept", "own")):
        run(host, f"mkdir {data} && mount -t tmpfs -o mode=755 disk {data} && chown daemon {data} && echo {word} >{data}/file")
    with custom_unit(unit, f"ExecStart=/usr/bin/perl -e sleep {data}"):
        is_refused(f"{unit}.service", "data-in-doubt", data, "--copy-dir")
        assert run(1, f"ls -A {data} && cat {data}/file").split() == ["file", "own"]
        for source in (0, 1):
            move(unit, source, f"--copy-dir {data}")
            assert run(1 - source, f"cat {data}/file") == "kept"
    until(1, f"grep -x own {data}/file")
    for host in (0, 1):
        until(host, "! ls /var/lib/pmig/workloads/*.committed")
        run(host, f"umount --lazy {data} && rmdir {data}")


def owner() -> None:
    """The service numbers the lines of a file that it keeps closed, so a lost write or a second copy shows."""
    unit, program, lines = "counter", Path("/usr/local/bin/counter"), "/var/lib/counter/lines"
    program.write_text(f"for ($n = 1;; $n++) {{ open F, '>>{lines}' or die; print F qq($n\\n); close F; sleep 1 }}")

    def counts_only_on(host: int) -> None:
        runs_only_on(host, unit, pid)
        until(1 - host, f"test ! -e {lines}")
        before = run(host, f"tail -n 1 {lines}")
        until(host, f"test $(tail -n 1 {lines}) -gt {before}")
        numbers = [int(line) for line in run(host, f"cat {lines}").split()]
        assert numbers == list(range(1, len(numbers) + 1)), numbers

    settings = (f"StateDirectory={unit}", f"ExecStart=/usr/bin/perl {program}", "[Install]", "WantedBy=multi-user.target")
    with custom_unit(unit, *settings):
        pid = main_pid(0, unit)
        path = Path(f"/etc/systemd/system/{unit}.service")
        run(1, f"printf '%s\\n' {shlex.join(path.read_text().splitlines())} >{path}")
        for host in (0, 1):
            run(host, f"systemctl daemon-reload && systemctl enable {unit}")
        for killed, fault, winner in ((1, "destination:transfer", 0), (0, "source:commit:end", 1)):
            ask("start", killed, f"--fault {fault}:kill")
            assert ask("run", 0, f"pmigctl migrate {unit}.service node2")[0] != 0
            ask("await-death", killed)
            counts_only_on(winner)
        move(unit, 1)
        ask("crash", 1)
        until(1, "systemctl is-active multi-user.target")
        state = run(1, f"systemctl show --property UnitFileState,ConditionResult,ExecMainPID {unit}")
        assert sorted(state.split()) == ["ConditionResult=no", "ExecMainPID=0", "UnitFileState=enabled"], state
        counts_only_on(0)


def is_fenced(host: int, unit: str, owner: str) -> None:
    until(host, f"systemctl show --property Description {unit} | grep -q 'moved to {owner} by'")
    run(host, f"systemctl start {unit} && ! systemctl is-active {unit}")


def stopped() -> None:
    unit, checkpoint = "sleeper", "/var/tmp/sleeper.pmig"
    with custom_unit(unit, "ExecStart=/usr/bin/sleep infinity"):
        for lift in (f"restore --detach {checkpoint}", f"set-aside --forget {unit}.service"):
            run(0, f"pmigctl checkpoint --stop {unit}.service {checkpoint}")
            is_fenced(0, unit, "a checkpoint")
            run(0, f"pmigctl {lift} && rm {checkpoint}* && systemctl daemon-reload")
            run(0, f"systemctl restart {unit} && systemctl is-active {unit}")


def conflict() -> None:
    """The service is taken back from a host that still runs it."""
    unit, file = "twin", "/var/lib/twin/file"
    install = ("[Install]", "WantedBy=multi-user.target")
    with custom_unit(unit, f"StateDirectory={unit}", "ExecStart=/usr/bin/sleep infinity", *install):
        run(0, f"echo home >{file} && systemctl enable {unit}")
        move(unit, 0)
        is_fenced(0, unit, "node2")
        link = f"/etc/systemd/system/multi-user.target.wants/{unit}.service"
        run(1, f"test -L {link} && echo away >{file}")
        run(0, f"pmigctl set-aside --take-back {unit}.service && systemctl start {unit}")
        for host in (0, 1):
            until(host, f"pmigctl status | grep 'node{2 - host} own {unit}.service'")
            assert "--give-up" in ask("run", host, "pmigctl doctor")[1]
        run(1, f"pmigctl set-aside --give-up {unit}.service && ! systemctl is-active {unit} && test ! -L {link}")
        for host in (0, 1):
            until(host, f"! pmigctl status | grep 'own {unit}.service'")
        run(1, f"test ! -e {file} && grep -x away /var/lib/pmig/set-aside/*/file")
        assert run(0, f"systemctl -q is-active {unit} && systemctl -q disable {unit} && cat {file}") == "home"
    run(0, f"rm -r /var/lib/{unit}")


def saved() -> None:
    unit, data, checkpoint = "keeper", "/var/lib/keeper", "/var/tmp/keeper.pmig"
    with custom_unit(unit, f"StateDirectory={unit}", "ExecStart=/usr/bin/sleep infinity"):
        pid = main_pid(0, unit)
        run(0, f"echo kept >{data}/file")
        code, text = ask("run", 0, f"pmigctl checkpoint {unit}.service {checkpoint}")
        assert code != 0 and "data-diverges" in text, (code, text)
        run(0, f"pmigctl checkpoint --accept data-diverges {unit}.service {checkpoint} && rm {checkpoint}")
        # Root's own code may use any of root's files, and a checkpoint has no destination with which to compare them.
        code, text = ask("run", 0, f"pmigctl checkpoint --stop --with-data {unit}.service {checkpoint}")
        assert code != 0 and "data-unclaimed" in text and "/var/www" in text, (code, text)
        run(0, f"pmigctl checkpoint --stop --with-data --accept data-unclaimed {unit}.service {checkpoint} && touch {data}/other")
        code, text = ask("run", 0, f"pmigctl restore --detach {checkpoint}")
        assert code != 0 and "data-mixed" in text, (code, text)
        run(0, f"rm -r {data} && pmigctl restore --detach {checkpoint}")
        runs_only_on(0, unit, pid)
        assert run(0, f"cat {data}/*") == "kept"
    run(0, f"rm -r {data} {checkpoint}*")


def refusals() -> None:
    unit, data = "database", "/var/lib/database"
    # It has the database open without SQLite, so no stored inode number is found.
    program = f"import os, sqlite3, signal; db = sqlite3.connect('{data}/new'); db.execute('create table t (n)'); db.close()"
    program += f"; file = open('{data}/new', 'r+b'); os.rename('{data}/new', '{data}/db'); signal.pause()"
    with custom_unit(unit, f"StateDirectory={unit}", f'ExecStart=/usr/bin/python3 -c "{program}"'):
        until(0, f"test -s {data}/db")
        is_refused(f"{unit}.service", "sqlite-inode", data)
    run(0, f"rm -r {data} && systemctl start memcached")
    run(1, "sed -i.own '/^Package: memcached$/,/^$/d' /var/lib/dpkg/status")
    is_refused("memcached.service", "package-missing", "`apt install memcached`")
    run(1, "mv /var/lib/dpkg/status.own /var/lib/dpkg/status")
    run(0, "systemctl stop memcached")


def equal_file() -> None:
    path = "/srv/equal"
    for host in (0, 1):
        run(host, f"seq 1000 >{path} && touch --date 200{host}-01-01 {path}")
    run(0, f"cd / && setsid --fork sleep 7068 <{path} >/dev/null 2>&1")
    until(0, 'pgrep -fx "sleep 7068"')
    pid = run(0, "pgrep -fx 'sleep 7068'")
    run(0, f"pmigctl migrate --home=never {pid} node2")
    assert run(1, f"test /proc/{pid}/fd/0 -ef {path} && date +%Y --reference {path} && kill {pid}") == "2001"


if __name__ == "__main__":
    daemons = {name: partial(census, daemon) for name, daemon in CENSUS.items()}
    others = (churn, retry, doubt, owner, stopped, conflict, saved, refusals, equal_file)
    churns = {f"churn_{name}": partial(churn_on, name) for name in ("xfs", "btrfs")}
    main(daemons | churns | {scenario.__name__: scenario for scenario in others})
