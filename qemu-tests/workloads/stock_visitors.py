#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""What a visitor does at home has the rights, the charges and the mounts that it had before the move."""

import fcntl
import os
import struct
import subprocess
import threading
from pathlib import Path

from home_harness import TOOL, ask, login, main, run, shell, until, wait_for

TOP = "/srv/visited"
SLICE = "/sys/fs/cgroup/user.slice/user-1000.slice"
SERVER = "/sys/fs/cgroup$(cut -d: -f3 /proc/$(pgrep -x pmig-export)/cgroup)"
AS_USER = "setpriv --reuid 1000 --regid 1000 --clear-groups"
# include/uapi/linux/auto_fs.h
AUTOFS_READY, AUTOFS_FAIL, AUTOFS_CATATONIC = 0x9360, 0x9361, 0x9362
AUTOFS_PACKET = struct.Struct("8xI28xI256s4x")


class Job:
    """A shell that is started on a terminal, and runs each line that is typed there."""

    def __init__(self, terminal, prefix=""):
        self.terminal = terminal
        Path(f"{TOP}/job").write_text('echo pid $$.; while read -r line; do echo "<<$(eval "$line" 2>&1)>>"; done')
        terminal.type(f"cd {TOP}; {prefix} sh job\n")
        self.pid = int(terminal.expect(r"pid (\d+)\.")[1])

    def __call__(self, line, expected):
        self.terminal.type(f"{line}\n")
        found = " ".join(self.terminal.expect(r"(?s)<<(.*?)>>")[1].decode().split())
        assert found == expected, f"{line}: {found!r} and not {expected!r}"

    def move(self):
        run(0, f"{TOOL} migrate {self.pid} node2")
        self("uname -n", "node2")

    def end(self):
        self.terminal.type("\x04")
        self.terminal.expect("prompt> ")
        self.terminal.close()
        until(0, "! pgrep -x pmig-export")


def indirect_map(point):
    """Mounts an autofs whose keys are `listed`, which shows before it is mounted, and `hidden`. Returns its root."""
    requests, pipe = os.pipe()
    options = f"fd={pipe},pgrp={os.getpgrp()},minproto=5,maxproto=5,indirect"
    subprocess.run(["mount", "--mkdir", "-t", "autofs", "-o", options, "map", point], pass_fds=[pipe], check=True)
    os.close(pipe)
    os.mkdir(f"{point}/listed")
    root = os.open(point, os.O_RDONLY)

    def serve():
        while packet := os.read(requests, AUTOFS_PACKET.size):
            token, length, name = AUTOFS_PACKET.unpack(packet)
            key = name[:length].decode()
            if is_known := key in ("listed", "hidden"):
                subprocess.run(["mount", "--mkdir", "--bind", f"{TOP}/disk", f"{point}/{key}"], check=True)
            fcntl.ioctl(root, AUTOFS_READY if is_known else AUTOFS_FAIL, token)

    threading.Thread(target=serve, daemon=True).start()
    return root


def direct_map(host, name, directory="/run/systemd/system"):
    unit = f"srv-visited-{name}"
    run(host, "test -e /dev/autofs || { modprobe autofs4 && systemctl daemon-reexec; }")
    run(host, f"printf '[Mount]\\nWhat={TOP}/disk\\nWhere={TOP}/{name}\\nOptions=bind\\n' >{directory}/{unit}.mount")
    run(host, f"printf '[Automount]\\nWhere={TOP}/{name}\\n' >{directory}/{unit}.automount; systemctl start {unit}.automount")


def rights():
    run(0, f"cd {TOP}; mkdir shut; for name in granted denied shut/file; do echo $name >$name; done; chmod 600 granted")
    run(0, f"cd {TOP}; setfacl -m u:user:r granted; setfacl -m u:user:- denied shut")
    job = Job(shell())

    def check():
        job("cat granted denied shut/file", "granted denied shut/file")
        job(f"{AS_USER} cat granted denied", "granted cat: denied: Permission denied")
        job(f"{AS_USER} test -e shut/file || echo hidden", "hidden")
        job(f"{AS_USER} --inh-caps +dac_override --ambient-caps +dac_override cat denied", "denied")

    check()
    job.move()
    check()
    job.end()


def charges(job):
    def charged():
        return int(run(0, f"sed -n 's/^shmem //p' {SLICE}/memory.stat"))

    before = charged()
    job("dd if=/dev/zero of=/run/user/1000/large bs=1M count=24 status=none", "")
    wait_for(lambda: charged() - before >= 23 << 20, "the charge")
    assert run(0, f"cat {SERVER}/memory.max") == str(200 << 20)
    job("rm /run/user/1000/large", "")


def automounts(job):
    for name in ("direct", "raced"):
        direct_map(0, name)
    root = indirect_map(f"{TOP}/map")
    try:
        job("ls -l . map >/dev/null", "")
        run(0, f"! grep {TOP}/disk /proc/self/mountinfo")
        job("cd direct; cat file ../direct/file; /bin/pwd -P", f"text text {TOP}/direct")
        run(0, f"cat {TOP}/raced/file")
        job("ls raced; cat map/listed/file map/hidden/file; test -e map/other || echo none", "file text text none")
    finally:
        fcntl.ioctl(root, AUTOFS_CATATONIC)
        os.close(root)


def as_at_home():
    run(0, f"mkdir -p {TOP}/disk; echo text >{TOP}/disk/file")
    try:
        rights()
        job = Job(login(), "systemd-run -q --user --scope -p MemoryMax=200M")
        job.move()
        charges(job)
        automounts(job)
        job.end()
    finally:
        run(0, f"umount -l {TOP}/map; systemctl stop 'srv-visited-*'; rm -rf /run/systemd/system/srv-visited-* {TOP}")


def reboot():
    """The home node is the second host, since this script runs on the first."""
    run(1, f"install -d -o user {TOP}/disk")
    direct_map(1, "direct", "/etc/systemd/system")
    # These guests boot without autofs, and systemd looks for it only once.
    start = "modprobe autofs4; systemctl daemon-reexec; systemctl start srv-visited-direct.automount"
    drop_in = "/etc/systemd/system/pmig-agent.service.d/autofs.conf"
    run(1, f"printf '[Service]\\nExecStartPre=sh -ec \"{start}\"' | install -Dm644 /dev/stdin {drop_in}; systemctl enable pmig-agent")
    work = "while test -e /run/first-boot; do sleep 1; done; echo back; exec sleep 7048"
    scope = "systemd-run -q --scope --slice user-1000.slice -p MemoryMax=200M"
    run(1, f"touch /run/first-boot; cd {TOP}/direct; setsid -f {scope} {AS_USER} sh -c '{work}' </dev/null >out 2>&1")
    until(1, "pgrep -u user -x sleep")
    run(1, f"{TOOL} drain --temporary --pid $(pgrep -ou user -x sh) --to node1")
    ask("reboot", 1)
    until(0, 'pgrep -fx "sleep 7048"')
    assert run(0, "cat /proc/$(pgrep -fx 'sleep 7048')/cwd/out") == "back"
    assert run(1, f"dirname {SERVER}; cat {SERVER}/memory.max").split() == [SLICE, str(200 << 20)]
    run(0, "kill $(pgrep -fx 'sleep 7048')")


main({"as-at-home": as_at_home, "reboot": reboot})
