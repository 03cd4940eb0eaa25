#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""The scenarios of cases/sites.rs with Slurm. The jobs are a user's, in a private home on NFS."""

import contextlib
import os
import time
from pathlib import Path

from checkpoints import JOB
from home_harness import HERE, TOOL, ask, main, ok, run, sh, wait_for
from sites import ON_SERVER, as_user, mount_homes

END = Path("/shared/end")
#: A task of an array. NFS needs the lock to append from two hosts.
TASK = """
import fcntl, itertools, os, time
task = os.environ['SLURM_ARRAY_TASK_ID']
own, shared = open(f'own-{task}', 'w', 1), open('results', 'a', 1)
for step in itertools.count(1):
    print(step, file=own)
    print('step', step, flush=True)
    if step % 4 == 0:
        fcntl.flock(shared, fcntl.LOCK_EX)
        print(task, step, file=shared)
        fcntl.flock(shared, fcntl.LOCK_UN)
    if os.path.exists('/shared/end'):
        break
    time.sleep(1)
"""


@contextlib.contextmanager
def slurm(*lines, prefix=""):
    mount_homes()
    for host in (0, 1):
        run(host, f"{prefix} {HERE}/slurm_node.sh {' '.join(lines)}")
    try:
        yield
    except Exception:
        print(sh(f"cd {ON_SERVER}; grep -v ^step *.out; ls -RA; squeue -t all; sinfo; journalctl -n 30 -u 'slurm*'").stdout)
        raise


def sbatch(options, script):
    # A user's preferences must not hide the job from pmigctl.
    preferences = "export SQUEUE_PARTITION=other SQUEUE_USERS=root"
    (ON_SERVER / (name := f"script-{time.monotonic_ns()}")).write_text(f"#!/bin/sh\n{preferences}\n{script}\n")
    os.utime(ON_SERVER)
    return ok(as_user(f"ls >/dev/null; sbatch --parsable --mem 200 {options} {name}")).strip()


def text(name):
    return (ON_SERVER / name).read_text() if (ON_SERVER / name).exists() else ""


def slowly(condition, what):
    """Slurm's commands would take the CPUs of the jobs."""
    return wait_for(lambda: condition() or time.sleep(2), what, 240)


def goes_on(job):
    steps = text(f"slurm-{job}.out").count("step")
    slowly(lambda: text(f"slurm-{job}.out").count("step") > steps, f"the next step of {job}")


def submit(options, line=f"exec {TOOL} slurm {JOB} {END} 8"):
    job = sbatch(options, line)
    goes_on(job)
    return job


def await_job(job, *words):
    slowly(lambda: set(words) <= set(ok(f"scontrol -o show job {job}").split()), f"{words} of {job}")


def await_restore(host, job):
    """It runs in its allocation, and has not begun anew."""
    slowly(lambda: ask("run", host, "pgrep -x pmig-witness")[0] == 0, "the restore")
    goes_on(job)
    own, script = "/proc/$(pgrep -n ^checkpoint_job)", f"/proc/$(pgrep -nf '^{TOOL} slurm')"
    run(host, f"grep /job_{job}/ {own}/cgroup && diff <(grep ^Cpus_allowed {own}/status) <(grep ^Cpus_allowed {script}/status)")


def finish(job, restarts):
    """Its lines must be those of an undisturbed run."""
    END.touch()
    await_job(job, f"Restarts={restarts}", "ExitCode=7:0")
    END.unlink()
    found = [line for line in text(f"slurm-{job}.out").splitlines() if not line.startswith(("slurmstepd", "srun"))]
    assert found == ok(f"{JOB} {len(found) - 1} 8", 7).splitlines(), found


def urgent(options):
    return ok(f"sbatch --parsable -p urgent --mem 10 {options} -D / -o /dev/null --wrap 'sleep 1000'").strip()


def preempt(job, host, restarts):
    other = urgent(f"--exclusive -w node{host + 1}")
    await_job(job, "JobState=PENDING", f"Restarts={restarts}")
    ok(f"scontrol update job {job} ExcNodeList=")
    return other


def preempted(count):
    with slurm():
        job = submit("--exclude node2")
        for restarts in range(1, count + 1):
            other = preempt(job, 1 - restarts % 2, restarts)
            await_restore(restarts % 2, job)
            ok(f"scancel {other}")
        finish(job, count)


def time_limit():
    with slurm():
        job, cancelled = submit("--time 1 -w node2"), submit("-w node1")
        ok(f"scancel {cancelled}")
        await_restore(1, job)
        finish(job, 1)
        await_job(cancelled, "JobState=CANCELLED", "Restarts=0")


def warned():
    with slurm():
        job = submit("--time 7 --signal=B:TERM@300 -w node2", f"exec {TOOL} slurm --every 5s {JOB} {END} 8")
        slowly(lambda: list(ON_SERVER.glob(f"pmig-{job}/000003.*")), "periodic checkpoints")
        await_restore(1, job)
        finish(job, 1)


def step_in_container():
    with slurm("JobContainerType=job_container/tmpfs", "PrologFlags=Contain"):
        program = f"echo tmp >/tmp/a; echo shm >/dev/shm/b; {JOB} {END} 8; status=$?; cat /tmp/a /dev/shm/b >scratch; exit $status"
        job = submit("--exclude node2", f"srun {TOOL} slurm sh -c '{program}'")
        preempt(job, 0, 1)
        await_restore(1, job)
        finish(job, 1)
        assert text("scratch") == "tmp\nshm\n"
        run(1, "test ! -e /tmp/a -a ! -e /dev/shm/b")


def refusals():
    with slurm():
        hopeless = sbatch("-w node2", f"exec {TOOL} slurm python3 -c 'import signal, socket; own = socket.socket(16, 3, 16); signal.pause()'")
        job = submit("--exclude node2", f"exec {TOOL} slurm --dir saved {JOB} {END} 8")
        slowly(lambda: "AF_NETLINK" in text(f"slurm-{hopeless}.out"), "the refusal")
        ok(f"scancel {hopeless}")
        # The only free node has no agent.
        ask("kill", 1)
        other = preempt(job, 0, 1)
        await_job(job, "JobState=PENDING", "Restarts=2", "ExcNodeList=node2")
        ok(f"scancel {other}")
        ask("start", 1)
        await_restore(0, job)
        finish(job, 2)

        # The checkpoints of that job are not this one's.
        assert list(ON_SERVER.glob(f"saved/pmig-{job}/0*"))
        later = sbatch("", f"exec {TOOL} slurm --dir saved echo anew")
        await_job(later, "JobState=COMPLETED")
        assert text(f"slurm-{later}.out") == "anew\n" and os.listdir(ON_SERVER / "saved") == [f"pmig-{job}"]

        # With a network namespace it cannot have a deputy.
        line = f"exec {TOOL} slurm unshare --net {JOB} {END} 1"
        detached = ok(f"sbatch --parsable --mem 200 -D /shared -o detached --wrap '{line}'").strip()
        log = Path("/shared/detached")
        slowly(lambda: log.exists() and "step" in log.read_text(), "its first step")
        ok(f"scancel --batch --signal TERM {detached}")
        await_job(detached, "JobState=RUNNING", "Restarts=1")
        steps = slowly(lambda: log.read_text().count("step"), "its restore")
        slowly(lambda: log.read_text().count("step") > steps, "its next step")
        END.touch()
        await_job(detached, "Restarts=1", "ExitCode=7:0")


def array(count, preemptions):
    with slurm("SelectTypeParameters=CR_CPU,CR_LLN", "SlurmdTimeout=40", prefix="CPUS=8"):
        (ON_SERVER / "task.py").write_text(TASK)
        job = sbatch(f"--array 1-{count}", f"exec {TOOL} slurm --every 10m python3 task.py")
        tasks = [f"{job}_{task}" for task in range(1, count + 1)]

        def column(name):
            return ok(f"squeue -h -t all -j {job} -O {name}").split()

        def all_go_on():
            slowly(lambda: column("State") == ["RUNNING"] * count, "all tasks to run")
            for task in tasks:
                # Its output is empty until it is restored.
                slowly(lambda task=task: text(f"slurm-{task}.out").startswith("step"), f"the restore of {task}")
                goes_on(task)

        slowly(lambda: len({one.parent for one in ON_SERVER.glob("pmig-*/0*")}) == count, "their first checkpoints")
        while sum(map(int, column("RestartCnt"))) < preemptions:
            before = sum(map(int, column("RestartCnt")))
            fuller = max(("node1", "node2"), key=column("NodeList").count)
            other = urgent(f"-c 7 -w {fuller}")
            await_job(other, "JobState=RUNNING")
            ok(f"scancel {other}")
            assert sum(map(int, column("RestartCnt"))) > before
            all_go_on()

        assert "node2" in column("NodeList")
        run(1, "pkill -STOP -x slurmd")
        slowly(lambda: column("NodeList") == ["node1"] * count, "the requeue from the silent node")
        slowly(lambda: ask("run", 1, "pgrep -f '^python3 task'")[0] == 1, "the superseded copies to end")
        all_go_on()
        END.touch()
        slowly(lambda: column("State") == ["COMPLETED"] * count, "all tasks to end")
        results = text("results").splitlines()
        notes = ("Notes:", "  ", "slurmstepd-")
        for task in range(1, count + 1):
            steps = range(1, text(f"own-{task}").count("\n") + 1)
            assert text(f"own-{task}").split() == [str(step) for step in steps], task
            output = [line for line in text(f"slurm-{job}_{task}.out").splitlines() if not line.startswith(notes)]
            assert output == [f"step {step}" for step in steps], (task, output)
            assert {f"{task} {step}" for step in steps[3::4]} <= set(results), task
        print("RESULT restarts:", column("RestartCnt"), "lines:", len(results), "repeated:", len(results) - len(set(results)))
        assert not list(ON_SERVER.glob("pmig-*"))


main({one.__name__: one for one in (preempted, time_limit, warned, step_in_container, refusals, array)})
