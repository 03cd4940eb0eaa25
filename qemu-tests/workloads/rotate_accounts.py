#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Gives the daemons' accounts each other's numbers, as if their packages had been installed in another order.

usage: rotate_accounts.py STEPS
"""

import os
import shlex
import stat
import subprocess
import sys
from pathlib import Path

# Some of their processes run from the boot on.
OF_THE_HOST = ("systemd", "messagebus", "polkitd", "sshd", "_")
TOPS = ["/etc", "/run", "/srv", "/usr/lib/dovecot", "/usr/sbin", "/var/cache", "/var/lib", "/var/log", "/var/spool"]


def rotate(path: str, names: set[str], steps: int) -> dict[int, int]:
    entries = [line.split(":") for line in Path(path).read_text().splitlines()]
    old = [int(entry[2]) for entry in entries if entry[0] in names]
    return dict(zip(old, old[steps:] + old[:steps], strict=True))


def rewrite(path: str, *columns: tuple[int, dict[int, int]]) -> None:
    entries = [line.split(":") for line in Path(path).read_text().splitlines()]
    for entry in entries:
        for column, numbers in columns:
            entry[column] = str(numbers.get(int(entry[column]), entry[column]))
    Path(path).write_text("".join(":".join(entry) + "\n" for entry in entries))


def main(steps: int) -> None:
    accounts = [line.split(":") for line in Path("/etc/passwd").read_text().splitlines()]
    names = {name for name, _, uid, *_ in accounts if 100 <= int(uid) < 1000 and not name.startswith(OF_THE_HOST)}
    users, groups = rotate("/etc/passwd", names, steps), rotate("/etc/group", names | {"ssl-cert", "postdrop"}, steps)
    search = shlex.split("-xdev -path /var/lib/dpkg -prune -o -path /var/lib/selinux -prune -o ( -uid +99 -o -gid +99 ) -print0")
    found = subprocess.run(["find", *filter(os.path.exists, TOPS), *search], stdout=subprocess.PIPE, check=True).stdout
    for path, status in {path: os.lstat(path) for path in found.split(b"\0")[:-1]}.items():
        os.lchown(path, users.get(status.st_uid, status.st_uid), groups.get(status.st_gid, status.st_gid))
        if stat.S_ISREG(status.st_mode):
            os.chmod(path, status.st_mode)
    rewrite("/etc/passwd", (2, users), (3, groups))
    rewrite("/etc/group", (2, groups))


if __name__ == "__main__":
    main(int(sys.argv[1]))
