#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Jobs that pmig could restore, but that might come to harm."""

import shutil
import subprocess
from pathlib import Path

from home_harness import Evaluator, ask, main, refusals_of, run, try_pmigctl, until

WORK = Path("/srv/risks")


def prepare() -> None:
    WORK.mkdir()
    shutil.chown(WORK, 65534, 65534)


def refusals(command: str) -> set[str]:
    code, answer = try_pmigctl(0, command)
    found = refusals_of(answer)
    assert code == (4 if found else 0), (code, answer)
    assert all(risk["hint"].endswith(f"--accept {risk['code']}") for risk in found), found
    return {risk["code"] for risk in found}


def is_risk(code: str, pid: int) -> None:
    assert refusals(f"explain --to node2 {pid}") == refusals(f"migrate {pid} node2") == {code}
    assert refusals(f"migrate --dry-run --accept {code} {pid} node2") == set()


def detached(setup: str, prefix: str = "") -> int:
    program = f"import os, signal, socket; {setup}; signal.pause()"
    pid = int(run(0, f'cd /; setsid {prefix} python3 -c "{program}" </dev/null >/dev/null 2>&1 & echo $!'))
    until(0, f'grep -q "^34 " /proc/{pid}/syscall')
    return pid


def migrations() -> None:
    prepare()
    job = Evaluator(WORK)
    job("import ctypes; libc = ctypes.CDLL(None); watch = libc.inotify_init()")
    job("libc.inotify_add_watch(watch, b'/usr/share', 0x100)", 1)
    assert refusals(f"explain --to node2 {job.pid}") == set()
    job("libc.inotify_rm_watch(watch, 1), len(os.read(watch, 99))", (0, 16))
    job(f"libc.inotify_add_watch(watch, b'{WORK}', 0x100)", 2)
    is_risk("inotify-leaves", job.pid)
    for wrong, cause in (("inotify-leave", "no obstacle has this code"), ("socket", "cannot be overridden"), ("tie-pipe", "is a note")):
        code, text = ask("run", 0, f"pmigctl migrate --accept {wrong} {job.pid} node2")
        assert code == 2 and cause in text, text
    job.options = "--accept inotify-leaves"
    job.move(1, "parent", "pipe")
    job("socket.gethostname()", "node2")
    job("libc.inotify_add_watch(watch, b'..', 0x100)", 3)
    job("open('/dev/shm/closed', 'w').close()")
    run(0, "rm /dev/shm/closed")
    job.options = ""
    job.come_home()
    job.end()

    overlay = f"mount -t overlay none -o lowerdir=/usr/share/common-licenses,upperdir={WORK}/upper,workdir={WORK}/work /mnt"
    run(0, f"mkdir {WORK}/upper {WORK}/work")
    run(1, f"mkdir {WORK}")
    for code, setup, prefix in (
        ("packet-leaves", "s = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)", ""),
        ("overlay-moves", f"assert os.system('{overlay}') == 0", "unshare --mount"),
        ("setting-stays", "pass", "systemd-run --quiet --scope -p IPAddressDeny=any"),
        ("setting-stays", "pass", "systemd-run --quiet --scope -p DevicePolicy=closed"),
        # With a namespace of its own it cannot visit.
        ("directory-stays", f"os.chdir('{WORK}')", "unshare --ipc"),
    ):
        pid = detached(setup, prefix)
        is_risk(code, pid)
        run(0, f"kill {pid}")

    pid = detached("s = socket.create_server(('', 8099))")
    assert refusals(f"explain --to node2 {pid}") == set()
    run(0, "nft 'table ip wall { chain input { type filter hook input priority 0; tcp dport 8099 drop; }; }'")
    is_risk("firewall-differs", pid)
    run(0, f"kill {pid} && nft delete table ip wall")

    for host in (0, 1):
        run(host, "mount -t virtiofs shared /mnt")
    lost = {"file-lock-leaves"}
    for path, options, expected in (("/mnt/lock", "", lost), (f"{WORK}/lock", "", set()), (f"{WORK}/lock", "--copy-files", lost)):
        pid = detached(f"import fcntl; fcntl.flock(lock := open('{path}', 'w'), fcntl.LOCK_EX)")
        assert refusals(f"explain --to node2 {options} {pid}") == expected
        run(0, f"kill {pid}")
        until(0, f"test ! -e /proc/{pid}")
    for host in (0, 1):
        run(host, f"rm -rf {WORK} /mnt/lock && umount /mnt")


def checkpoints() -> None:
    prepare()
    saved = "/var/tmp/risks.pmig"
    reader = subprocess.Popen(["cat"], cwd=WORK, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    until(0, f'grep -qE "^(0|275) " /proc/{reader.pid}/syscall')
    assert refusals(f"checkpoint --stop {reader.pid} {saved}") == {"input-unsaved"}
    assert reader.poll() is None and not Path(saved).exists()
    reader.communicate()

    pid = detached(f"os.chdir('{WORK}')")
    run(0, f"pmigctl checkpoint {pid} {saved} && kill {pid} && echo later >{WORK}/result")
    until(0, f"test ! -e /proc/{pid}")
    assert refusals(f"restore --detach {saved}") == {"file-unsaved"}
    assert refusals(f"restore --detach --accept file-unsaved {saved}") == set()
    run(0, f"test /proc/{pid}/cwd -ef {WORK} && kill {pid} && rm {saved}")

    pid = detached(f"files = [open('{WORK}/' + name, 'a') for name in ('rows', 'job.log')]")
    run(0, f"pmigctl checkpoint {pid} {saved} && kill {pid} && echo later | tee -a {WORK}/rows {WORK}/job.log")
    until(0, f"test ! -e /proc/{pid}")
    assert refusals(f"restore --detach {saved}") == {"file-appended"}
    run(0, f"truncate -s 0 {WORK}/rows")
    assert refusals(f"restore --detach {saved}") == set()
    run(0, f"kill {pid} && rm -r {WORK} {saved}")


if __name__ == "__main__":
    main({"migrations": migrations, "checkpoints": checkpoints})
