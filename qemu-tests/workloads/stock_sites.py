#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Servers as a site sets them up: with name services, automounted homes, SELinux, or only IPv6 behind a firewall."""

import json

from home_harness import (
    HERE,
    Evaluator,
    ask,
    custom_unit,
    is_refused,
    login,
    main,
    main_pid,
    run,
    until,
    write,
)
from stock_data import CENSUS, census, move

HOSTS = (0, 1)
LDAP_BASE = "dc=census,dc=test"
SSSD = f"""[sssd]
domains = site
services = nss
[domain/site]
id_provider = ldap
ldap_uri = ldap://node1
ldap_search_base = {LDAP_BASE}
ldap_id_use_start_tls = false
"""
# Answers each name in its FIFO with the UID.
RESOLVER = """#!/usr/bin/python3
import pwd
for name in open("/run/resolver/names", "r+b", 0):
    open(f"/run/resolver/{name.decode().strip()}", "w").write(str(pwd.getpwnam(name.decode().strip()).pw_uid))
"""


def add_user(uid: int) -> None:
    classes = "objectClass: account\nobjectClass: posixAccount"
    entry = f"dn: uid=u{uid},{LDAP_BASE}\n{classes}\ncn: u{uid}\nuidNumber: {uid}\ngidNumber: 100\nhomeDirectory: /\n"
    write(0, "/tmp/user.ldif", entry)
    run(0, f"ldapadd -x -H ldap://localhost -D cn=admin,{LDAP_BASE} -w census -f /tmp/user.ldif")


def looks_up_users(cache: str, first_uid: int) -> None:
    """A service and a visitor have mapped `cache`. Each finds a user who was added after its move."""
    uids = iter(range(first_uid, first_uid + 10))
    add_user(next(uids))
    identity = f"stat -c '%i %w' {cache}"
    before = [run(host, identity) for host in HOSTS]

    def service_finds(host: int) -> None:
        add_user(uid := next(uids))
        # The first lookup drops the mapping of another host's cache, and the second maps this one's.
        run(host, f"printf 'u{uid - 1}\\nu{uid}\\n' >/run/resolver/names")
        until(host, f"grep -qsx {uid} /run/resolver/u{uid}")

    write(0, "/usr/local/bin/resolver", RESOLVER)
    settings = ("User=daemon", "RuntimeDirectory=resolver", "ExecStartPre=mkfifo /run/resolver/names")
    with custom_unit("resolver", *settings, "ExecStart=python3 /usr/local/bin/resolver"):
        service_finds(0)
        for source in HOSTS:
            run(source, f"grep -q {cache} /proc/{main_pid(source, 'resolver')}/maps")
            move("resolver", source)
            service_finds(1 - source)
    job = Evaluator("/var/tmp")
    job("import pwd")
    for host in (None, None, 1, 0):
        if host is not None:
            job.visit(host, "parent", "pipe")
        add_user(uid := next(uids))
        job(f"[pwd.getpwnam('u{uid}').pw_uid for _ in range(2)]", [uid, uid])
        job(f"'{cache}' in open('/proc/self/maps').read()", True)
    job.end()
    assert [run(host, identity) for host in HOSTS] == before


def name_services(first_uid: int = 20000) -> None:
    run(0, "systemctl start slapd")
    for host in HOSTS:
        write(host, "/etc/sssd/sssd.conf", SSSD)
        run(host, "chmod 600 /etc/sssd/sssd.conf && systemctl start sssd")
    looks_up_users("/var/lib/sss/mc/passwd", first_uid)
    for host in HOSTS:
        run(host, "systemctl start nscd")
    looks_up_users("/var/cache/nscd/passwd", first_uid + 10)
    for host in HOSTS:
        run(host, "systemctl stop nscd sssd")


def automounted_homes() -> None:
    """Both hosts have the map auto.homes. First it names the same export on both, and then it does not."""

    def use(host: int, export: str, first: str = "") -> None:
        # node1 stands in for a third host as the server, so it must mount as a client does.
        write(host, "/etc/auto.homes", f"{first}* -fstype=nfs4,nobind,port=2049 10.77.0.11:/srv/homes/{export}&\n")
        write(host, "/etc/auto.master", "/auto /etc/auto.homes\n")
        run(host, "modprobe autofs4 && systemctl restart autofs")

    run(0, f"mountpoint -q /homes || {HERE}/nfs_homes.sh && install -d -m 1777 /srv/homes/other/scratch")
    use(0, "")
    for export, kind in (("", "nfs"), ("other/", "fuse")):
        use(1, export)
        job = Evaluator("/auto/scratch")
        if export:
            is_refused(f"--copy-files {job.pid}", "share-differs", "/auto/scratch")
        job.move(1, "parent", "pipe")
        job(f"with open('{kind}', 'w') as file: file.write('result')")
        job("subprocess.getoutput('stat -f -c %T .').removesuffix('blk')", kind)
        assert run(0, f"cat /srv/homes/scratch/{kind} && ls /srv/homes/other/scratch") == "result"
        job.come_home().end()
        until(1, "! pgrep '^pmig-homefs'")

    # The key that it works in says nothing of another. Its mount outlives the automounter's.
    run(0, "install -d -m 1777 /srv/homes/results /srv/homes/other/results")
    use(1, "", "results -fstype=nfs4,nobind,port=2049 10.77.0.11:/srv/homes/other/results\n")
    job = Evaluator("/auto/scratch")
    job.move(1, "parent", "pipe")
    job("with open('/auto/results/late', 'w') as file: file.write('result')")
    assert run(0, "cat /srv/homes/results/late && ls /srv/homes/other/results") == "result"
    until(1, "pkill -USR1 -x automount; ! grep ' /auto/scratch ' /proc/self/mountinfo")
    job("subprocess.getoutput('stat -f -c %T .')", "nfs")
    job.come_home().end()

    # The destination's NFS client must show the touch of a directory that is written and listed all the time.
    use(1, "")
    job = Evaluator("/auto/scratch")
    job("os.mkdir('busy'); os.chdir('busy')")
    churn = "cd /srv/homes/scratch/busy; while :; do : >a; rm a; ls; done"
    run(0, f"systemd-run --unit churn sh -c '{churn}'")
    job.move(1, "parent", "pipe")
    job("subprocess.getoutput('stat -f -c %T .')", "nfs")
    run(0, "systemctl stop churn")
    job.come_home().end()

    # A log that the job could no longer open, in a directory that nobody may touch: it may be a clone's.
    run(0, "install -d /srv/homes/sealed && install -m 666 /dev/null /srv/homes/sealed/log")
    job = Evaluator("/auto/sealed")
    job("log = open('log', 'a', 1)")
    run(0, "chmod 644 /srv/homes/sealed/log")
    is_refused(f"--copy-files {job.pid}", "share-unproven", "/auto/sealed")
    run(0, "chmod 666 /srv/homes/sealed/log")
    job.move(1, "parent", "pipe")
    job("log.write('result'); log.close()")
    assert run(0, "cat /srv/homes/sealed/log") == "result"
    job.come_home().end()


def mount(host: int, name: str, options: str = "rw") -> str:
    run(host, f"mkdir -p /{name} && mount -t nfs4 -o nosharecache,{options} 10.77.0.11:/srv/homes/{name} /{name}")
    return run(host, f"findmnt -no FSTYPE,SOURCE,FSROOT /{name}")


def served(job: Evaluator) -> list[str]:
    found = json.loads(run(0, f"pmigctl --json migrate --dry-run {job.pid} node2"))["obstacles"]
    return [one["object"].split()[0] for one in found if one["code"] == "share-served"]


def nested_mounts() -> None:
    """Both hosts have the same shares, with other mounts below them or other options."""
    names = ("crossed", "disk_at_home", "disk_there", "hidden", "later", "sealed_at_home", "sealed_there")
    run(0, f"mountpoint -q /homes || {HERE}/nfs_homes.sh")
    for name in names:
        run(0, f"cd /srv/homes && install -d -m 1777 {name} {name}/a {name}/b")
    # The server has file systems there, which a client mounts on demand. Each host has done so for one.
    for host, name in enumerate("ab"):
        path = f"/srv/homes/crossed/{name}"
        run(0, f"mount -t tmpfs child {path} && exportfs -o rw,fsid={host + 7} 10.77.0.0/24:{path}")
    # One that the job cannot reach at the move.
    private = "/srv/homes/hidden/private"
    run(0, f"install -d {private}/c && mount -t tmpfs child {private}/c && exportfs -o rw,fsid=9 10.77.0.0/24:{private}/c")
    for host, sealed, disk in zip(HOSTS, ("sealed_at_home", "sealed_there"), ("disk_at_home", "disk_there")):
        for name in names:
            mount(host, name, "ro" if name == sealed else "rw")
        run(host, f"mount -t tmpfs local /{disk}/a && ls /crossed/{'ab'[host]} && mountpoint /crossed/{'ab'[host]}")
    run(0, f"ls /hidden/private/c && mountpoint /hidden/private/c && chmod 700 {private}")

    job = Evaluator("/crossed")
    assert served(job) == ["/disk_at_home", "/disk_there", "/hidden", "/sealed_at_home", "/sealed_there"]
    job.move(1, "parent", "pipe")
    run(1, "mount -t tmpfs local /later/a")
    run(0, f"chmod 755 {private} && stat --cached=never /hidden/private")
    job("subprocess.getoutput('stat -f -c %T /crossed/a /crossed/b /later/a').split()", ["nfs"] * 3)
    directories = ("crossed/a", "crossed/b", "disk_at_home/a", "disk_there/a", "hidden/private/c", "later/a", "sealed_there/a")
    for directory in directories:
        job(f"with open('/{directory}/result', 'w') as file: file.write('a')")
    job("'Read-only' in subprocess.getoutput('touch /sealed_at_home/a/result')", True)
    job.come_home()
    for directory in directories:
        job(f"open('/{directory}/result').read()", "a")
    job.end()


def unused_mounts() -> None:
    """The job first writes to these mounts after it has moved. Both hosts show the same source for each."""
    run(0, f"mountpoint -q /homes || {HERE}/nfs_homes.sh")
    run(0, "cd /srv/homes && install -d -m 1777 same data && mkdir squashed apps && install -d -m 1777 squashed/results")
    for name, options in (("same", "rw"), ("squashed", "rw"), ("apps", "ro")):
        assert mount(0, name, options) == mount(1, name, options)
    own = mount(0, "data")
    run(0, "cd /srv/homes && mv data meant && cp -a meant data")
    assert mount(1, "data") == own

    job = Evaluator("/var/tmp")
    assert served(job) == ["/data", "/squashed"]
    job("fcntl.lockf(locked := open('/squashed/results/lock', 'w'), fcntl.LOCK_EX)")
    is_refused(job.pid, "served-lock", "/squashed/results/lock")
    job("locked.close()")
    job.move(1, "parent", "pipe")
    for point, kind in (("same", "nfs"), ("apps", "nfs"), ("data", "fuse"), ("squashed", "fuse")):
        job(f"subprocess.getoutput('stat -f -c %T /{point}').removesuffix('blk')", kind)
    for directory in ("same", "data", "squashed/results"):
        job(f"with open('/{directory}/result', 'w') as file: file.write('a')")
    assert run(0, "cd /srv/homes && cat same/result meant/result squashed/results/result && ls data") == "aaa"
    job.come_home()

    # A server that does not answer, to either host, holds up no job that can do without it.
    for host in HOSTS:
        run(host, "nft 'add table inet nfs; add chain inet nfs out { type filter hook output priority 0; }; add rule inet nfs out tcp dport 2049 drop'")
        assert served(job) == ["/apps", "/data", "/same", "/squashed"]
        job.move(1, "parent", "pipe")
        run(host, "nft delete table inet nfs")
        job(f"with open('/same/late{host}', 'w') as file: file.write('b')")
        assert run(0, f"cat /srv/homes/same/late{host}") == "b"
        job.come_home()
    job.end()


def contexts(host: int, pid: int) -> list[str]:
    """Those of its threads and of all that it has open."""
    threads = f"for task in /proc/{pid}/task/*; do tr -d '\\0' <$task/attr/current; echo; done"
    return run(host, f"{threads}; find /proc/{pid}/fd/* ! -lname 'anon_inode:*' | xargs stat -L -c '%F %C'").splitlines()


def enforce() -> None:
    for host in HOSTS:
        # The policy would not let the harness read the journal.
        run(host, "sysctl kernel.printk_ratelimit=0 && chcon -t bin_t /usr/bin/journalctl")
        run(host, "restorecon -R /etc /run /usr/lib/modules/* /usr/sbin/pmigctl /usr/libexec/pmig /var/lib/pmig && setenforce 1")
        assert ":pmig_t:" in run(host, f"cat /proc/{main_pid(host, 'pmig-agent')}/attr/current")


def selinux(with_services: int = 1) -> None:
    # The policy would not let the harness create a key.
    shell = login()
    enforce()
    if with_services:
        confined_services()
    unconfined_job(shell)


def confined_services() -> None:
    unit = "redis-server"
    run(0, "echo 'unixsocket /run/redis/redis.sock' >>/etc/redis/redis.conf")
    run(0, f"systemctl restart {unit} && redis-cli set key value && redis-cli save")
    files = "stat -c '%n %C' /var/lib/redis /var/lib/redis/dump.rdb /run/redis /run/redis/*"
    before, labels = contexts(0, main_pid(0, unit)), run(0, files)
    assert before[0].startswith("system_u:system_r:redis_t:") and "redis_var_lib_t" in labels, (before, labels)
    for source in HOSTS:
        move(unit, source)
        host = 1 - source
        assert (found := contexts(host, main_pid(host, unit))) == before, (before, found)
        assert run(host, files) == labels
        for client_host, options in ((host, ""), (host, "-s /run/redis/redis.sock"), (source, "")):
            assert run(client_host, f"redis-cli {options} get key") == "value"
        run(host, "redis-cli -e save")
    run(0, f"systemctl stop {unit} && rm /var/lib/redis/dump.rdb")
    census(CENSUS["nginx"])


def unconfined_job(shell) -> None:
    shell.type("sh -c 'echo pid $$.; read line; echo $line >result; id -Z'\n")
    pid = int(shell.expect(r"pid (\d+)\.")[1])
    own = run(0, f"tr -d '\\0' </proc/{pid}/attr/current")
    assert own.startswith("unconfined_u:unconfined_r:unconfined_t:"), own
    report = json.loads(run(0, f"runuser -u user -- pmigctl --json migrate {pid} node2"))
    assert contexts(1, report["destination_pid"])[0] == own
    run(0, f"pmigctl migrate {pid} node1")
    assert contexts(0, pid)[0] == own
    shell.type("typed\n")
    shell.expect(own)
    assert run(0, "cat /home/user/result") == "typed"
    shell.type("exit\n")
    shell.close()

    # A process of his in a domain that he could not have entered.
    with custom_unit("foreign", "User=user", "ExecStart=sleep infinity"):
        code, text = ask("run", 0, f"runuser -u user -- pmigctl checkpoint {main_pid(0, 'foreign')} /home/user/foreign.pmig")
        assert code != 0 and "SELinux context" in text, text


FIREWALL = """table inet site {{ chain input {{ type filter hook input priority 0; policy drop
    iif lo accept; ct state established,related accept; meta l4proto ipv6-icmp accept
    meta l4proto {{ {protocols} }} th dport 7788 accept
}}; }}"""


def ipv6_behind_a_firewall() -> None:
    def opens(host: int, protocols: str) -> None:
        write(host, "/etc/nftables.conf", "flush ruleset\n" + FIREWALL.format(protocols=protocols))
        run(host, "nft -f /etc/nftables.conf")

    def doctor() -> dict[str, str]:
        _, text = ask("run", 0, "pmigctl --json doctor --peer node2")
        return {check["name"]: check["status"] for check in json.loads(text)["peer"]["checks"]}

    for host in HOSTS:
        run(host, "systemctl stop pmig-agent && rm -r /etc/pmig/trust /var/lib/pmig/seeds; ip -4 address flush dev eth0")
        # The peer has no route to the second interface.
        run(host, f"ip link add private type veth && ip address add fd00:{host}::1/64 dev private nodad && ip link set private up")
        run(host, f"ip address add fd77::1{host + 1}/64 dev eth0 nodad && sed -i 's/^10.77.0.1/fd77::1/' /etc/hosts")
        opens(host, "tcp, udp")
        run(host, "systemctl start pmig-agent")
    join = run(0, "pmigctl trust init").splitlines()[-1]
    until(0, "ss -Htln sport 7788 | grep -q .")
    run(1, join)
    until(0, "pmigctl nodes | grep -q 'node2 *ready'")
    assert (checks := doctor())["way-back"] == "ok" and "gossip" not in checks, checks

    job = Evaluator("/var/tmp")
    job("file = tempfile.NamedTemporaryFile(buffering=0)")
    job.move(1, "parent", "pipe")
    job("file.write(b'away')", 4)
    job.come_home()("open(file.name).read()", "away")
    job.end()
    census(CENSUS["redis"])

    opens(0, "udp")
    assert doctor()["way-back"] == "fail"
    for host in HOSTS:
        opens(host, "tcp")
        run(host, "nft insert rule inet site input udp dport 7788 drop")
    until(0, "pmigctl nodes | grep -q 'node2 *down'")
    assert (checks := doctor())["way-back"] == "ok" and checks["gossip"] == "warn", checks


if __name__ == "__main__":
    main({scenario.__name__: scenario for scenario in (name_services, automounted_homes, unused_mounts, nested_mounts, selinux, ipv6_behind_a_firewall)})
