// SPDX-License-Identifier: GPL-2.0

//! System calls that wait while their programs move.

use std::time::Duration;

use anyhow::ensure;
use anyhow::Result;
use qemu_tests::extent::some_of;
use qemu_tests::rig::scaled;
use qemu_tests::Case;
use qemu_tests::Cluster;

use crate::cases::specification::prepared;
use crate::cases::specification::run_script;
use crate::cases::workload::agents;
use crate::cases::workload::migrate;
use crate::cases::workload::Workload;

/// What waits in a call that ends by itself or by a second thread.
const CALLS: &[&str] = &[
    "nanosleep",
    "clock_nanosleep-relative-monotonic",
    "clock_nanosleep-absolute-monotonic",
    "clock_nanosleep-relative-realtime",
    "clock_nanosleep-absolute-realtime",
    "clock_nanosleep-relative-boottime",
    "clock_nanosleep-absolute-boottime",
    "pipe-read",
    "pipe-write",
    "futex",
    "futex-timeout",
    "futex-absolute",
    "poll",
    "poll-timeout",
    "ppoll",
    "select",
    "pselect",
    "pause",
    "sigsuspend",
    "sigtimedwait",
    "sigwaitinfo",
    "epoll_wait",
    "eventfd-read",
    "timerfd-read",
    "timerfd-realtime-read",
    "signalfd-read",
    "io_uring",
];

/// What the kernel does not restart with the time that is left.
const STARTED_ANEW: &[&str] = &[
    "sigtimedwait",
    "epoll_wait-timeout",
    "epoll_pwait-timeout",
    "epoll_pwait2-timeout",
    "io_getevents-timeout",
    "io_pgetevents-timeout",
];

/// Likewise, because the program's own filters forbid it, or because it waits for results of io_uring.
const SANDBOXED: &[&str] = &[
    "nanosleep sandbox=1",
    "clock_nanosleep-relative-boottime sandbox=1",
    "futex-timeout sandbox=1",
    "poll-timeout sandbox=1",
    "io_uring-timeout",
    "io_uring-timeout-alone",
];

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new(
            "blocked_calls_resume: every call waits for its remaining time, without EINTR",
            |cluster| blocked_calls(cluster, &some_of(CALLS), 3000),
        )
        .timeout(240).shares_agents(),
        Case::new(
            "absolute_ring_timeouts: keep their time, or are refused where io_uring ignores time namespaces",
            absolute_ring_timeouts,
        )
        .kernels(&["newest", "6.12-cloud"]),
        Case::new(
            "restarted_calls_keep_their_deadline: what the kernel would start anew takes only the time that is left",
            |cluster| time_left(cluster, STARTED_ANEW),
        )
        .timeout(180).thorough(),
        Case::new(
            "restarted_calls_keep_their_deadline: the same in a sandbox that forbids to go on with interrupted calls, and of io_uring",
            |cluster| time_left(cluster, SANDBOXED),
        )
        .timeout(180).thorough(),
        Case::new(
            "next_wait_gets_its_full_time: what was left of one wait is not taken for the time of the next",
            next_call,
        ).thorough(),
        Case::new(
            "short_waits_never_end_early: no wait ends early, also if it begins just before the freeze",
            never_early,
        )
        .timeout(300).thorough(),
        Case::new(
            "long_wait_spans_three_moves: a sleep goes on over three moves",
            long_call,
        )
        .timeout(120).thorough(),
    ]
}

/// All calls at once, each in a process of its own; what fails is named. That a wait has only the time that is left is what
/// [`time_left`] is about: here it may be late by all that a busy machine takes for a move.
fn blocked_calls(cluster: &Cluster, calls: &[&str], wait: u32) -> Result<()> {
    let agents = agents(cluster)?;
    let mut failures = Vec::new();
    let mut moved = Vec::new();
    for call in calls {
        let command = format!("blocked_call call={call} wait={wait} slack=30000 skew=3000");
        let workload = Workload::start(cluster.guest(0), &command)?;
        // In the middle of the first wait.
        std::thread::sleep(Duration::from_millis(300));
        match migrate(cluster, &agents, &workload, 0, 1) {
            Ok(_) => moved.push((call, workload)),
            Err(error) => failures.push(format!("{call}: {error:#}")),
        }
    }
    for (call, workload) in moved {
        if let Err(error) = workload.finish(cluster.guest(1)) {
            failures.push(format!("{call}: {error:#}"));
        }
    }
    ensure!(
        failures.is_empty(),
        "{} calls failed:\n{}",
        failures.len(),
        failures.join("\n")
    );
    Ok(())
}

fn absolute_ring_timeouts(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let command = "blocked_call call=io_uring-absolute wait=20000 slack=30000 skew=3000";
    let workload = Workload::start(cluster.guest(1), command)?;
    migrate(cluster, &agents, &workload, 1, 0)?;
    let Err(error) = migrate(cluster, &agents, &workload, 0, 1) else {
        anyhow::bail!("it has moved to Linux 6.12");
    };
    ensure!(
        format!("{error:#}").contains("absolute io_uring timeouts"),
        error
    );
    workload.finish(cluster.guest(0))?;
    Ok(())
}

/// Moved when most of the wait is over: with all of its time again it would end far too late.
fn time_left(cluster: &Cluster, calls: &[&str]) -> Result<()> {
    let agents = agents(cluster)?;
    // Long enough for all to be moved in the second half, also where that takes long.
    let wait = scaled(Duration::from_secs(48)).min(Duration::from_secs(60));
    let (half, slack) = (wait / 2, wait * 2 / 5);
    let mut moved = Vec::new();
    for call in calls {
        let command = format!(
            "blocked_call call={call} wait={} slack={} rounds=1",
            wait.as_millis(),
            slack.as_millis()
        );
        moved.push(Workload::start(cluster.guest(0), &command)?);
    }
    std::thread::sleep(half);
    // The first has to read its code from the disk.
    cluster
        .guest(1)
        .run_ok("echo 1 >/proc/sys/vm/drop_caches")?;
    for workload in &moved {
        migrate(cluster, &agents, workload, 0, 1)?;
    }
    for workload in moved {
        workload.finish(cluster.guest(1))?;
    }
    Ok(())
}

/// Moved back when the program makes the same call at the same place again: that takes all of its time.
fn next_call(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let wait = scaled(Duration::from_secs(3));
    let mut moved = Vec::new();
    for call in [
        "epoll_wait-timeout",
        "io_uring-timeout",
        "poll-timeout sandbox=1",
    ] {
        let command = format!(
            "blocked_call call={call} wait={} slack={}",
            wait.as_millis(),
            scaled(Duration::from_secs(10)).as_millis()
        );
        let workload = Workload::start(cluster.guest(0), &command)?;
        migrate(cluster, &agents, &workload, 0, 1)?;
        moved.push(workload);
    }
    std::thread::sleep(2 * wait);
    for workload in moved {
        migrate(cluster, &agents, &workload, 1, 0)?;
        workload.finish(cluster.guest(0))?;
    }
    Ok(())
}

/// Frozen very often, each time only for a moment: after a long pause all waits would be over.
fn never_early(cluster: &Cluster) -> Result<()> {
    let node1 = prepared(cluster)?;
    let workload = Workload::start(node1, "short_waits")?;
    let pid = workload.pid;
    let frozen = run_script(
        node1,
        &format!(
            "family = YnlFamily(specification, schema='')
for number in range(80):
    made = family.do('session-new', {{'role': 'source', 'migration': f'{{number:032x}}'}})
    family.do('freeze', dict(made, **{{'pids': [{pid}], 'deadline-ms': 5000}}))
    family.do('thaw', made)"
        ),
    );
    // If it has failed, it says why.
    workload.finish(node1)?;
    frozen
}

fn long_call(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    // Long enough for three moves, also where they take long. If it began anew with any, it would end by a pause too late.
    let wait = scaled(Duration::from_secs(45)).min(Duration::from_secs(90));
    let pause = Duration::from_secs(6);
    let command = format!(
        "blocked_call call=nanosleep wait={} slack={} rounds=1",
        wait.as_millis(),
        pause.as_millis()
    );
    let workload = Workload::start(cluster.guest(0), &command)?;
    for (from, to) in [(0, 1), (1, 0), (0, 1)] {
        std::thread::sleep(pause);
        migrate(cluster, &agents, &workload, from, to)?;
    }
    workload.finish(cluster.guest(1))?;
    Ok(())
}
