#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""A multiprocessing pool with shared counters, a lock and a manager: every result is right, and every task ran once.

method= is the start method. On each host that it comes to it starts a new process, which gets the lock that the others use: with
forkserver and spawn it opens the semaphore by its name."""

import collections
import hashlib
import multiprocessing
import os
import sys

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from check import Check  # noqa: E402

PENDING = 24


def digest(number):
    value = b"%d" % number
    for _ in range(100 + number % 7 * 300):
        value = hashlib.sha256(value).digest()
    return value.hex()


def join(path, *state):
    global journal, counter, shared, table
    journal = os.open(path, os.O_WRONLY | os.O_APPEND)
    counter, shared, table = state


def work(number):
    value = digest(number)
    with counter.get_lock():
        counter.value += 1
        shared[number % len(shared)] += number
    os.write(journal, b"%d\n" % number)
    if number % 8 == 0:
        table[number] = value
    return value, os.getpid()


def newcomer(lock, semaphore):
    """The parent holds the lock, and waits for the semaphore."""
    if lock.acquire(False):
        sys.exit("the lock is not the one that the parent holds")
    semaphore.release()


def main():
    check = Check("python_pool")
    os.environ.update(PMIG_CASE=check.log)
    context = multiprocessing.get_context(check.option("method", None))
    count = check.number("workers", 4)
    journal = check.log + ".journal"
    open(journal, "w").close()
    counter = context.Value("q", 0)
    shared = context.Array("q", 16)
    # Only the parent has this one mapped, by the temporary name that sem_open has unlinked.
    semaphore = context.Semaphore(0)
    manager = context.Manager()
    table = manager.dict()
    pool = context.Pool(count, join, (journal, counter, shared, table))
    workers = {process.pid for process in multiprocessing.active_children()}
    check.equal("processes", len(workers), count + 1)

    pending = collections.deque()
    pids = collections.Counter()
    host = os.uname().nodename
    tasks = 0
    ready = finish = False
    while not finish or pending:
        while not finish and len(pending) < PENDING:
            pending.append((tasks, pool.apply_async(work, (tasks,))))
            tasks += 1
        number, result = pending.popleft()
        value, pid = result.get(600)
        check.equal(f"result {number}", value, digest(number))
        pids[pid] += 1
        # Not before each worker has got a task.
        if finish or len(pids) < count:
            continue
        if not ready:
            check.ready()
            ready = True
        if os.uname().nodename != host:
            host = os.uname().nodename
            with counter.get_lock():
                process = context.Process(target=newcomer, args=(counter.get_lock(), semaphore))
                process.start()
                process.join()
            check.equal(f"exit status of a new process on {host}", process.exitcode, 0)
            check.true(semaphore.acquire(False), "the new process has released another semaphore")
            check.say(f"CHECKED {host}")
        finish = check.turn()
    pool.close()
    pool.join()
    check.equal("tasks counted", counter.value, tasks)
    check.equal("sum", sum(shared), tasks * (tasks - 1) // 2)
    with open(journal, encoding="ascii") as file:
        check.equal("tasks run", sorted(int(line) for line in file), list(range(tasks)))
    check.equal("table", dict(table), {number: digest(number) for number in range(0, tasks, 8)})
    check.true(set(pids) <= workers, f"workers {workers} became {set(pids)}")
    manager.shutdown()
    check.done(tasks)


if __name__ == "__main__":
    main()
