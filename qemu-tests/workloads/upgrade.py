#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""The scripts of cases/upgrades.rs. The first host has the older kernel."""

import json
import os
import re
import shlex
from pathlib import Path

from cluster_harness import ctl
from home_harness import HERE, TOOL, Evaluator, main, migrate, run, start_orphan, until

LIB = "/usr/lib/x86_64-linux-gnu"
USER = "setpriv --reuid=1000 --regid=1000 --init-groups"


def move(job, to, options=""):
    report = migrate(job.host, f"{options} {job.pid}", to)
    job.pid, job.host = report["destination_pid"], to
    return report


def objects(report, code):
    return " ".join(one["object"] for one in report["obstacles"] if one["code"] == code)


def libraries():
    python, libc, libz = (os.path.realpath(path) for path in ("/usr/bin/python3", f"{LIB}/libc.so.6", f"{LIB}/libz.so.1"))
    changed = [python, libc, "/usr/lib/locale/C.utf8/LC_CTYPE"]
    run(1, f"{HERE}/upgrade_files.py {' '.join(changed)} && mv {libz} {libz}.1 && ln -sf {libz}.1 {LIB}/libz.so.1")
    listing = f"stat -c '%n %i %z' {' '.join(changed)} {LIB} /usr/bin"
    before = run(1, listing)
    job = Evaluator("/", env={"LC_ALL": "C.UTF-8", "PATH": "/usr/bin"})
    job(f"libc = open('{libc}', 'rb', 0); libc.seek(16)")
    reports = []
    for to, options in ((1, "--copy-files=replace"), (0, "--strategy post-copy"), (1, "--strategy pre-copy")):
        reports.append(move(job, to, options))
        assert set(objects(reports[-1], "private-copy").split(", ")) == {*changed, libz}, reports[-1]
        job("os.readlink('/proc/self/exe')", f"{python} (deleted)")
        job("libc.tell(), os.pread(libc.fileno(), 4096, 0)", (16, Path(libc).read_bytes()[:4096]))
        job("open('/proc/self/exe', 'rb').read(4096)", Path(python).read_bytes()[:4096])
        job("subprocess.check_output(['/proc/self/exe', '-SV'])[:8]", b"Python 3")
        deleted = re.findall(r"(/usr/\S+) \(deleted\)", run(to, f"cat /proc/{job.pid}/maps"))
        assert set(deleted) == {*changed, libz}, deleted
    job.end()
    assert run(1, listing) == before
    size = sum(map(os.path.getsize, changed))
    assert reports[2]["bytes"] < reports[0]["bytes"] - size * 0.8, "the cache is not used"

    # A user's job, and then its child alone, which shares the copies and the retired vdso.
    run(0, "mkdir -m 777 /shared/job")
    script = "until [ -e /shared/job/fork ]; do sleep 0.1; done; (echo $BASHPID >/shared/job/child; kill -STOP $BASHPID; "
    script += "echo $EPOCHSECONDS >/shared/job/time); true"
    pid = start_orphan(0, f"{USER} bash -c {shlex.quote(script)}")
    until(0, f"pgrep -P {pid} sleep")
    assert "private, unlinked copy" in run(0, f"{USER} {TOOL} migrate {pid} node2")
    Path("/shared/job/fork").touch()
    until(1, "grep -qs ^State:.T /proc/$(cat /shared/job/child)/status")
    report = json.loads(run(1, f"{USER} {TOOL} --json migrate $(cat /shared/job/child) node1"))
    run(0, f"kill -CONT {report['destination_pid']}")
    until(0, "test -s /shared/job/time")
    assert abs(int(Path("/shared/job/time").read_text()) - int(run(0, "date +%s"))) < 90

    # As under ProtectSystem=, and through a checkpoint.
    pid = start_orphan(0, "unshare --mount sh -c 'mount --bind -o ro /usr /usr && exec sleep 600'")
    until(0, f"grep -q nanosleep /proc/{pid}/wchan")
    run(0, f"{TOOL} migrate {pid} node2")
    run(1, f"{TOOL} checkpoint --stop {pid} /tmp/job.pmig")
    until(1, f"test ! -e /proc/{pid}")
    run(1, f"rm /var/lib/pmig/private-copies/* && {TOOL} restore --detach /tmp/job.pmig")
    copy = run(1, f"sha1sum <$(find /proc/{pid}/map_files -lname '{libc} (deleted)' -print -quit) && kill {pid}")
    assert copy == run(0, f"sha1sum <{libc}")

    # A full disk ends the migration before the freeze.
    pid = start_orphan(0, "sleep 600")
    run(1, "mount -t tmpfs -o size=64k none /var/lib/pmig/private-copies")
    error = ctl(0, f"migrate {pid} node2")["error"]
    assert "No space left" in error["message"] and error["phase"] == "prepare", error
    run(0, f"kill {pid}")


def waiting(code, host=1):
    pid = start_orphan(host, f'python3 -c "import ctypes, fcntl, mmap, os, signal, socket, struct; {code}; signal.pause()"')
    until(host, f'grep -q "^34 " /proc/{pid}/syscall')
    return pid


def features():
    for host in (0, 1):
        run(host, "modprobe tun")
    tun = "f = open('/dev/net/tun'); fcntl.ioctl(f, 0x400454CA, struct.pack('16sH22x', b'tun%%d', %d))"
    error = ctl(1, f"migrate {waiting(tun % 0x1081)} node1")["error"]
    assert objects(error, "kernel-feature") == "IFF_BACKPRESSURE" and error["phase"] == "admit", error
    report = ctl(1, f"migrate {waiting(tun % 0x1001)} node1")
    assert objects(report, "kernel-older") == "SO_RIGHTS_NOTRUNC, fchroot", report
    # fchroot(FD_FAILFS_ROOT)
    error = ctl(1, f"migrate {waiting('assert ctypes.CDLL(None).syscall(472, -10004, 0) == 0')} node1")["error"]
    assert error["code"] == "not-movable" and error["phase"] in ("negotiate", "admit"), error


def oldest():
    call = "ctypes.CDLL(None).syscall"
    ring = f"r = {call}(425, 4, ctypes.create_string_buffer(struct.pack('8xI', %d), 120)); assert r > 0"
    provided = f"{ring % 0}; assert {call}(427, r, 22, struct.pack('QIHH24x', 0, 8, 1, 1), 1) == 0"
    restricted = f"{ring % (1 << 6)}; assert {call}(427, r, 11, struct.pack('H14x', 1), 1) == 0"
    for code, feature in (
        (ring % (1 << 18), "IORING_SETUP_CQE_MIXED"),
        (provided, "io_uring provided buffers as of Linux 6.18"),
        (restricted, "io_uring restrictions of only requests or only registrations"),
        ("m = mmap.mmap(-1, 8192, mmap.MAP_PRIVATE); m.madvise(102, 0, 4096)", "MADV_GUARD_INSTALL"),
        ("s = socket.socket(socket.AF_UNIX); s.setsockopt(1, 83, 0)", "SO_PASSRIGHTS"),
        ("s = socket.socket(); s.setsockopt(6, 44, 5000)", "TCP_RTO_MAX_MS"),
        (f"assert {call}(157, 77, 1, 0, 0, 0) == 0", "PR_TIMER_CREATE_RESTORE_IDS"),
        (f"assert {call}(157, 41, 1, 2, 0, 0) == 0", "PR_THP_DISABLE_EXCEPT_ADVISED"),
    ):
        error = ctl(1, f"migrate {waiting(code)} node1")["error"]
        assert objects(error, "kernel-feature") == feature and error["phase"] == "admit", (feature, error)
    for attributes, flags, feature in (
        ((1 << 16, 0, 0, 0), 0, "LANDLOCK_ACCESS_FS_RESOLVE_UNIX"),
        ((0, 1 << 2, 0, 0), 0, "LANDLOCK_ACCESS_NET_BIND_UDP"),
        ((1, 0, 0, 1), 0, "LANDLOCK_ADD_RULE_QUIET"),
        ((1, 0, 0, 0), 2, "LANDLOCK_RESTRICT_SELF_LOG_*"),
    ):
        code = f"assert {call}(446, r := {call}(444, struct.pack('4Q', *{attributes}), 32, 0), {flags}) == 0; os.close(r)"
        error = ctl(1, f"migrate {waiting(code)} node1")["error"]
        assert objects(error, "landlock-missing") == f"it lacks {feature}" and error["phase"] == "admit", error
    error = ctl(0, f"migrate {waiting(provided, 0)} node2")["error"]
    assert objects(error, "io-uring-registered") and error["phase"] in ("negotiate", "admit"), error

    # Only the registers of a frozen thread show the flags of its wait.
    pid = start_orphan(1, f'python3 -c "import ctypes, struct; {ring % 0}; {call}(426, r, 0, 1, 0x81, None, None)"')
    until(1, f'grep -q "^426 " /proc/{pid}/syscall')
    error = ctl(1, f"migrate {pid} node1")["error"]
    assert objects(error, "kernel-feature") == "IORING_ENTER_NO_IOWAIT", error
    until(1, f'grep -q "^426 " /proc/{pid}/syscall')

    # 6.12 cannot choose the ID of a timer, and would take long to count that far.
    create = f"assert {call}(222, 1, None, ctypes.byref(ctypes.c_int(%d))) == 0"
    choose = f"{call}(157, 77, %d, 0, 0, 0)"
    ids = (3, 4, 2_000_000_000)
    pid = waiting("; ".join([choose % 1, *(create % one for one in ids), choose % 0]))
    for host in (0, 1):
        pid = ctl(1 - host, f"migrate {pid} node{host + 1}")["destination_pid"]
        found = re.findall(r"(?m)^ID: (\d+)", run(host, f"cat /proc/{pid}/timers"))
        assert tuple(sorted(map(int, found))) == ids, found


main({"libraries": libraries, "features": features, "oldest": oldest})
