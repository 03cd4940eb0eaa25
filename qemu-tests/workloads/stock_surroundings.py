#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""An administrator whose hosts differ in what surrounds a service, and who follows the remedies."""

import re
from functools import partial

from home_harness import (
    HERE,
    align_accounts,
    ask,
    changed,
    custom_unit,
    free_ports,
    main,
    refusals_of,
    run,
    try_pmigctl,
    until,
    write,
)
from stock_containers import image
from stock_data import main_pid, move, runs_only_on
from stock_volumes import ROOTLESS

DEFAULT_DROP = {
    "podman": "nft 'table inet wall { chain input { type filter hook input priority 0; policy drop;"
    " iif lo accept; ct state established,related accept; th dport 7788 accept; }; }'",
    "docker": "iptables -A INPUT -i lo -j ACCEPT && iptables -A INPUT -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT"
    " && for protocol in tcp udp; do iptables -A INPUT -p $protocol --dport 7788 -j ACCEPT; done && iptables -P INPUT DROP",
}
LEFTOVER = {
    "podman": """nft 'insert rule inet wall input tcp dport 8080 accept comment "pmig forwards for 7: 0.0.0.0:8080"'""",
    "docker": "iptables -I INPUT -p tcp --dport 8080 -j ACCEPT -m comment --comment 'pmig forwards for 7: 0.0.0.0:8080'",
}
NO_FIREWALL = {"podman": "nft delete table inet wall", "docker": "iptables -P INPUT ACCEPT && iptables -F INPUT"}


def refusals(targets: str, source: int = 0) -> dict[str, str]:
    """Returns the messages of `explain` by their codes."""
    _, answer = try_pmigctl(source, f"explain --to node{2 - source} {targets} 2>/dev/null")
    assert "error" not in answer, answer
    found: dict[str, str] = {}
    for refusal in refusals_of(answer):
        found[refusal["code"]] = found.get(refusal["code"], "") + refusal["message"] + "\n"
    return found


def is_refused(targets: str, expected: dict[str, str], source: int = 0) -> dict[str, str]:
    """There must be no other refusal."""
    found = refusals(targets, source)
    assert found.keys() == expected.keys() and all(text in found[code] for code, text in expected.items()), found
    return found


def firewalls() -> None:
    unit, rule = "memcached.service", "INPUT -p tcp --dport 11211 ! -s 10.77.0.99 -j DROP"
    table = "table ip wall { chain input { type filter hook input priority 0; ip saddr 10.77.0.99 accept; tcp dport 11211 drop; }; }"
    start = f"sed -i.own 's/^-l 127.*/-l 0.0.0.0/; /^-l ::1/d' /etc/memcached.conf && systemctl start {unit}"
    with changed(0, start, f"systemctl stop {unit} && mv /etc/memcached.conf.own /etc/memcached.conf"):
        until(0, "ss -Hltn src 0.0.0.0:11211 | grep -q .")
        with changed(1, f"iptables-legacy -A {rule}", f"iptables-legacy -D {rule}"):
            is_refused(unit, {"firewall-differs": "accept on the source and drop on the destination"})
        with changed(0, f"nft '{table}'", "nft delete table ip wall"):
            is_refused(unit, {"firewall-differs": "drop on the source and accept on the destination"})
            with changed(1, f"iptables -A {rule}", f"iptables -D {rule}"):
                move("memcached", 0)
            # Home is as it was, although the hosts differ again.
            move("memcached", 1)
    free_ports(1, unit)


def sets_and_nat() -> None:
    unit, ipset, rule = "pages.service", f"{HERE}/ipset.py", "INPUT -p tcp --dport 8099 -m set ! --match-set friends src -j DROP"
    guard = (f"{ipset} 10.77.0.98 && iptables-legacy -A {rule}", f"iptables-legacy -D {rule} && {ipset}")
    nat = "type nat hook prerouting priority dstnat; tcp dport 81 redirect to :8099;"
    output = "type filter hook output priority 0; ip daddr 10.77.0.99 tcp dport 5432 reject;"
    with custom_unit("pages", "ExecStart=/usr/bin/busybox httpd -f -p 0.0.0.0:8099"), changed(0, *guard), changed(1, *guard):
        until(0, "ss -Hltn sport 8099 | grep -q .")
        is_refused(unit, {})
        run(1, f"{ipset} 10.77.0.99")
        is_refused(unit, {"firewall-differs": "friends src [1 members"})
        run(1, f"{ipset} 10.77.0.98")
        with changed(1, f"nft 'table ip wall {{ chain a {{ {nat} }}; chain b {{ {output} }}; }}'", "nft delete table ip wall"):
            found = is_refused(unit, {"firewall-differs": "only on the destination, NAT leads to it from port 81"})
            assert "connections that it opens (for 10.77.0.99, accept on the source" in found["firewall-differs"], found


def rootless() -> None:
    name, wall = "container:podman@user/box", "table ip wall { chain input { type filter hook input priority 0; tcp dport 8080 drop; }; }"
    for host in (0, 1):
        run(host, "loginctl enable-linger user && systemctl start user@1000")
    with image(ROOTLESS):
        # Stock servers lack the tun module, which a published port needs.
        run(0, f"{ROOTLESS} run --detach --name box --network host --volume /usr/bin/busybox:/busybox:ro tools /busybox httpd -f -p 8080")
        until(0, "ss -Hltn sport 8080 | grep -q .")
        alike = refusals(name)
        with changed(0, f"nft '{wall}'", "nft delete table ip wall"):
            found = refusals(name)
        assert "drop on the source and accept on the destination" in found.pop("firewall-differs"), found
        assert found.keys() == alike.keys() and "the data of" not in str(found), (found, alike)


def local_peer() -> None:
    # Like `redis.Redis()`, it names neither a host nor a port.
    write(0, "/usr/local/bin/counter", "#!/bin/sh\nredis-cli incr count\nexec sleep infinity\n")
    run(0, "chmod +x /usr/local/bin/counter")
    with (
        changed(0, "systemctl start redis-server", "systemctl stop redis-server && rm -f /var/lib/redis/dump.rdb /usr/local/bin/counter"),
        custom_unit("counter", "ExecStart=/usr/local/bin/counter"),
    ):
        until(0, "pgrep -fx 'sleep infinity'")
        with changed(1, "systemctl start redis-server", "systemctl stop redis-server"):
            is_refused("counter.service", {"local-peer": "localhost:6379 (redis-server.service listens there on the source, and its own"})
            # Even a packaged daemon could use a database at its default port.
            with changed(0, "systemctl start memcached", "systemctl stop memcached"):
                is_refused("memcached.service", {"local-peer": "pmig cannot tell whether it connects there"})
        is_refused("counter.service", {"local-peer": "and nothing on the destination"})
        is_refused("counter.service redis-server.service", {})
        # It may follow the server that its host forwards to.
        move("redis-server", 0)
        until(0, "redis-cli ping")
        is_refused("counter.service", {})
        move("redis-server", 1)
    free_ports(1, "redis-server.service")


def neighbour() -> None:
    serve, purge = "systemctl daemon-reload && systemctl start pages", "/etc/cron.d/purge"
    # Like Apache, it has no file open there between requests.
    server = "/usr/bin/python3 -m http.server --directory /var/www/html 8099"
    write(1, "/etc/systemd/system/pages.service", f"[Service]\nType=exec\nExecStart={server}\n")
    with changed(0, "echo private >/var/www/html/private && systemctl start nginx", "systemctl stop nginx && rm /var/www/html/private"):
        with changed(1, serve, "systemctl stop pages"):
            is_refused("nginx.service", {"data-exposed": "pages.service uses /var/www/html"})
        with changed(1, "systemctl add-wants multi-user.target pages", f"systemctl disable pages && rm /etc/systemd/system/pages.service {purge}"):
            write(1, purge, "@daily root find /var/www -mtime +7 -delete\n")
            found = is_refused("nginx.service", {"data-exposed": "pages.service uses /var/www/html from the next boot on"})
            assert purge in found["data-exposed"], found
        is_refused("nginx.service", {})


def application() -> None:
    """Its script runs sqlite3 under another account now and then. A cron job and a timer save its data."""
    job, status = "/etc/cron.d/save-ledger", "/var/lib/dpkg/status"
    write(0, "/usr/local/bin/ledger", "#!/bin/sh\nwhile sleep 1d; do runuser -u ledger -- sqlite3 /var/lib/ledger/db vacuum; done\n")
    write(0, job, "0 3 * * * root tar cf /var/backups/ledger.tar /var/lib/ledger\n")
    run(0, "chmod +x /usr/local/bin/ledger && useradd --system --home-dir /nonexistent ledger")
    run(0, "systemd-run --unit copy-ledger --on-active 1d cp -r /var/lib/ledger /var/backups")
    remove = f"sed -i.own '/^Package: sqlite3$/,/^$/d' {status} && mv /usr/bin/sqlite3 /usr/bin/sqlite3.own"
    with custom_unit("ledger", "StateDirectory=ledger", "ExecStart=/usr/local/bin/ledger"):
        with changed(1, remove, f"mv {status}.own {status} && mv /usr/bin/sqlite3.own /usr/bin/sqlite3"):
            expected = {"account-missing": "useradd", "software-missing": "`apt install sqlite3`", "scheduled-job": job}
            found = is_refused("ledger.service", expected)
        assert "copy-ledger.timer" in found["scheduled-job"], found
        run(1, re.findall("`(.*)`", found["account-missing"])[0])
        write(1, job, run(0, f"systemctl stop copy-ledger.timer && cat {job} && rm {job}"))
        move("ledger", 0)
        run(1, "runuser -u ledger -- sqlite3 :memory: vacuum")
        # What it has been given meanwhile is needed at home.
        run(1, "useradd --system auditor && cp /usr/local/bin/ledger /run/ && echo chown auditor . >>/usr/local/bin/ledger")
        is_refused("ledger.service", {"account-missing": "auditor", "scheduled-job": job}, source=1)
        run(1, "cat /run/ledger >/usr/local/bin/ledger && rm /run/ledger && userdel auditor")
        write(0, job, run(1, f"cat {job}"))
        move("ledger", 1)
    for host in (0, 1):
        run(host, f"userdel ledger && rm -rf {job} /usr/local/bin/ledger /var/lib/ledger")


def computed_path() -> None:
    """Root's own script may read a page in the default web root, whose path it names nowhere."""
    program, page = "/usr/local/bin/reporter", "/var/www/html/report"
    write(0, program, "sleep 86400; open PAGE, join '/', '', qw(var www html report)")
    write(0, page, "of this year")
    run(0, f"touch -d yesterday {page}")
    with custom_unit("reporter", f"ExecStart=/usr/bin/perl {program}"):
        is_refused("reporter.service", {"data-unclaimed": f"/var/www (the destination lacks {page})"})
        write(1, page, "of this year")
        is_refused("reporter.service", {})
        code, text = ask("run", 0, "pmigctl checkpoint --stop --with-data reporter.service /var/tmp/reporter.pmig")
        assert code != 0 and "/var/www (not compared with a destination)" in text and "data-unclaimed" in text, (code, text)
        write(1, page, "of last year")
        is_refused("reporter.service", {"data-unclaimed": f"has another {page}"})
        move("reporter", 0, "--copy-dir /var/www")
        assert run(1, f"cat {page}") == "of this year"
        move("reporter", 1, "--copy-dir /var/www")
    for host in (0, 1):
        until(host, f"grep -qx 'of {('this', 'last')[host]} year' {page}")
        run(host, f"rm -f {page} {program}")


def data_of_others() -> None:
    """Root's own script may open any home and any database. Debian's daemons move beside those."""
    program, declaration = "/usr/local/bin/auditor", "/etc/pmig/services.d/unused.toml"
    write(0, program, "sleep 86400; opendir HOME, (getpwnam $_)[7] for qw(user redis)")
    run(0, "runuser -u user -- cp /etc/hostname ~user/notes && systemctl start redis-server nginx && redis-cli save && systemctl stop redis-server")
    with custom_unit("auditor", f"ExecStart=/usr/bin/perl {program}"):
        with changed(0, f"mv {declaration} /run", f"mv /run/unused.toml {declaration}"):
            message = is_refused("auditor.service", {"data-unclaimed": "/var/lib/mysql (not compared"})["data-unclaimed"]
            assert "lacks /home/user/notes" in message and "lacks /var/lib/redis/dump.rdb" in message, message
            is_refused("nginx.service", {})
            move("auditor", 0, "--leave-dir /home/user --leave-dir /var/lib/mysql --leave-dir /var/lib/redis")
        move("auditor", 1)
        is_refused("auditor.service", {})
    run(0, f"systemctl stop nginx && rm {program} /var/lib/redis/dump.rdb")


def late_write() -> None:
    """A script writes and closes its first report after the survey."""
    program, report = "/usr/local/bin/latecomer", "/srv/reports/first"
    act = "my $path = join '/', '', qw(srv reports); mkdir $path; open my $file, '>', $path . '/first'; print $file 'total'"
    write(0, program, f"$SIG{{USR1}} = sub {{ {act} }}; sleep 86400 while 1")
    with custom_unit("latecomer", f"ExecStart=/usr/bin/perl {program}"):
        pid = main_pid(0, "latecomer")
        ask("start", 0, "--fault source:freeze:delay=10000")
        migrate = "pmigctl migrate latecomer.service node2 >/run/late.out 2>&1; echo $? >/run/late.status"
        run(0, f"rm -f /run/late.status; setsid --fork sh -c '{migrate}' </dev/null &>/dev/null")
        is_held = "pmigctl status | grep -qw freeze"
        until(0, is_held)
        run(0, f"kill -USR1 {pid}")
        until(0, f"test -s {report}")
        run(0, is_held)
        until(0, "test -s /run/late.status")
        status, _, text = run(0, "cat /run/late.status /run/late.out").partition("\n")
        assert status != "0" and "/srv/reports (changed just now)" in text and "--copy-dir" in text, (status, text)
        runs_only_on(0, "latecomer", pid)
        move("latecomer", 0, "--copy-dir /srv/reports")
        assert run(1, f"cat {report}") == "total"
        move("latecomer", 1, "--copy-dir /srv/reports")
    for host in (0, 1):
        run(host, f"rm -rf /srv/reports {program}")


def mail_server() -> None:
    def send(host: int, word: str) -> None:
        run(host, f"{{ seq 150000; echo {word}; }} | runuser -u user -- /usr/sbin/sendmail user@localhost")

    def arrives(host: int, word: str) -> None:
        # pickup(8) looks once a minute by itself.
        until(host, f"postkick public pickup W; grep -sqx {word} /var/mail/user")

    with changed(0, "systemctl start postfix cron", "systemctl stop postfix cron && rm -f /var/mail/user"):
        until(0, "ss -Hltn sport 25 | grep -q . && ! pgrep -x postsuper")
        _, report = ask("run", 0, "pmigctl explain --to node2 postfix.service")
        if "[account-differs]" in report:
            align_accounts(report, 1)
        move("postfix", 0)
        send(0, "passed-on")
        arrives(1, "passed-on")
        with changed(0, "systemctl stop pmig-agent", "systemctl start pmig-agent"):
            send(0, "kept")
        # That message is passed on, and perhaps back, or is still here.
        move("postfix", 1)
        arrives(0, "kept")
        assert run(0, "grep -cx -e passed-on -e kept -e 150000 /var/mail/user") == "4"
    free_ports(1, "postfix.service")


def published_port(engine: str) -> None:
    name, request = f"container:{engine}/box", "curl -sSf --max-time 10 node1:8080/passwd | grep -q ^root:"
    rules = "{ nft list ruleset; iptables-save; } 2>/dev/null | grep 'pmig forwards'"
    # An earlier case may have started Docker, whose policy would drop what podman forwards.
    run(0, "iptables -P FORWARD ACCEPT")
    server = "--volume /usr/bin/busybox:/busybox:ro tools /busybox httpd -f -h /etc"
    with image(engine, hosts=(0, 1)), changed(0, DEFAULT_DROP[engine], NO_FIREWALL[engine]):
        run(0, f"{engine} run --detach --name box --publish 8080:80 {server}")
        until(1, request)
        run(0, f"pmigctl migrate {name} node2")
        until(1, request)
        # As a reload of the firewall does.
        run(0, f"{NO_FIREWALL[engine]} && {DEFAULT_DROP[engine]}")
        until(1, request)
        run(0, rules)
        free_ports(0, name)
        until(0, f"! {rules}")
        # As if the port had been freed while a crashed agent was down.
        run(0, f"{LEFTOVER[engine]} && {rules} && systemctl restart pmig-agent")
        until(0, f"! {rules}")
    for host in (0, 1):
        run(host, f"pmigctl set-aside --forget {name}")


if __name__ == "__main__":
    main(
        {scenario.__name__: scenario for scenario in (firewalls, sets_and_nat, rootless, local_peer, neighbour, application, mail_server)}
        | {scenario.__name__: scenario for scenario in (computed_path, data_of_others, late_write)}
        | {f"published_{engine}": partial(published_port, engine) for engine in DEFAULT_DROP}
    )
