# SPDX-License-Identifier: GPL-2.0
"""Sets what a process can set of /proc/PID, and sleeps until SIGUSR1. cgroups=DIRECTORY is a mounted hierarchy of version 1."""

import ctypes
import fcntl
import mmap
import os
import queue
import resource
import signal
import socket
import threading
from pathlib import Path

from check import Check

check = Check("procfs_settings")
libc = ctypes.CDLL(None, use_errno=True)
cgroups = Path(check.option("cgroups", ""))
PRCTLS = {
    "PR_SET_KEEPCAPS": (8, 1),
    "PR_CAPBSET_DROP": (24, 22),
    "PR_SET_CHILD_SUBREAPER": (36, 1),
    "PR_SET_NO_NEW_PRIVS": (38, 1),
    "PR_SET_THP_DISABLE": (41, 1),
    "PR_SET_MEMORY_MERGE": (67, 1),
}
ADDR_NO_RANDOMIZE = 0x40000


def put(name: str, value: object) -> None:
    Path("/proc", str(threading.get_native_id()), name).write_text(str(value))


def join(name: str) -> None:
    (cgroups / name).mkdir(parents=True, exist_ok=True)
    (cgroups / name / "tasks").write_text(str(threading.get_native_id()))


def own_cgroup() -> list[str]:
    """As the cgroup namespace shows it."""
    lines = Path("/proc/thread-self/cgroup").read_text().splitlines()
    return [line.split(":", 2)[2] for line in lines if ":name=pmigtest:" in line]


def thread(number: int) -> None:
    put("comm", f"thread {number}")
    put("timerslack_ns", 70_000 + number)
    os.setpriority(os.PRIO_PROCESS, 0, 3 + number)
    if number == 1:
        put("loginuid", 1001)
        join("job/apart")
        os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
    started.put(number)
    ending.wait()
    check.equal("the cgroup of a thread", own_cgroup(), ["/apart" if number == 1 else "/main"])


join("job")
os.unshare(os.CLONE_NEWCGROUP)
join("job/main")
put("loginuid", 1000)
if os.path.exists("/proc/self/autogroup"):
    put("autogroup", 7)
put("oom_score_adj", 321)
put("coredump_filter", "0x1b")
put("timerslack_ns", 123_456)
put("comm", "procfs (state)")
check.true(libc.personality(ADDR_NO_RANDOMIZE) >= 0, "personality")
for name, (option, value) in PRCTLS.items():
    check.equal(name, libc.prctl(option, *map(ctypes.c_ulong, (value, 0, 0, 0))), 0)
resource.setrlimit(resource.RLIMIT_CORE, (1234, 56789))
resource.setrlimit(resource.RLIMIT_NOFILE, (300, 400))
os.umask(0o027)
os.setgroups([4, 24])
os.setresgid(5, 0, 6)
os.nice(2)
os.sched_setaffinity(0, {0})
os.chdir("/usr/share")
signal.signal(signal.SIGHUP, signal.SIG_IGN)
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1, signal.SIGUSR2})
os.kill(os.getpid(), signal.SIGUSR2)
timer = ctypes.c_void_p()
check.equal("timer_create", libc.timer_create(1, None, ctypes.byref(timer)), 0)
locked = os.open("/etc/passwd", os.O_RDONLY | os.O_NONBLOCK)
os.lseek(locked, 9, os.SEEK_SET)
fcntl.flock(locked, fcntl.LOCK_SH)
kept = (os.pipe(), socket.socketpair(), os.eventfd(3), os.memfd_create("state"))
memory = mmap.mmap(-1, 4 * mmap.PAGESIZE, flags=mmap.MAP_PRIVATE)
memory.madvise(mmap.MADV_DONTDUMP)
memory.madvise(mmap.MADV_RANDOM, 0, mmap.PAGESIZE)

child = os.fork()
if child == 0:
    signal.sigwait({signal.SIGUSR1})
    os._exit(0)
started: queue.Queue[int] = queue.Queue()
ending = threading.Event()
threads = [threading.Thread(target=thread, args=(number,)) for number in (1, 2)]
for one in threads:
    one.start()
    started.get()
check.ready()
signal.sigwait({signal.SIGUSR1})
ending.set()
for one in threads:
    one.join()
check.equal("the cgroup", own_cgroup(), ["/main"])
os.kill(child, signal.SIGUSR1)
os.waitpid(child, 0)
check.done(1)
