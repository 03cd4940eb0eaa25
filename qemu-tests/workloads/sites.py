#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""The scenarios of cases/sites.rs without Slurm: private homes on NFS, files of others, and many users."""

import json
import os
import shlex
import signal
import subprocess
from pathlib import Path

from checkpoints import JOB
from home_harness import (
    HERE,
    NULL,
    PIPE,
    TOOL,
    USER,
    await_end,
    codes,
    enter,
    main,
    ok,
    refused,
    run,
    shell,
    tool,
    until,
    wait_for,
)

HOME, ON_SERVER = "/homes/user", Path("/srv/homes/user")
#: Appends its steps by name, or to its open standard output.
STEPS = """
import itertools, os, sys, time
for step in itertools.count(1):
    with open(sys.argv[1], 'a') if sys.argv[1:] else open(1, 'w', closefd=False) as file:
        print(step, file=file)
    time.sleep(0.3)
"""
#: Has all kinds of files in its directory, and uses them at SIGUSR1.
FILES = """
import ctypes, mmap, os, signal, socket, tempfile
os.umask(0o77)
data = open('data', 'w+b', 0)
data.write(b'old.')
mapped = mmap.mmap(data.fileno(), 4)
unnamed = tempfile.TemporaryFile(dir='.', buffering=0)
unnamed.write(b'unnamed')
server = socket.create_server(os.path.abspath('socket'), family=socket.AF_UNIX)
os.mkfifo('fifo')
fifo = os.open('fifo', os.O_RDWR)
os.write(fifo, b'queued')
watcher = ctypes.CDLL(None).inotify_init()
os.mkdir('watched')
assert ctypes.CDLL(None).inotify_add_watch(watcher, b'watched', 0x100) == 1
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
print('ready', flush=True)
signal.sigwait([signal.SIGUSR1])
mapped[:3] = b'new'
socket.socket(socket.AF_UNIX).connect('socket')
open('watched/made', 'w').close()
print(os.pread(data.fileno(), 9, 0), os.pread(unnamed.fileno(), 9, 0), os.read(fifo, 9), b'made' in os.read(watcher, 99), flush=True)
"""


def mount_homes():
    for host in (0, 1):
        run(host, f"{HERE}/nfs_homes.sh")


def as_user(script, directory=HOME):
    return f"{USER} sh -c {shlex.quote(f'cd {directory} && umask 077 && {script}')}"


def start(script, directory=HOME):
    """Starts an orphan of the user."""
    return int(ok(as_user(f"{{ setsid {script} & echo $!; }}", directory)))


def python(program, rest):
    return f"python3 -c {shlex.quote(program)} {rest}"


def grows(path):
    size = path.stat().st_size if path.exists() else 0
    wait_for(lambda: path.exists() and path.stat().st_size > size, f"{path} to grow")


def kill(pid):
    os.kill(pid, signal.SIGKILL)
    await_end(pid)


def users_tool(arguments, directory=HOME):
    return json.loads(ok(as_user(f"{TOOL} --json {arguments}", directory)))


def private_homes():
    mount_homes()
    os.chdir(enter("/shared"))
    end, log = Path("end").absolute(), ON_SERVER / "log"
    pid = start(f"{JOB} {end} >log 2>&1")
    grows(log)
    users_tool(f"checkpoint {pid} live.pmig")
    grows(log)
    kill(pid)
    assert "file-rewound" in codes(users_tool("restore live.pmig"))
    tool(f"migrate {pid} node2")
    run(1, f"{TOOL} checkpoint --stop {pid} {HOME}/roots.pmig")
    assert (ON_SERVER / "roots.pmig").stat().st_uid == 1000
    # It is made again as the user.
    ok(as_user("rm log"))
    tool(f"restore {HOME}/roots.pmig")
    assert log.stat().st_uid == 1000
    grows(log)
    end.touch()
    found = wait_for(lambda: "result" in log.read_text() and log.read_text(), "the result")
    assert found == ok(f"{JOB} {found.count('step')}", 7)

    ok(as_user("cp /usr/bin/python3 python && mkdir files"))
    pid = start(f"../python -c {shlex.quote(FILES)} >log 2>&1", f"{HOME}/files")
    grows(ON_SERVER / "files/log")
    pid = tool(f"migrate {pid} node2")["destination_pid"]
    run(1, as_user(f"{TOOL} migrate {pid} node1 && test -S files/socket"))
    ok(as_user(f"{TOOL} checkpoint --stop {pid} files.pmig && rm files/socket files/fifo && {TOOL} restore -d files.pmig"))
    os.kill(pid, signal.SIGUSR1)
    await_end(pid)
    assert ok(as_user("cat files/log")) == "ready\nb'new.' b'unnamed' b'queued' True\n"

    # Root's file belongs to nobody there.
    pid = int(ok("cd /; setsid sleep 1000 >/dev/null 2>&1 & echo $!"))
    refused(f"checkpoint --stop {pid} /homes/scratch/root.pmig", "gives root's file to nobody")
    assert os.listdir("/srv/homes/scratch") == []
    kill(pid)
    closed_files(HOME, ON_SERVER)


def closed_files(directory, on_server):
    ok(as_user("mkdir project", directory))
    directory, results = f"{directory}/project", on_server / "project/results"
    pid = start(python(STEPS, "results >/dev/null 2>&1"), directory)
    grows(results)
    (on_server / "project/roots").write_text("secret")
    assert {"directory-copied", "file-not-copied"} <= codes(users_tool(f"checkpoint --copy-files {pid} job.pmig", directory))
    grows(results)
    kill(pid)
    last = len(results.read_text().split())
    users_tool("restore --overwrite job.pmig", directory)
    wait_for(lambda: len(ok(as_user("cat results", directory)).split()) > last + 1, "more steps")
    kill(pid)
    steps = ok(as_user("cat results", directory)).split()
    assert steps == [str(step) for step in range(1, len(steps) + 1)], steps


def files_of_others():
    here = enter("/srv")
    results = here / "results"
    ok("install -m 660 -o nobody -g user /dev/null results")

    def append(line):
        with results.open("a") as file:
            print(line, file=file)

    pid = start(python(STEPS, ">>results 2>&1"), here)
    grows(results)
    users_tool(f"checkpoint {pid} live.pmig", here)
    append("first")
    kill(pid)
    assert "file-appended" in codes(users_tool("restore --requeued --overwrite live.pmig", here))
    grows(results)
    users_tool(f"checkpoint --stop {pid} last.pmig", here)
    append("second")
    before = results.read_text()
    with results.open("a"):
        users_tool("restore --overwrite last.pmig", here)
    grows(results)
    assert results.read_text().startswith(before) and {"first", "second"} <= set(before.split())

    # Root's schedule stays.
    tool(f"checkpoint --every 1h {pid} roots/")
    refused(f"checkpoint --every 1h {pid} own/", "root has scheduled", prefix=USER)
    assert [one["directory"] for one in tool("schedules")["schedules"]] == [f"{here}/roots"]
    kill(pid)

    pid = start("sh -c ': >one; ln one two; exec sleep 1000 3>one 4>two' >/dev/null 2>&1", here)
    wait_for(lambda: Path(f"/proc/{pid}/comm").read_text() == "sleep\n", "its files")
    refused(f"checkpoint {pid} twice", "file-unsavable", f"{here}/two")
    kill(pid)

    # The first file is put back, and then the second finds no space.
    ok("mkdir disk && mount -t tmpfs -o size=256k none disk")
    pid = int(ok("echo old >first; head -c 200k /dev/urandom >disk/second; setsid sleep 1000 3<>first 4<>disk/second &>/dev/null & echo $!"))
    wait_for(lambda: Path(f"/proc/{pid}/comm").read_text() == "sleep\n", "its files")
    tool(f"checkpoint --stop {pid} full.pmig")
    ok("echo newer >first; : >disk/second; head -c 200k /dev/zero >disk/ballast")
    refused("restore --overwrite full.pmig", "No space left")
    assert ok("cat first disk/second") == "newer\n"
    ok("rm disk/ballast")
    kill(tool("restore --overwrite full.pmig")["pid"])
    assert ok("cat first; stat -c %s disk/second; umount disk") == "old\n204800\n"

    # A restore could not open it.
    pid = start("sh -c 'mkdir closed; : >closed/input; exec sleep 1000 <closed/input' >/dev/null 2>&1", here)
    wait_for(lambda: Path(f"/proc/{pid}/comm").read_text() == "sleep\n", "its files")
    ok("chown root closed")
    refused(f"checkpoint --stop {pid} lost", "a restore would be refused", "closed/input", prefix=USER)
    assert not Path("lost").exists()
    kill(pid)
    closed_files(here, here)


def temporary_directories():
    here = enter("/srv")
    terminal = shell(*USER.split())
    terminal.type(f"cd {here}; R --quiet --no-save\n")
    terminal.type("f <- tempfile(); writeLines('kept', f); cat('pid', Sys.getpid(), '\\n')\n")
    pid = int(terminal.expect(r"pid (\d+) ")[1])
    ok(f"{USER} mkdir /tmp/unrelated")
    users_tool(f"checkpoint --stop {pid} r.pmig", here)
    terminal.expect("prompt> ")
    ok("rm -r /tmp/Rtmp* /tmp/unrelated")
    terminal.type(f"{TOOL} restore r.pmig\n")
    until(0, f"test -e /proc/{pid} -a -e /tmp/Rtmp*/file*")
    terminal.type("cat('has', readLines(f), '\\n'); q()\n")
    terminal.expect("has kept (.|\n)*prompt> ")
    assert not Path("/tmp/unrelated").exists()
    terminal.close()


def charges():
    here = enter("/srv")
    program = "import mmap, signal; own = mmap.mmap(-1, 16 << 20); own.write(b'x' * len(own)); print(flush=True); signal.pause()"
    pid = start(python(program, ">log 2>&1"), here)
    grows(here / "log")
    users_tool(f"checkpoint --stop {pid} shared.pmig", here)
    group = "/sys/fs/cgroup/charged"
    ok(f"echo +memory >/sys/fs/cgroup/cgroup.subtree_control && mkdir {group}")
    caller = subprocess.Popen(["sh", "-c", f"echo 0 >{group}/cgroup.procs; exec {USER} {TOOL} restore shared.pmig"], stdin=NULL)
    wait_for(lambda: "pmig-relay" in os.readlink(f"/proc/{caller.pid}/exe"), "the deputy")
    until(0, f"[ $(sed -n \"s/^shmem //p\" {group}/memory.stat) -ge {16 << 20} ]")
    caller.terminate()
    caller.wait()
    until(0, f"rmdir {group}")


def logout():
    """logind's RemoveIPC= takes the user's file, but not once his job has arrived."""
    here = enter("/shared")
    program = "import ctypes, signal; libc = ctypes.CDLL(None); libc.shmat(libc.shmget(4711, 4096, 0o1600), 0, 0); print(flush=True); signal.pause()"
    pid = start(python(program, ">log 2>&1"), here)
    grows(here / "log")

    def log_out():
        run(1, f"{USER} touch /dev/shm/beside && systemd-run --wait -p User=user -p PAMName=runuser-l true")
        until(1, "! grep -rx SERVICE=runuser-l /run/systemd/sessions")

    run(1, "echo UserStopDelaySec=0 >>/etc/systemd/logind.conf && systemctl restart systemd-logind")
    log_out()
    until(1, "test ! -e /dev/shm/beside")
    tool(f"migrate --home=never {pid} node2")
    until(1, "pgrep -x pmig-session")
    log_out()
    run(1, f"kill {pid} && ipcrm -M 4711 && rm /dev/shm/beside")
    until(1, "! pgrep -x pmig-session")


def usage():
    """Returns the agent's anonymous memory in KiB, its file descriptors, and the files of its state directory."""
    wait_for(lambda: not tool("status")["active"], "an idle agent")
    agent = int(ok("pgrep -of 'pmigctl.* agent'"))
    memory = int(ok(f"awk '/^RssAnon/ {{ print $2 }}' /proc/{agent}/status"))
    return memory, len(os.listdir(f"/proc/{agent}/fd")), ok("find /var/lib/pmig -type f").count("\n")


def many_users():
    here = enter("/srv")
    here.chmod(0o1777)
    prefixes = [f"setpriv --reuid {uid} --regid {uid} --init-groups" for uid in range(1101, 1111)]
    ok("for uid in {1101..1110}; do useradd --uid $uid user$uid; done")
    program = "sh -c 'setsid sleep 1000 >/dev/null 2>&1 & echo $!'"
    staller, others = prefixes[0], prefixes[1:]
    stalled = [int(ok(f"{staller} sh -c 'setsid {JOB} end 2 >log{number} 2>&1 & echo $!'")) for number in range(4)]
    for number in range(4):
        grows(here / f"log{number}")
    streams = [subprocess.Popen([*staller.split(), TOOL, "checkpoint", str(pid), "-"], stdout=PIPE, stderr=PIPE) for pid in stalled]
    wait_for(lambda: len(tool("status")["active"]) == 3, "the staller's share")
    pids = [ok(f"{prefix} {program}").strip() for prefix in others]
    savers = [subprocess.Popen([*prefix.split(), TOOL, "checkpoint", "--stop", pid, f"{pid}.pmig"]) for prefix, pid in zip(others, pids)]
    assert [one.wait() for one in savers] == [0] * 9
    first = wait_for(lambda: [one for one in streams if one.poll()], "the deadline", 60)[0]
    assert b"no progress" in first.stderr.read()
    for one in streams:
        one.kill()
    for number, pid in enumerate(stalled):
        grows(here / f"log{number}")
        kill(pid)


def bounded(rounds):
    here = enter("/srv")
    pid = start("sleep 100000 >/dev/null 2>&1", here)
    cycle = as_user(f"{TOOL} checkpoint --stop {pid} series/ && {TOOL} restore --detach series", here)
    ok(cycle)
    ok(as_user("cp series/000001.full.pmig first", here))
    for _ in range(9):
        ok(cycle)
    before = usage()
    for _ in range(rounds - 10):
        ok(cycle)
    after = usage()
    print("RESULT", before, after, ok("du -sk /var/lib/pmig"))
    assert after[0] < before[0] + 4096 and after[1:] <= before[1:], (before, after)
    assert len(list(here.glob("series/.pmig-claim-*"))) <= len(list(here.glob("series/0*")))
    refused("restore first", "[checkpoint-claimed]", prefix=USER)
    kill(pid)


if __name__ == "__main__":
    main({one.__name__: one for one in (private_homes, files_of_others, temporary_directories, charges, logout, many_users, bounded)})
