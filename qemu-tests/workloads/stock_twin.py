#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""An administrator who reboots node2 through node3. This script is on node1, and is the client."""

import shlex
import socket
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import groupby, pairwise

from home_harness import (
    HERE,
    ask,
    changed,
    codes,
    is_active,
    main,
    main_pid,
    pmigctl,
    run,
    try_pmigctl,
    until,
    wait_for,
    write,
)
from stock_maintenance import (
    CLIENT_TIMEOUT,
    PG_VERSION,
    PSQL,
    REDIS,
    SERVER,
    reboot,
    shown,
    steady_client,
    temporary_file,
    tmux,
)
from stock_reboot import (
    ADDRESS,
    LOAD_NFTABLES,
    OUTPUT,
    WHOLE_SERVER,
    Check,
    Part,
    database,
    fill_redis,
    firewall,
    longest_wait,
    outgoing,
    podman,
    prepare_boot,
    redis,
    start_redis,
)
from stock_reboot import reboot as reboot_by

SPARE = 2
AWAY = "/var/lib/pmig/away.json"
TWINS = "/var/lib/pmig/twins"
IPV6 = "fd77::12"
SOCKET = "/run/redis/redis.sock"
PROFILES = "sort /sys/kernel/security/apparmor/profiles"
# The guests copy slowly, and have many programs that these servers do not run.
UNUSED = "/pmig /usr/include /usr/lib/{R,gcc,jvm,linux} /usr/libexec/gcc /usr/share/{R,X11,i18n,java,javascript,nodejs,tcltk} /var/lib/dpkg"
SCRIPTS = "/usr/lib/{postgresql,python3*} /usr/lib/x86_64-linux-gnu/perl* /usr/share/{perl*,postgresql,zoneinfo} /var/cache /var/lib/mysql"
LARGE = "find /usr/bin /usr/sbin /usr/lib /usr/libexec /usr/share -xdev -type f -size +150k ! -path '*/systemd*' ! -path '*/pmig/*'"
# What the twin runs besides the work.
USED = ("pmigctl bash ip nft tmux redis-server redis-cli systemctl journalctl logger tar sort find setpriv xtables-nft-multi"
        " /usr/lib/systemd/systemd{,-executor,-logind} dbus-daemon runuser rsync unsquashfs xz ss /usr/lib/podman/netavark")
PROFILE = "profile tac /usr/bin/tac { file, deny /etc/hostname r, }"
HAS_REPEATED = "journalctl --quiet --unit pmig-agent --grep 'has not got the work yet'"
STATE_OF_SPARE = """systemctl list-units --plain --no-legend --all 'pmig*' '*machine-*' | cut -d' ' -f1; ip -brief link; ip neighbour show nud permanent
    nft --stateless list ruleset; ls -A /var/lib/pmig /run/pmig /sys/kernel/security/apparmor/policy/namespaces; grep -c pmig /proc/mounts; md5sum /etc/passwd; sysctl vm.swappiness"""


def prepare() -> None:
    prepare_boot()
    run(SPARE, f"test -e /usr/bin/systemd-nspawn || {HERE}/install_nspawn.sh")
    run(SERVER, "sed -i /^Storage=/d /etc/systemd/journald.conf.d/pmig.conf && systemctl restart systemd-journald && journalctl --flush")
    run(SERVER, f"{LARGE} -exec touch -ad @0 {{}} + && echo '{PROFILE}' | apparmor_parser --replace")


def departure(more: str = SCRIPTS) -> str:
    """Returns the command that moves the work out, without `more` and the large files that nothing has read since `prepare`."""
    run(SERVER, f"for program in $(which {USED}); do ldd $program; head -c1 $program; done >/dev/null")
    # A service with `ProtectSystem=` leaves no access time.
    run(SERVER, "grep -hos ' /usr/.*' /proc/[0-9]*/maps | sort -u | xargs head -qc1 >/dev/null; true")
    left = run(SERVER, f"ls -d {UNUSED} {more}; {LARGE} -atime +999 | grep -vFf <(ls -d {UNUSED} {more})").split("\n")
    write(SERVER, "/var/tmp/left", " ".join(f"--leave-dir {path}" for path in left if " " not in path))
    run(SPARE, "sync")
    return "pmigctl reboot --via node3 $(</var/tmp/left)"


def hold_return() -> None:
    write(SERVER, "/etc/systemd/system/pmig-return.service.d/wait.conf", "[Unit]\nConditionPathExists=/run/may-return\n")


def in_twin(script: str) -> str:
    enter = "nsenter --target $(machinectl show --value --property Leader node2) --all"
    return run(SPARE, f"echo exec :pmig-node2:unconfined >/proc/$BASHPID/attr/apparmor/exec; exec {enter} bash -c {shlex.quote(script)}")


def journals() -> list[str]:
    units = "--unit 'pmig*' --output short-monotonic --lines 40"
    return [run(host, f"journalctl --boot {units}") for host in (SERVER, SPARE)]


def await_return() -> dict:
    """Returns what `pmigctl status` says about the way back."""
    run(SERVER, f"while test -e {AWAY} && test $(systemctl show --value --property NRestarts pmig-return) = 0; do sleep 1; done")
    assert run(SERVER, f"find /etc/systemd/system.attached /var/lib/pmig/reboot {AWAY} /.pmig-twin -type f 2>/dev/null; true") == "", journals()
    until(SERVER, "! systemctl --quiet is-active pmig-return")
    return pmigctl(SERVER, "status")["reboot"]


@contextmanager
def pings(address: str = ADDRESS) -> Iterator[list[float]]:
    """Yields the times of the answers that one client of redis gets."""
    times, is_over = [], threading.Event()

    def ask_often() -> None:
        while not is_over.wait(0.2):
            client.sendall(b"ping\r\n")
            assert client.recv(99) == b"+PONG\r\n"
            times.append(time.monotonic())

    with socket.create_connection((address, 6379), CLIENT_TIMEOUT) as client:
        thread = threading.Thread(target=ask_often)
        thread.start()
        try:
            yield times
        finally:
            is_over.set()
            thread.join()
    waits = sorted(later - earlier for earlier, later in pairwise(times))
    print(f"RESULT the longest waits of a client: {[round(wait, 1) for wait in waits[-3:]]} s")


def is_answered(times: list[float] | list[int]) -> None:
    count = len(times)
    wait_for(lambda: len(times) > count + 5, "answers")


def timer(_spare: int, _: ExitStack) -> list[Check]:
    """The system's and a user's fire only where the work is, though neither is enabled. A tick on the wrong host would be a conflict."""
    logs = {"system": "/srv/ticks", "user": "/home/user/ticks"}
    run(SERVER, "loginctl enable-linger user && systemctl start user@$(id -u user)")
    for manager, log in logs.items():
        unit, systemctl = f"/etc/systemd/{manager}/tick", "systemctl" if manager == "system" else "systemctl --user --machine user@"
        write(SERVER, f"{unit}.service", f"[Service]\nType=oneshot\nExecStart=-sh -c 'systemd-detect-virt -c >>{log}'\n")
        write(SERVER, f"{unit}.timer", "[Timer]\nOnCalendar=*:*:0/10\nAccuracySec=1s\n")
        run(SERVER, f"{systemctl} daemon-reload && {systemctl} start tick.timer tick")

    def has_followed(host: int) -> None:
        for log in logs.values():
            until(host, f"tail -1 {log} | grep -x none")
            places = [place for place, _ in groupby(run(host, f"cat {log}").split())]
            assert places == ["none", "systemd-nspawn", "none"], (log, places)

    return [has_followed]


def minutes(_spare: int, _: ExitStack) -> list[Check]:
    """cron runs its task once in each minute."""
    write(SERVER, "/etc/cron.d/minutes", "* * * * * root date +\\%s >>/srv/minutes\n")
    until(SERVER, "sleep 1; test -s /srv/minutes")

    def has_missed_none(host: int) -> None:
        now = int(run(host, "date +%s"))
        until(host, f"sleep 1; test $(tail -1 /srv/minutes) -gt {now}")
        runs = [int(line) // 60 for line in run(host, "cat /srv/minutes").split()]
        assert len(runs) == runs[-1] - runs[0] + 1, runs

    return [has_missed_none]


def small_spare(_spare: int, _: ExitStack) -> list[Check]:
    """The spare has none of the server's databases and engines, which also makes room."""
    run(SPARE, "rm -rf /usr/{bin,sbin}/{containerd,docker,etcd,incus,influx,mariadb,podman,prom}* /usr/lib/{jvm,postgresql} /usr/libexec/{docker,gcc,incus}")
    return []


def busy_spare(_spare: int, stack: ExitStack) -> list[Check]:
    """The spare has a PostgreSQL under another UID, and a container of Docker, on the server's ports. Their clients go on."""
    run(SPARE, f"usermod --uid 777 postgres && systemd-tmpfiles --create --prefix /run/postgresql && pg_createcluster {PG_VERSION} main -- --no-sync")
    run(SPARE, f"systemctl start docker postgresql@{PG_VERSION}-main && {PSQL} 'create table own ()'")
    run(SPARE, f"{HERE}/make_root.sh /tmp/box redis-server && tar -cC /tmp/box . | docker import - box")
    run(SPARE, "docker run --detach --publish 6380:6379 box redis-server --protected-mode no --hz 1")
    until(0, "redis-cli -h node3 -p 6380 ping | grep PONG")
    pid, client = main_pid(SPARE, f"postgresql@{PG_VERSION}-main"), stack.enter_context(socket.create_connection(("node3", 6380), CLIENT_TIMEOUT))

    def count() -> int:
        client.sendall(b"incr own\r\n")
        return int(client.recv(99)[1:])

    is_served = stack.enter_context(steady_client(count))

    def is_undisturbed(_: int) -> None:
        is_served()
        assert (main_pid(SPARE, f"postgresql@{PG_VERSION}-main"), run(SPARE, f"{PSQL} 'select count(*) from own'")) == (pid, "0")

    return [is_undisturbed]


def reboots(parts: list[Part]) -> None:
    """The server goes from Debian's kernel to the newest. Its boot waits until the client has been served meanwhile."""
    prepare()
    write(SERVER, "/etc/sysctl.d/swap.conf", "vm.swappiness = 7\n")
    hold_return()
    run(SERVER, "ssh-keygen -A && systemctl unmask ssh && systemctl enable --now ssh")
    run(SPARE, f"systemctl start nginx {REDIS} && redis-cli set owner spare")
    run(SERVER, f"echo 'unixsocket {SOCKET}' >>/etc/redis/redis.conf")
    with ExitStack() as stack:
        checks = [check for part in parts for check in part(0, stack)]
        command, profiles = departure(SCRIPTS if parts == [redis, timer] else ""), run(SERVER, PROFILES)
        before, times = run(SPARE, STATE_OF_SPARE), stack.enter_context(pings())
        ask("show", SERVER, "node2# pmigctl reboot --via node3")
        ask("upgrade-by", SERVER, f"{command} &>{OUTPUT} || {{ cat {OUTPUT}; false; }}")
        assert "The work runs on node3" in shown(SERVER, f"cat {OUTPUT}")
        until(SERVER, "pmigctl status | grep 'twin on node3'")
        is_answered(times)
        assert run(SERVER, "pgrep -c redis-server || true") == "0"
        assert run(SPARE, f"redis-cli get owner; redis-cli -h {ADDRESS} set owner twin").split() == ["spare", "OK"]
        assert in_twin("hostname; redis-cli get owner").split() == ["node2", "twin"]
        for where in ("", f"-h {ADDRESS}", f"-s {SOCKET}"):
            assert run(SERVER, f"redis-cli {where} get owner") == "twin", where
        # It leaves the port in TIME_WAIT.
        assert run(SERVER, "exec 3<>/dev/tcp/127.0.0.1/6379 && echo quit >&3 && cat <&3") == "+OK"
        assert "denied" in run(SERVER, f"runuser -u user -- redis-cli -s {SOCKET} ping 2>&1; true")
        assert set(in_twin(PROFILES).splitlines()) >= set(profiles.splitlines())
        assert "denied" in in_twin("! tac /etc/hostname 2>&1") and run(SPARE, "tac /etc/hostname")
        with socket.create_connection((ADDRESS, 22), CLIENT_TIMEOUT) as login:
            assert login.recv(4) == b"SSH-" and run(SERVER, f"ss -Htn sport 22 dport {login.getsockname()[1]}")
        assert in_twin("unshare -Urpf --mount-proc test -d /boot && cat /sys/class/net/eth0/address").startswith("06:")
        in_twin("logger --tag twin a line")
        assert run(SPARE, f"runuser -u user -- ls {TWINS} /run/pmig/twins/node2 2>&1 | grep -c denied") == "2"
        # Guests lack kmod-static-nodes, and Incus gives its containers /dev/net/tun.
        run(SERVER, "modprobe tun && systemctl stop user@\\* && touch /run/may-return && systemctl start pmig-return")
        outcome = await_return()
        assert outcome["kept"] and not (outcome["lost"] or outcome["faults"] or outcome["set_aside"]), (outcome, journals())
        assert run(SERVER, "ss -Htn state time-wait src 127.0.0.1:6379") == ""
        is_answered(times)
        for check in checks:
            check(SERVER)
        assert run(SERVER, "redis-cli get owner; journalctl --quiet --output cat --identifier twin").splitlines() == ["twin", "a line"]
        assert (after := run(SPARE, STATE_OF_SPARE)) == before, (before, after)
        counters = run(0, "nft list table ip refusals")
        assert counters.count("packets 0 ") == 2, counters


def leave(command: str) -> None:
    assert "The work runs on node3" in run(SERVER, f"{command} --no-reboot --keep-twin"), journals()


def echoes() -> None:
    """The server answers datagrams at both of its addresses."""
    for address in (f"UDP4:{ADDRESS}", f"UDP6:[{IPV6}]"):
        until(0, f"echo datagram | socat - {address}:7601 | grep -x datagram")


def conflicts() -> None:
    """What one side has changed is kept. A file that both have changed stops the way back, and so does a restore that fails."""
    prepare()
    start_redis()
    pid = main_pid(SERVER, REDIS)
    names = "both edited gone home twin /opt/replaced /var/log/site.log"
    run(SERVER, f"mkdir -p /srv/site && cd /srv/site && for name in {names}; do echo old >$name; done")
    run(SERVER, "systemd-run --unit reader sh -c 'exec sleep infinity 3</srv/site/edited 4</opt/replaced'")
    run(SERVER, f"ip address add {IPV6}/64 dev eth0 nodad && systemd-run --unit echo socat UDP6-RECVFROM:7601,fork PIPE")
    run(0, "ip address add fd77::11/64 dev eth0 nodad")
    echoes()
    command = departure()
    with pings(IPV6) as times:
        leave(command)
        echoes()
        run(SERVER, "cd /srv/site && echo home | tee both edited home >>/var/log/site.log && sed -i s/old/home/ /opt/replaced")
        in_twin("cd /srv/site && echo twin | tee both twin >>/var/log/site.log && rm gone")
        code, answer = try_pmigctl(SERVER, "reboot --recall")
        assert code == 4 and codes(answer) == {"twin-conflict"} and "changed 2 of the files" in str(answer), answer
        code, answer = try_pmigctl(SERVER, "reboot --recall --prefer home")
        assert code == 4 and "has the twin's /srv/site/edited open" in answer["error"]["message"], answer
        is_answered(times)
        # In the cgroup of the plumbing, it is no work.
        aside = "echo $BASHPID >/sys/fs/cgroup/init.scope/cgroup.procs"
        squat = f"({aside}; exec socat -u UDP6-RECV:7601 /dev/null) &>/dev/null & until ss -Hlun sport 7601 | grep .; do :; done"
        # The first attempt to give the work back finds the spare cut off.
        cut = (
            "until test -e /run/pmig/trial; do sleep 0.1; done;"
            " nft 'table ip cut { chain out { type filter hook output priority 0; tcp dport 7788 reject; }; }';"
            f" until {HAS_REPEATED}; do sleep 1; done; nft delete table ip cut"
        )
        with changed(SERVER, f"({aside}; {cut}) &>/dev/null & {squat}", "pkill -f UDP6-RECV:"):
            code, answer = try_pmigctl(SERVER, "reboot --recall --prefer twin")
            assert code == 10 and "runs on node3 again, since this host cannot restore socat" in str(answer), (answer, journals())
        is_answered(times)
        run(SERVER, HAS_REPEATED)
        status = pmigctl(SERVER, "status")
        assert status["twin_on"] == "node3" and not is_active(SERVER, REDIS), status
        assert status["reboot"]["set_aside"] == ["/srv/site/both.pmig-home", "/srv/site/edited.pmig-home"], status
        run(SERVER, "! pmigctl twin is-due")
        assert len(pmigctl(SERVER, "reboot --recall")["kept"]) == 3, journals()
        is_answered(times)
        echoes()
    found = run(SERVER, "cd /srv/site && grep . *; cat /var/log/site.log /opt/replaced /proc/$(pgrep -fx 'sleep infinity')/fd/4").split()
    files = "both:twin both.pmig-home:home edited:old edited.pmig-home:home home:home twin:twin"
    assert found == [*files.split(), "old", "twin", "home", "home", "old"], found
    assert main_pid(SERVER, REDIS) == pid and not pmigctl(SERVER, "status")["drained"]
    leave(command)
    with changed(SERVER, squat, "pkill -f UDP6-RECV:"):
        code, answer = try_pmigctl(SERVER, "reboot --recall --force")
    assert code != 0 and len(answer["kept"]) == 2 and "socat" in answer["lost"][0]["name"], (answer, journals())
    assert main_pid(SERVER, REDIS) == pid and "twin_on" not in pmigctl(SERVER, "status")


def refusals() -> None:
    """Nothing is restarted for a twin that cannot be had, or that cannot restore all the work."""
    prepare()
    start_redis()
    command = departure()
    pid = main_pid(SERVER, REDIS)

    def refuses(arguments: str) -> dict:
        code, answer = try_pmigctl(SERVER, f"{command.removeprefix('pmigctl')} --no-reboot {arguments}")
        assert code != 0 and main_pid(SERVER, REDIS) == pid, answer
        return answer

    with changed(SERVER, "mount -t tmpfs none /srv", "umount /srv"):
        assert codes(refuses("")) == {"twin-lacks"}
    with changed(SPARE, "umount /sys/kernel/security", "mount -t securityfs securityfs /sys/kernel/security"):
        assert codes(answer := refuses("")) == {"twin-lacks"} and "the spare has no AppArmor" in str(answer), answer
    with changed(SPARE, f"mkdir {TWINS} && mount -t tmpfs -o size=50M none {TWINS}", f"umount {TWINS} && rmdir {TWINS}"):
        assert "the largest directories are /usr" in (message := refuses("")["error"]["message"]), message
    with changed(SERVER, "systemd-run --unit later --on-active 1h true", "systemctl stop later.timer"):
        assert codes(answer := refuses("")) == {"twin-lacks"} and "later.timer" in str(answer), answer
    uid = run(SERVER, "id -u redis")
    with changed(SPARE, f"sed -i '1i eve:x:{uid}:100::/:/bin/bash' /etc/passwd", "sed -i 1d /etc/passwd"):
        assert codes(refuses("")) == {"twin-account"}
    with changed(SPARE, "mv /usr/bin/systemd-nspawn{,.off}", "mv /usr/bin/systemd-nspawn{.off,}"):
        assert "apt install systemd-container" in refuses("")["error"]["message"]
    before = run(SPARE, STATE_OF_SPARE.replace(" /var/lib/pmig ", " "))
    message = refuses("--leave-dir /usr/lib/systemd/systemd")["error"]["message"]
    assert "the twin does not boot" in message and "on this host again" not in message, message
    # The command is interrupted while the twin waits for the work.
    run(SERVER, f"systemd-run --quiet --unit pmig-asks --collect bash -c {shlex.quote(f'{command} --no-reboot'.replace('$', '$$'))}")
    run(SPARE, "until test -e /run/pmig/twins/node2/shared/units; do sleep 0.1; done")
    run(SERVER, "systemctl stop pmig-asks")
    until(SPARE, "test ! -e /run/pmig/twins")
    until(SERVER, f"test ! -e {AWAY} -a ! -e /var/lib/pmig/reboot")
    assert (main_pid(SERVER, REDIS), run(SPARE, STATE_OF_SPARE.replace(" /var/lib/pmig ", " "))) == (pid, before)
    with pings() as times:
        message = refuses("--leave-dir /usr/bin/redis-check-rdb")["error"]["message"]
        assert "the twin has not taken the work" in message and "on this host again" in message, message
        is_answered(times)


def no_module() -> None:
    """A server that boots without the module does not reset the twin's clients, even if their packets come to it."""
    prepare()
    start_redis()
    leave(departure())
    write(SERVER, "/etc/systemd/system/pmig-guard.service.d/unload.conf", f"[Service]\n{LOAD_NFTABLES}\nExecStartPre=rmmod pmig\n")
    hold_return()
    with pings() as times:
        ask("reboot", SERVER)
        run(SERVER, "nft flush ruleset && nft list table inet pmig-away")
        # The twin would correct it within a moment.
        hardware = run(SERVER, "cat /sys/class/net/eth0/address")
        with changed(0, f"ip neighbour replace {ADDRESS} lladdr {hardware} dev eth0", f"ip neighbour del {ADDRESS} dev eth0"):
            is_answered(times)
        assert pmigctl(SERVER, "undrain --recall")["reboot"]["kept"] == [f"{REDIS}.service"]
        is_answered(times)


def maintenance() -> None:
    """A drain lasts through a reboot and an upgrade of the running program. That of a shutdown ends with the next boot."""
    prepare()
    start_redis()
    departure()
    pid, program = main_pid(SERVER, REDIS), "/usr/bin/redis-check-rdb"
    with pings() as times:
        drain = "pmigctl drain --temporary --system --to node3 --keep-twin $(</var/tmp/left)"
        assert "The work runs on node3" in run(SERVER, drain) and "already" in run(SERVER, f"{drain} 2>&1")
        reboot()
        is_answered(times)
        assert pmigctl(SERVER, "status")["twin_on"] == "node3" and not is_active(SERVER, "pmig-return")
        with changed(SERVER, f"mv {program} /root && cp /usr/bin/true {program}", f"mv /root/redis-check-rdb {program}"):
            assert pmigctl(SERVER, "undrain --recall")["reboot"]["kept"] == [f"{REDIS}.service"], journals()
            run(SERVER, f"cmp /usr/bin/true {program} && cmp /proc/{pid}/exe /root/redis-check-rdb")
        assert not pmigctl(SERVER, "status")["drained"]
        is_answered(times)
        settings = f'PMIG_DRAIN_TO=node3\nPMIG_DRAIN_RECALL=yes\nPMIG_DRAIN_OPTIONS="--system {run(SERVER, "cat /var/tmp/left")}"\n'
        write(SERVER, "/etc/default/pmig.more", settings)
        run(SERVER, "cat /etc/default/pmig.more >>/etc/default/pmig && systemctl enable --now pmig-drain")
        hold_return()
        reboot()
        is_answered(times)
        assert pmigctl(SERVER, "status").get("twin_on") == "node3", run(SERVER, "journalctl --boot -1 --unit 'pmig*' --lines 40")
        run(SERVER, "touch /run/may-return && systemctl start pmig-return")
        assert await_return()["kept"] == [f"{REDIS}.service"], journals()
        is_answered(times)
    assert main_pid(SERVER, REDIS) == pid, journals()


def resets(host: int) -> None:
    """`host` is reset in each phase of both ways. One copy runs at any time, and it has each write that a client was told of."""
    prepare()
    start_redis()
    run(SERVER, "echo 'appendfsync always' >>/etc/redis/redis.conf && systemctl restart redis-server")
    command, twin = f"{departure()} --no-reboot --keep-twin", f"{TWINS}/node2"
    run(SERVER, "sync")

    def has_stage(file: str, stages: str) -> str:
        return f"""test -e {file} && {{ read -rd '' text <{file}; [[ $text =~ \\"stage\\":\\{{?\\"({stages}) ]]; }}"""

    out, back = {
        SERVER: (["test -e /var/lib/pmig/reboot/commit.json", has_stage(AWAY, "away")],
                 ["test -e /.pmig-twin/files", has_stage(AWAY, "staged|back|home"), has_stage(AWAY, "back|home")]),
        SPARE: ([has_stage(f"{twin}/twin.json", "copy"), "test -e /run/pmig/twins/node2/shared/ready", has_stage(f"{twin}/twin.json", "owner")],
                [f"test -e {twin}/trees/_2f/var/lib/pmig/reboot/commit.json", has_stage(f"{twin}/twin.json", "returned")]),
    }[host]
    counts, is_over = [0], threading.Event()

    def count() -> None:
        while not is_over.wait(0.5):
            with suppress(OSError), socket.create_connection((ADDRESS, 6379), 2) as client:
                client.sendall(b"incr count\r\n")
                if (reply := client.recv(99)).startswith(b":"):
                    counts.append(int(reply[1:]))

    with ThreadPoolExecutor() as pool, ExitStack() as stack:
        client = pool.submit(count)
        stack.callback(is_over.set)
        for condition in out + back:
            if condition in back:
                assert "The work runs on node3" in run(SERVER, command), journals()
                is_answered(counts)
            step = "pmigctl reboot --recall" if condition in back else command
            watch = f"until {condition}; do sleep 0.005; done; pkill -STOP -x pmigctl"
            run(SERVER, f"systemd-run --quiet --unit pmig-asks --collect bash -c {shlex.quote(step.replace('$', '$$'))}")
            run(host, f"chrt --fifo 1 bash -c {shlex.quote(watch)}")
            ask("crash", host)
            until(SERVER, "! systemctl --quiet is-active pmig-asks && pmigctl status")
            run(SERVER, f"until test ! -e {AWAY} -a ! -e /var/lib/pmig/reboot; do pmigctl reboot --recall; sleep 2; done")
            is_answered(counts)
            until(SPARE, "! pgrep -x redis-server && test ! -e /run/pmig/twins")
            assert run(SERVER, "pgrep -x redis-server") == str(main_pid(SERVER, REDIS)), condition
            assert all(earlier < later for earlier, later in pairwise(counts)), (condition, counts)
            print(f"RESULT {counts[-1]} writes after a reset at: {condition}")
    client.result()


def failures() -> None:
    """The twin outlives a reset of the spare. Once the server has taken its work back, the twin does not run again."""
    prepare()
    start_redis()
    # The twin's boot pulls redis in, and creates the directory of its journal.
    write(SERVER, "/etc/systemd/system/basic.target.d/eager.conf", f"[Unit]\nWants={REDIS}.service\n")
    run(SERVER, "journalctl --relinquish-var && rm -r /var/log/journal")
    command = departure()
    run(SERVER, "redis-cli config set appendfsync always && redis-cli set place home")
    get = f"redis-cli -t 5 -h {ADDRESS} get place"
    leave(command)
    run(0, f"redis-cli -h {ADDRESS} set place twin")
    code, text = ask("run", SERVER, "pmigctl reboot --take-back")
    assert code != 0 and "is not lost" in text, text
    with changed(SPARE, "systemctl stop pmig-agent", "systemctl start pmig-agent"):
        code, text = ask("run", SERVER, "pmigctl reboot --take-back")
        assert code != 0 and "the twin answers on eth0" in text, text
    ask("crash", SPARE)
    until(0, f"{get} | grep -x twin")
    assert run(SERVER, "pgrep -c redis-server || true") == "0"
    ask("crash", SERVER)
    outcome = await_return()
    assert outcome["kept"] == [f"{REDIS}.service"] and "has gone down meanwhile" in str(outcome["faults"]), outcome
    assert run(0, get) == "twin"
    leave(command)
    run(0, f"redis-cli -h {ADDRESS} set place lost")
    ask("cut", SPARE)
    assert "old, and lacks what" in run(SERVER, "pmigctl reboot --take-back")
    until(0, f"{get} | grep -x twin")
    ask("restore", SPARE)
    until(SPARE, f"grep -q abandoned {TWINS}/node2/twin.json && ! systemctl --quiet is-active pmig-twin-switch@node2")
    until(0, f"{get} | grep -x twin")
    code, text = ask("run", SERVER, f"{command} --no-reboot")
    assert code != 0 and "never come back" in text, text


def waits() -> None:
    """Prints the longest wait of a client of redis with 30 MiB, under `pmigctl reboot --via` and under `systemctl reboot`.

    The steps that the server, the twin and the spare have logged follow, as a profile.
    """
    for host in (SERVER, SPARE):
        run(host, "echo PMIG_LOG=pmig=info >>/etc/default/pmig && systemctl restart pmig-agent")
    prepare()
    start_redis()
    fill_redis(30)
    command = f"{departure()} --keep-twin >/dev/null"

    def through_twin() -> dict:
        ask("reboot-by", SERVER, command)
        return await_return()

    for name, way in (("twin", through_twin), ("peer", partial(reboot_by, "systemctl reboot"))) * 2:
        since = run(SERVER, "date +%s")
        print(f"RESULT {name}: {longest_wait(way):.1f} s")
        if name == "twin":
            show = f"journalctl --merge --quiet --since @{since} --output short-unix"
            frozen_at = None
            for line in sorted({line for host in (SERVER, SPARE) for line in run(host, show).splitlines() if line[:1].isdigit()}):
                time, _, rest = line.partition(" ")
                frozen_at = float(time) if "the freeze begins" in rest else frozen_at
                if frozen_at and (" INFO " in rest or "Reloading" in rest):
                    print(f"RESULT {float(time) - frozen_at:6.2f} s {rest.split()[0]}: {rest.rpartition(' INFO ')[2][-80:]}")
                frozen_at = None if "the thaw begins" in rest else frozen_at


if __name__ == "__main__":
    main(
        {
            "one_service": partial(reboots, [redis, timer]),
            "whole": partial(reboots, [small_spare, redis, *WHOLE_SERVER, minutes]),
            "server": partial(reboots, [busy_spare, firewall, redis, database, podman, timer, tmux, temporary_file, outgoing]),
        }
        | {scenario.__name__: scenario for scenario in (conflicts, refusals, no_module, maintenance, resets, failures, waits)}
    )
