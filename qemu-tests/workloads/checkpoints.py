#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""The scenarios of cases/checkpoints.rs."""

import json
import os
import random
import signal
import socket
import subprocess
from pathlib import Path

from damage import damage_during_restore
from home_harness import (
    HERE,
    NULL,
    PATIENCE,
    PIPE,
    TOOL,
    USER,
    ask,
    await_end,
    codes,
    enter,
    main,
    ok,
    refused,
    run,
    sh,
    shell,
    state,
    tcp_pair,
    tool,
    until,
    wait_for,
)

JOB = f"{HERE}/checkpoint_job.py"


class Job:
    """checkpoint_job.py as an orphan, with its output in a file."""

    def __init__(self, size=1, name="job", prefix=""):
        self.size, self.log, self.end = size, Path(f"{name}.log").absolute(), Path(f"{name}.end").absolute()
        self.pid = int(ok(f"{prefix} sh -c ': >{self.log}; setsid {JOB} {self.end} {size} >{self.log} 2>&1 & echo $!'"))
        self.goes_on()

    def goes_on(self):
        size = len(self.log.read_text())
        wait_for(lambda: len(self.log.read_text()) > size, "the next step")

    def kill(self):
        self.goes_on()
        os.kill(self.pid, signal.SIGKILL)
        await_end(self.pid)

    def restore(self, arguments, prefix=""):
        report = tool(f"restore {arguments}", prefix)
        self.pid = report["pid"]
        self.goes_on()
        return report

    def finish(self):
        """Its log must be that of an undisturbed run."""
        self.end.touch()
        wait_for(lambda: "result" in self.log.read_text(), "the result")
        found = self.log.read_text()
        assert found == ok(f"{JOB} {found.count('step')} {self.size}", 7), found


def once():
    here = enter("/shared")
    job = Job(12)
    tool(f"checkpoint {job.pid} live.pmig")
    assert Path("live.pmig").stat().st_mode & 0o777 == 0o600
    contents = tool("inspect live.pmig")
    assert [(one["pid"], JOB in one["command"]) for one in contents["processes"]] == [(job.pid, True)], contents
    assert [one["path"] for one in contents["files"] if one["saved"]] == [str(job.log)], contents
    refused(f"checkpoint {job.pid} live.pmig", "[checkpoint-exists]")
    refused("restore live.pmig", f"still runs here as process {job.pid}")
    refused("restore --clone --overwrite live.pmig", "another process is writing to it")
    job.kill()
    Path("closed").write_text("later")
    report = job.restore("live.pmig")
    assert {"file-rewound", "file-unsaved"} <= codes(report) and report["lazy_bytes"] > 12 << 20, report
    refused("restore live.pmig", f"still runs here as process {job.pid}")

    tool(f"checkpoint --stop {job.pid} last.pmig")
    assert not Path(f"/proc/{job.pid}").exists()
    for text, reason in [(job.log.read_text() + "more", "others may have appended"), ("other", "its data differs")]:
        job.log.write_text(text)
        refused("restore last.pmig", "file-changed", reason)
        assert job.log.read_text() == text
    run(1, f"{TOOL} restore --detach --overwrite {here}/last.pmig")
    refused("restore last.pmig", "[checkpoint-claimed]", "restored on node2")
    job.goes_on()
    refused("restore --clone last.pmig", "file-changed")
    job.finish()
    job.log.unlink()
    ok(f"{TOOL} restore --clone last.pmig", 7)
    job.finish()


def streams():
    enter("/root")
    ok("age-keygen -o key && age-keygen -o other")
    key = ok("age-keygen -y key").strip()
    # A connection whose peer has closed is no tie.
    with tcp_pair("127.0.0.1")[0] as half_closed:
        server = subprocess.Popen(["sleep", "1000"], stdin=half_closed, stdout=NULL, stderr=NULL)
    ok(f"{TOOL} checkpoint --stop {server.pid} - >/dev/null")
    own, peer = socket.socketpair()
    script = f'read -r word; echo "got $word"; read -r line; echo "$word $line"; echo error >&2; cat <&{own.fileno()}; exit 5'
    job = subprocess.Popen(["bash", "-c", script], stdin=PIPE, stdout=PIPE, stderr=subprocess.STDOUT, pass_fds=[own.fileno()], bufsize=0)
    job.stdin.write(b"secret\n")
    assert job.stdout.readline() == b"got secret\n"
    refused(f"checkpoint --stop {job.pid} file", "tie-unsaved", f"descriptor {own.fileno()} ")
    own.close()
    for sink in ["| head -c 100 >/dev/null", ">/dev/full"]:
        refused(f"checkpoint --stop --sever {job.pid} - {sink}", "[checkpoint-unwritable]")
    assert job.poll() is None and sorted(os.listdir()) == ["key", "other"]
    ok(f"{TOOL} checkpoint --stop --sever --recipient {key} {job.pid} - | cat >sealed")
    assert job.wait() == -signal.SIGKILL and peer.recv(1) == b""
    refused("restore sealed", "[checkpoint-encrypted]")
    refused("restore --identity other sealed", "[checkpoint-encrypted]")
    assert ok(f"age -d -i key sealed | {TOOL} restore - 2>&1", 5) == "secret \nerror\n"
    refused("restore -i key sealed", "[checkpoint-claimed]")
    command = [TOOL, "restore", "--clone", "-i", "key", "sealed"]
    clones = [subprocess.Popen(command, stdin=PIPE, stdout=PIPE, stderr=PIPE, text=True) for _ in range(3)]
    wait_for(lambda: all(one.poll() or "pmig-relay" in os.readlink(f"/proc/{one.pid}/exe") for one in clones), "three clones at once")
    clones[2].terminate()
    assert clones[2].wait() == -signal.SIGTERM, clones[2].communicate()
    for number, clone in enumerate(clones[:2]):
        found = (*clone.communicate(f"{number}\n"), clone.returncode)
        assert found == (f"secret {number}\n", "error\n", 5), found


def terminal():
    here = enter("/root")
    Path("job").write_text('echo "pid $$."; stty -echo; while read -r line; do all=$all$line; echo "has $all $(stty size 2>/dev/null)."; done; exit 3')
    first = shell()
    first.type(f"sh {here}/job\none\n")
    pid = int(first.expect(r"pid (\d+)\.")[1])
    first.expect(r"has one 24 200\.")
    tool(f"checkpoint --stop {pid} first")
    first.close()
    assert ok(f"echo piped | setsid -w {TOOL} restore --clone first", 3) == "has onepiped .\n"

    second = shell()
    second.resize(30, 190)
    second.type(f"{TOOL} restore {here}/first\n")
    caller = int(wait_for(lambda: sh("pgrep -x pmig-witness | xargs -r ps -o ppid= -p").stdout, "the deputy"))
    second.type("two\n")
    second.expect(r"has onetwo 30 190\.")
    assert second.seen.count(b"two") == 1, second.seen
    second.type("\x1a")
    second.expect("Stopped")
    assert state(pid) == "T"
    ask("kill", 0)
    ask("start", 0)
    second.type("fg\nthree\n")
    second.expect(r"has onetwothree 30 190\.")
    assert tool(f"checkpoint {caller} second")["pid"] == pid
    second.type("\x04")
    second.expect("prompt> ")
    second.type(f"echo status $?; {TOOL} attach $({TOOL} restore --detach {here}/second | grep -o '^[0-9]*')\n")
    second.expect("status 3(.|\n)*Ctrl-]")
    second.type("four\n")
    second.expect("has onetwothreefour ")
    second.type("\x04")
    second.expect("the process has ended")
    second.close()


def renamed():
    enter("/root")
    job, name = Job(), socket.gethostname()
    tool(f"checkpoint --stop {job.pid} file")
    socket.sethostname("former.invalid")
    try:
        caller = subprocess.Popen([TOOL, "restore", "file"], stdin=NULL)
        wait_for(lambda: "pmig-relay" in os.readlink(f"/proc/{caller.pid}/exe"), "the deputy")
        job.goes_on()
    finally:
        socket.sethostname(name)
    ask("kill", 0)
    ask("start", 0)
    job.finish()
    assert caller.wait(PATIENCE) == 7


def newest():
    return max(Path("disk/series").glob("0*.pmig"))


def await_next():
    last = newest()
    wait_for(lambda: newest() != last, "the next checkpoint")
    return newest()


def periodic():
    enter("/root")
    ok("mkdir disk && mount -t tmpfs -o size=24m none disk")
    job = Job(4)
    full = tool(f"checkpoint --every 1s --keep 2 {job.pid} disk/series")["bytes"]
    assert await_next().stat().st_size < full / 10
    refused(f"checkpoint {Job(name='other').pid} disk/series", "checkpoints of another process")
    Path("other.end").touch()
    ask("kill", 0)
    ask("start", 0, "--fault source:commit:end:kill")
    ask("await-death", 0)
    assert len(list(Path("disk/series").glob(".pmig-partial-*"))) == 1
    ask("start", 0)
    assert await_next().stat().st_size < full / 5

    def is_full():
        sh("cat /dev/zero >>disk/ballast")
        return "No space left" in str(tool("schedules")["schedules"])

    wait_for(is_full, "the full disk")
    job.kill()
    wait_for(lambda: not tool("schedules")["schedules"], "the end of the schedule")
    assert not list(Path("disk/series").glob(".pmig-partial-*"))
    Path("disk/ballast").unlink()
    job.restore("disk/series")
    await_next()
    # A damaged chain is not continued.
    os.truncate("disk/series/000001.full.pmig", 100)
    wait_for(lambda: not Path("disk/series/000001.full.pmig").exists(), "a new chain")
    assert tool(f"checkpoint --stop {job.pid} disk/series")["incremental"]
    job.restore("disk/series")
    assert tool(f"schedules --remove {job.pid}")["schedules"] == []
    job.finish()
    ok("umount --lazy disk")


def with_fault(fault, arguments):
    ask("kill", 0)
    ask("start", 0, f"--fault {fault}")
    refused(arguments)
    if fault.endswith("kill"):
        ask("await-death", 0)
        ask("start", 0)


def faults():
    enter("/root")
    job = Job(24)
    for fault in ["capture:error", "transfer:end:kill", "commit:end:kill"]:
        with_fault(f"source:{fault}", f"checkpoint --stop {job.pid} file")
        job.goes_on()
        assert not Path("file").exists()
    ask("kill", 0)
    ask("start", 0, "--fault source:release:begin:kill")
    refused(f"checkpoint --stop {job.pid} file")
    ask("await-death", 0)
    here = Path.cwd()
    away = here.rename(f"{here}.away")
    ask("start", 0)
    assert [one["state"] for one in tool("status")["sessions"]] == ["committed"]
    away.rename(here)
    await_end(job.pid)
    for fault in ["rebuild:end:kill", "commit:begin:kill", "commit:end:error", "commit:end:kill"]:
        with_fault(f"destination:{fault}", "restore --detach file")
        await_end(job.pid)
    # Most of its memory is still in the file.
    with_fault("destination:thaw:end:kill", "restore --detach file")
    refused("restore file", "[checkpoint-claimed]")
    job.finish()


def unsynced():
    here = enter("/srv")
    enter("/tmp")
    job = Job(prefix=USER)
    ask("kill", 0)
    ask("start", 0, "--fault source:commit:end:delay=5000")
    saver = subprocess.Popen([*USER.split(), TOOL, "checkpoint", "--stop", str(job.pid), here / "file"], stderr=PIPE, text=True)
    wait_for(lambda: list(here.glob(".pmig-partial-*")), "the partial file")
    # The rename still works, but the directory cannot be opened for fsync.
    here.chmod(0o300)
    assert "[checkpoint-unwritable]" in saver.communicate()[1]
    assert os.listdir(here) == [], os.listdir(here)
    job.finish()


def onward():
    enter("/root")
    job = Job(64)
    tool(f"checkpoint --stop {job.pid} /tmp/file")
    caller = subprocess.Popen([TOOL, "restore", "/tmp/file"], stdin=NULL)
    wait_for(lambda: "pmig-relay" in os.readlink(f"/proc/{caller.pid}/exe"), "the deputy")
    # Its memory is still being loaded.
    os.truncate("/tmp/file", 0)
    tool(f"checkpoint --every 1s {job.pid} series")
    wait_for(lambda: tool("status")["active"], "a periodic checkpoint")
    tool(f"migrate {job.pid} node2")
    wait_for(lambda: not tool("schedules")["schedules"], "the end of the schedule")
    run(1, f"{TOOL} migrate {job.pid} node1")
    job.finish()
    assert caller.wait() == 7


def gives_way():
    enter("/shared")
    job = Job()
    tool(f"checkpoint --every 1s session:{job.pid} series")
    ask("kill", 0)
    ask("start", 0, "--fault source:freeze:end:delay=4000")
    wait_for(lambda: [one for one in tool("status")["active"] if one["phase"] == "freeze"], "a periodic checkpoint")
    tool(f"migrate session:{job.pid} node2")
    await_end(job.pid)
    job.finish()


def users():
    enter("/shared")
    own, other = Job(prefix=USER), Job(name="other")
    refused(f"checkpoint {other.pid} file", "is not yours", prefix=USER)
    refused(f"checkpoint --stop {own.pid} /etc/file", "Permission denied", prefix=USER)
    refused(f"checkpoint --copy-dir /root {own.pid} file", "copy-dir-refused", "Permission denied", prefix=USER)
    tool(f"checkpoint --stop {other.pid} roots")
    refused("restore roots", "[checkpoint-unreadable]", prefix=USER)
    os.chown("roots", 1000, 1000)
    for prefix in [USER, ""]:
        refused("restore roots", "[user-rights]", prefix=prefix)
    ok("install -m 711 /bin/sleep unreadable")
    secret = subprocess.Popen([*USER.split(), "sh", "-c", "exec ./unreadable 1000"], stdin=NULL, stdout=NULL, stderr=NULL)
    wait_for(lambda: Path(f"/proc/{secret.pid}/comm").read_text() == "unreadable\n", "its start")
    refused(f"checkpoint {secret.pid} - >leak", "[not-own]", prefix=USER)
    assert Path("leak").stat().st_size < 100
    secret.kill()
    tool(f"checkpoint {own.pid} file", USER)
    assert Path("file").stat().st_uid == 1000
    own.kill()
    own.end.touch()
    ok(f"{USER} {TOOL} restore file", 7)
    own.finish()


def damaged(count):
    enter("/tmp")
    job, dice = Job(), random.Random(count)
    tool(f"checkpoint --stop {job.pid} whole")
    for number in range(count):
        data = bytearray(Path("whole").read_bytes())
        # The headers and the description are at the two ends.
        place = dice.choice([dice.randrange(100), dice.randrange(len(data)), -dice.randrange(1, 5000)])
        data[place] ^= 1 << dice.randrange(8)
        Path("file").write_bytes(data[:place] if number % 2 else data)
        error = json.loads(ok(f"{TOOL} --json restore file", 1))["error"]
        assert error["code"] in ("checkpoint-damaged", "checkpoint-version") and error["phase"] in ("", "negotiate"), error
    job.restore("whole")
    job.finish()


def damaged_late():
    enter("/tmp")
    job = Job(64)
    tool(f"checkpoint --stop {job.pid} whole")
    for options in ["--detach", ""]:
        ok("cp whole file")
        text = damage_during_restore(Path("file").absolute(), f"--clone --overwrite {options}")
        assert "the job is killed" in text and "checkpoint-damaged" in text, text
        await_end(job.pid)
    refused("inspect file", "checkpoint-damaged")
    job.restore("--overwrite whole")
    job.finish()


SLEEPERS = """import select, signal, subprocess, threading, time
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGALRM])
waits = {
    "nanosleep": lambda: subprocess.run(["sleep", "3"]),
    "clock_nanosleep": lambda: time.sleep(3),
    "futex": lambda: threading.Event().wait(3),
    "poll": lambda: select.poll().poll(3000),
    "select": lambda: select.select([], [], [], 3),
    "epoll": lambda: select.epoll().poll(3),
    "alarm": lambda: (signal.alarm(3), signal.sigwait([signal.SIGALRM])),
}
def repeat(name):
    while True:
        open(f"/root/awake/{name}", "w").close()
        waits[name]()
for name in waits:
    threading.Thread(target=repeat, args=[name]).start()
"""


def reboot():
    """Each kind of wait ends, although its deadline precedes the boot. On the second host, since this script runs on the first."""
    Path("/shared/sleepers.py").write_text(SLEEPERS)
    all_wake = '[ "$(ls /root/awake | wc -l)" = 7 ]'
    pid = run(1, "mkdir /root/awake; cd /; setsid python3 /shared/sleepers.py </dev/null >/dev/null 2>&1 & echo $!")
    until(1, all_wake)
    run(1, f"{TOOL} checkpoint --stop {pid} /shared/sleepers.pmig; sync")
    # The deadlines must have passed by the boot.
    run(1, "sleep 3")
    ask("crash", 1)
    pid = json.loads(run(1, f"{TOOL} --json restore --overwrite /shared/sleepers.pmig"))["pid"]
    run(1, "rm -f /root/awake/*")
    until(1, all_wake)
    run(1, f"pkill -KILL --session {pid}")


def copies():
    here = enter("/root")
    ok("mkdir /root/inputs && echo input >/root/inputs/one && echo old >closed")
    job = Job()
    for name in ["earlier.pmig", "/shared/copies"]:
        tool(f"checkpoint --copy-dir /root/inputs {job.pid} {name}")
    tool(f"checkpoint {job.pid} /shared/bare")
    job.kill()
    assert "[file-missing]" in run(1, f"! {TOOL} restore /shared/bare")
    run(1, f"{TOOL} restore --detach /shared/copies && cd {here} && touch job.end && test ! -e earlier.pmig")
    until(1, f"grep -q result {job.log}")
    run(1, f"cd {here} && cmp job.log <({JOB} $(grep -c step job.log)) && grep input /root/inputs/one && grep old closed && rm -r /root/inputs")
    Path("/root/inputs/one").write_text("newer")
    refused("restore /shared/copies", "[file-newer]", "--overwrite")
    job.restore("--overwrite /shared/copies")
    assert ok("cat /root/inputs/one && rm -r /root/inputs") == "input\n"
    job.finish()


def drain():
    enter("/shared")
    moved = Job()
    enter("/root")
    local = Job()
    idle = int(ok("setsid sleep 1000 >/dev/null 2>&1 & echo $!"))
    chosen = f"drain --pid {idle} --pid {local.pid} --pid {moved.pid} --checkpoint saved"
    assert tool(f"{chosen} --dry-run")["saved"] == 3 and not Path("saved").exists()
    assert ok(f"{TOOL} {chosen} --deadline 1ms", 12).count("given up") == 3
    report = tool(f"{chosen} --to node2 --deadline 5min")
    outcomes = {one["pid"]: one["outcome"] for one in report["processes"]}
    assert outcomes == {moved.pid: "moved", local.pid: "saved", idle: "saved"} and list(outcomes)[-1] == idle, report
    assert not Path(f"/proc/{local.pid}").exists()
    assert [one["pid"] for one in tool("restore --all saved")["restored"]] == [local.pid, idle] and not os.listdir("saved")
    local.finish()
    moved.finish()


def self_test():
    enter("/shared")
    found = tool("doctor --self-test")["self_test"]
    assert [one["status"] for one in found["checks"]] == ["ok"] * 6 and os.uname().release in found["system"], found
    # A user cannot ask the module, but the agent serves him. Without an agent each program fails, and is ended.
    for prefix, status in ((f"{USER} {TOOL}", "ok"), (f"{TOOL} --socket /run/none", "fail")):
        found = json.loads(sh(f"{prefix} --json doctor --self-test").stdout)["self_test"]
        assert [one["status"] for one in found["checks"]] == [status] * 6, found
    wait_for(lambda: sh("pgrep -f '^(/pmig/pmigctl self-test|sleep 600)'").returncode == 1, "the end of all programs")


if __name__ == "__main__":
    main({one.__name__: one for one in (once, streams, terminal, renamed, periodic, faults, unsynced, onward, gives_way, users, damaged, damaged_late, reboot, copies, drain, self_test)})
