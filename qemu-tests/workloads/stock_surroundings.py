#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""An administrator whose hosts differ in what surrounds a service, and who follows the remedies."""

import json
import re
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

from home_harness import ask, free_ports, main, run, until
from stock_containers import image
from stock_data import custom_unit, move
from stock_maintenance import write

DEFAULT_DROP = {
    "podman": "nft 'table inet wall { chain input { type filter hook input priority 0; policy drop;"
    " iif lo accept; ct state established,related accept; th dport 7788 accept; }; }'",
    "docker": "iptables -A INPUT -i lo -j ACCEPT && iptables -A INPUT -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT"
    " && for protocol in tcp udp; do iptables -A INPUT -p $protocol --dport 7788 -j ACCEPT; done && iptables -P INPUT DROP",
}
NO_FIREWALL = {"podman": "nft delete table inet wall", "docker": "iptables -P INPUT ACCEPT && iptables -F INPUT"}


def refusals(targets: str) -> dict[str, str]:
    """Returns the messages of `explain` by their codes."""
    _, text = ask("run", 0, f"pmigctl --json explain --to node2 {targets} 2>/dev/null")
    document, found = json.loads(text), dict[str, str]()
    assert "error" not in document, text
    for obstacle in document["obstacles"]:
        if obstacle["severity"] == "refusal":
            found[obstacle["code"]] = found.get(obstacle["code"], "") + obstacle["message"] + "\n"
    return found


def is_refused(targets: str, expected: dict[str, str]) -> dict[str, str]:
    """There must be no other refusal."""
    found = refusals(targets)
    assert found.keys() == expected.keys() and all(text in found[code] for code, text in expected.items()), found
    return found


@contextmanager
def changed(host: int, change: str, undo: str) -> Iterator[None]:
    run(host, change)
    try:
        yield
    finally:
        run(host, undo)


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


def local_peer() -> None:
    write(0, "/usr/local/bin/counter", "#!/bin/sh\nredis-cli incr count\nexec sleep infinity\n")
    run(0, "chmod +x /usr/local/bin/counter")
    with (
        changed(0, "systemctl start redis-server", "systemctl stop redis-server && rm -f /var/lib/redis/dump.rdb /usr/local/bin/counter"),
        custom_unit("counter", "ExecStart=/usr/local/bin/counter"),
    ):
        until(0, "pgrep -fx 'sleep infinity'")
        with changed(1, "systemctl start redis-server", "systemctl stop redis-server"):
            is_refused("counter.service", {"local-peer": "localhost:6379 (redis-server.service listens there on the source, and its own"})
        is_refused("counter.service redis-server.service", {})
        # It may follow the server that its host forwards to.
        move("redis-server", 0)
        until(0, "redis-cli ping")
        is_refused("counter.service", {})
        move("redis-server", 1)
    free_ports(1, "redis-server.service")


def neighbour() -> None:
    serve = "systemctl daemon-reload && systemctl start pages"
    # Like Apache, it has no file open there between requests.
    server = "/usr/bin/python3 -m http.server --directory /var/www/html 8099"
    write(1, "/etc/systemd/system/pages.service", f"[Service]\nType=exec\nExecStart={server}\n")
    with changed(0, "echo private >/var/www/html/private && systemctl start nginx", "systemctl stop nginx && rm /var/www/html/private"):
        with changed(1, serve, "systemctl stop pages && rm /etc/systemd/system/pages.service"):
            is_refused("nginx.service", {"data-exposed": "pages.service uses /var/www/html"})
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
        # The job on the visited host does not keep it from going home.
        move("ledger", 1)
    for host in (0, 1):
        run(host, f"userdel ledger && rm -rf {job} /usr/local/bin/ledger /var/lib/ledger")


def mail_server() -> None:
    with changed(0, "systemctl start postfix", "systemctl stop postfix"):
        until(0, "ss -Hltn sport 25 | grep -q . && ! pgrep -x postsuper")
        with changed(0, "systemctl start cron", "systemctl stop cron"):
            assert "cron.service uses it" in (found := refusals("postfix.service")).get("local-clients", ""), found
        assert "local-clients" not in (found := refusals("postfix.service")), found


def published_port(engine: str) -> None:
    name, request = f"container:{engine}/box", "curl -sSf --max-time 10 node1:8080/passwd | grep -q ^root:"
    rules = "{ nft list ruleset; iptables-save; } 2>/dev/null | grep 'pmig forwards'"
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
    for host in (0, 1):
        run(host, f"pmigctl set-aside --forget {name}")


if __name__ == "__main__":
    main(
        {scenario.__name__: scenario for scenario in (firewalls, local_peer, neighbour, application, mail_server)}
        | {f"published_{engine}": partial(published_port, engine) for engine in DEFAULT_DROP}
    )
