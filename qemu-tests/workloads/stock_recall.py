#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""An administrator who drains a server for a while, goes on working there, and recalls its workloads."""

import json
from pathlib import Path

from engines import count, prepare
from home_harness import (
    HERE,
    ask,
    custom_unit,
    free_ports,
    main,
    main_pid,
    run,
    runs_only_on,
    until,
    wait_for,
)

CONFIGURATION = "/etc/pmig/pmig.toml"
LOG = "/var/log/shop/app.log"
# Like PHP, it opens its log for each line. Only an open file shows that the spool is its data.
SHOP = """#!/bin/sh
n=0
exec 3>>$ROOT-spool/file
while :; do
  n=$((n + 1)); echo $n >>/var/log/$1/app.log; sleep 1
  test -e /run/$1-close && exec 3>&- && echo "closed $n"
done
"""


def copies(host: int, owner: str) -> list[str]:
    """Returns the origins of what `host` has set aside."""
    entries = json.loads(run(host, "pmigctl set-aside --json"))["directories"]
    return [entry["origin"] for entry in entries if entry["owner"] == owner]


def drain(unit: str) -> None:
    run(0, f"pmigctl --json drain --temporary --service {unit} --to node2")


def recall_fails(*texts: str, options: str = "") -> None:
    code, text = ask("run", 0, f"pmigctl undrain --recall {options}")
    assert code != 0 and all(wanted in text for wanted in texts), (code, text)


def changes() -> None:
    """A deploy, a deletion and a cron job at home, an edit on the spare, its journal, and a log that it lacks."""
    root, spool, program = "/srv/shop", "/srv/shop-spool", Path("/usr/local/bin/shop")
    program.write_text(SHOP)
    program.chmod(0o755)
    run(0, f"install -d -o www-data /var/log/shop && mkdir {root} && cd {root} && echo old | tee page cert both")
    key = "/srv/shop.key"
    run(0, f"echo revoked >{key}")
    run(0, f"install -D -m 666 /etc/hostname {spool}/file")
    with custom_unit("shop", "User=www-data", f"ExecStart={program} shop", f"Environment=ROOT={root} KEY={key}"):
        pid = main_pid(0, "shop")
        run(0, f"cp {CONFIGURATION} /run/pmig.toml && printf '[peers.node2]\\nmax-processes = 0\\n' >>{CONFIGURATION}")
        code, text = ask("run", 0, "pmigctl drain --dry-run --temporary --service shop --to node2")
        assert code != 0 and "recall-refused" in text and "max-processes" in text, text
        run(0, f"cp /run/pmig.toml {CONFIGURATION}")
        drain("shop")
        run(1, f"touch /run/shop-close && echo away >{spool}/file")
        until(1, f"test -s {LOG} && test ! -e /proc/{pid}/fd/3")
        run(0, f"cd {root} && echo deployed >next && touch -r page next && mv next page && echo home >both && rm {key}")
        run(1, f"cd {root} && echo renewed >cert && echo spare >both && test -e {key}")
        for options in ("--dry-run", ""):
            recall_fails("data-conflict", f"{root}/both", options=options)
        assert run(0, f"cd {root} && cat page cert both").split() == ["deployed", "old", "home"]

        run(1, f"echo home >{root}/both")
        run(0, "pmigctl undrain --recall --dry-run")
        run(0, f"systemd-run --unit backup sh -c 'while sleep 0.5; do echo >>{root}/stamps; done'")
        recall_fails("[data-exposed]", "backup.service")
        recall_fails("(sh in backup.service)", "stop", options="--accept data-exposed")
        run(0, "systemctl stop backup")

        run(0, "pmigctl undrain --recall")
        runs_only_on(0, "shop", pid)
        assert run(0, f"cd {root} && test -s stamps && cat page cert both").split() == ["deployed", "renewed", "home"]
        assert run(0, f"test ! -e {key} && cat {spool}/file") == "away"
        entries = "journalctl --quiet --utc --output short-iso-precise --unit shop"
        assert run(0, "grep 'node2 .*closed' /var/log/pmig/shop.service.log") == run(1, f"{entries} | grep closed")
        numbers = sorted(map(int, run(0, f"cat {LOG}").split()))
        assert numbers == list(range(1, len(numbers) + 1)), numbers
        run(1, f"rm /run/shop-close && ! ls -d /var/log/shop && ! ls -d {root} && ! ls -d {spool} && ! ls -d /etc/systemd/system*/shop.*")
        assert copies(1, "shop.service") == []
    run(0, f"rm -r {root} {spool} {program} /var/log/shop /var/log/pmig")


def redis() -> None:
    """It visits, and then leaves for good while the old host cannot set its data aside."""
    unit, store = "redis-server", "/var/lib/pmig/set-aside"
    for host in (0, 1):
        # An earlier case may have left a fence.
        ask("run", host, f"pmigctl set-aside --forget {unit}.service")
    run(1, f"systemctl start {unit} && redis-cli set whose spare && redis-cli save && systemctl stop {unit}")
    run(0, f"systemctl start {unit} && redis-cli set whose home")
    drain(unit)
    run(0, "pmigctl undrain --recall")
    assert run(1, f"systemctl start {unit} && redis-cli get whose") == "spare"
    assert run(0, "redis-cli get whose") == "home"
    assert copies(1, f"{unit}.service") == []
    run(1, f"systemctl stop {unit}")

    assert "data-remains" in run(0, f"chattr +i {store} && pmigctl --json migrate {unit}.service node2")
    run(0, f"chattr -i {store}")
    until(0, "test ! -e /var/lib/redis")
    run(0, f"pmigctl set-aside --forget {unit}.service")
    assert run(0, f"systemctl start {unit} && redis-cli dbsize") == "0"
    until(0, f"! grep is_forgotten /var/lib/pmig/workloads/{unit}.service.json")
    for host in (0, 1):
        run(host, f"! pmigctl status | grep 'own {unit}.service'")
        run(host, f"systemctl stop {unit} && rm -f /var/lib/redis/dump.rdb")
    free_ports(0, f"{unit}.service")


def retention() -> None:
    """One service is drained and another has moved, when their time is over and their host does not answer."""
    sleep = "ExecStart=/usr/bin/sleep infinity"
    for unit in ("due", "gone"):
        Path(f"/etc/systemd/system/{unit}.service").write_text(f"[Service]\nType=exec\nStateDirectory={unit}\n{sleep}\n")
    run(0, "systemctl daemon-reload && systemctl start due gone && touch /var/lib/{due,gone}/file")
    run(0, "pmigctl migrate gone.service node2")
    drain("due")
    run(1, "systemctl stop due gone && kill -STOP $(systemctl show --value --property MainPID pmig-agent)")
    run(0, f"cp {CONFIGURATION} /run/pmig.toml && sed -i '1i keep-set-aside = \"1s\"' {CONFIGURATION}")
    until(0, "journalctl --boot --unit pmig-agent --lines 20 | grep 'an expired copy is kept.*gone.service'")
    assert copies(0, "due.service") == ["/var/lib/due"] and copies(0, "gone.service") == ["/var/lib/gone"]
    run(1, "kill -CONT $(systemctl show --value --property MainPID pmig-agent)")
    wait_for(lambda: not copies(0, "gone.service"), "the expiry")
    run(0, f"cp /run/pmig.toml {CONFIGURATION} && pmigctl set-aside --take-back due.service && test -e /var/lib/due/file")


def docker() -> None:
    prepare("docker")
    run(1, "systemctl stop docker.service containerd.service && systemctl start docker.socket")
    count("docker")
    # An earlier case may have left the files of another container of that name.
    earlier = copies(1, "container:docker/box")
    run(0, f"cp {CONFIGURATION} /run/pmig.toml && sed -i '1i keep-set-aside = \"0s\"' {CONFIGURATION}")
    run(0, "pmigctl --json drain --temporary --to node2")
    run(1, "docker image inspect box")
    # Whatever the setting, they stay until the container is back.
    run(0, f"test -s /var/lib/pmig/set-aside/*/counted && cp /run/pmig.toml {CONFIGURATION}")
    run(0, "pmigctl undrain --recall")
    assert run(1, "systemctl show --value --property ActiveState docker containerd").split() == ["inactive"] * 2
    assert run(1, "docker ps --all --quiet && docker images --quiet") == ""
    assert copies(1, "container:docker/box") == earlier
    run(0, "docker rm --force box && docker rmi box")


def incus() -> None:
    root = "/var/lib/incus/containers/box/rootfs"
    for host in (0, 1):
        run(host, "systemctl start incus && incus storage create pool dir && incus profile device add default root disk path=/ pool=pool")
    run(1, "incus admin shutdown && systemctl stop incus.service")
    run(0, f"incus create --quiet --empty box </dev/null && {HERE}/make_root.sh {root} bash sleep && mkdir {root}/sbin")
    run(0, f"printf '#!/bin/sh\\nexec /bin/sleep infinity' >{root}/sbin/init && chmod +x {root}/sbin/init && incus start box")
    run(0, "pmigctl --json drain --temporary --to node2")
    run(1, "systemctl is-active incus.service")
    run(0, "pmigctl undrain --recall")
    assert run(1, "systemctl show --value --property ActiveState incus.service incus.socket").split() == ["inactive", "active"]
    assert copies(1, "container:incus/box") == []
    run(0, "incus delete --force box")


if __name__ == "__main__":
    main({scenario.__name__: scenario for scenario in (changes, redis, retention, docker, incus)})
