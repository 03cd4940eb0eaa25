// SPDX-License-Identifier: GPL-2.0

//! What a migration costs, counted: instructions, system calls, bytes. That repeats to a few per cent, so it is noticed when it gets worse.

use anyhow::bail;
use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use qemu_tests::agents::TOOL;
use qemu_tests::boot::NEWEST_KERNEL;
use qemu_tests::case::skip;
use qemu_tests::counted::Counted;
use qemu_tests::Case;
use qemu_tests::Cluster;
use qemu_tests::Need;
use serde_json::Value;

/// For how long a program with 1 MiB may stand still, milliseconds: an eighth more than when this was written.
const DOWNTIMES: [(&str, f64); 5] = [
    ("--home=never --strategy stop-and-copy", 28.0),
    ("--home=never --strategy pre-copy", 18.0),
    ("--home=never --strategy hybrid", 18.0),
    ("--home=never --strategy post-copy", 20.5),
    ("--home=always --strategy stop-and-copy", 46.0),
];

/// Attempts to get there.
const RUNS: usize = 20;

/// System calls of pmig for that, with those that prepare the vessel before the freeze.
const CALLS: u64 = 1950;

/// How many more it may be for 15 MiB more.
const MORE_CALLS: u64 = 40;

/// Bytes on the wire for each byte of memory.
const WIRE: f64 = 1.02;

/// The threads that have worked most since the boot, nanoseconds: one of them may be why all took longer.
const BUSIEST: &str = "
for thread in /proc/[0-9]*/task/*; do
    read time rest <$thread/schedstat && read name <$thread/comm && echo $time $name
done 2>/dev/null | sort -rn | head -n 12";

pub(crate) fn cases() -> Vec<Case> {
    vec![Case::new(
        "cost_does_not_grow: a migration takes no more instructions, system calls and bytes than it did",
        cost,
    )
    .counting()
    .needs(Need::Optimized)
    // The limits were counted on it.
    .kernels(&[NEWEST_KERNEL])
    .timeout(360),
    Case::new(
        "pause_waits_for_no_more: flushes, programs and sleeps between the freeze and the thaw",
        delays,
    )
    .counting()
    .kernels(&[NEWEST_KERNEL])
    .timeout(360),
    Case::new(
        "pause_waits_for_no_more: round trips between the freeze and the thaw",
        round_trips,
    )
    .counting()
    .kernels(&[NEWEST_KERNEL])
    .timeout(360)]
}

/// A victim, its options, and how many flushes, programs and sleeps its pause has. Two flushes are of the journals, and one is of
/// the copy of its log.
const DELAYS: [(&str, &str, [usize; 3]); 4] = [
    ("size=16", "--home=never", [3, 0, 0]),
    ("size=16", "--home=always", [2, 0, 0]),
    ("size=16 foreground=1", "", [2, 0, 0]),
    ("size=1 each=1 processes=16", "--home=never", [3, 0, 0]),
];

fn delays(cluster: &Cluster) -> Result<()> {
    let counted = Counted::start(cluster)?;
    for (victim, options, expected) in DELAYS {
        let all = counted.delays(victim, options)?;
        let counts = [&all.flushes, &all.executions, &all.sleeps].map(Vec::len);
        ensure!(
            counts == expected,
            "{victim} {options}: {expected:?} are expected in {all:#?}"
        );
    }
    Ok(())
}

/// A victim, its options, and how many messages cross the network in turn during its pause. Three are the image, `ready` and the
/// commit. A job has two more for the copy of its log, and a visitor's others are requests to its home node.
const CROSSINGS: [(&str, &str, usize); 3] = [
    ("size=4", "--home=never", 5),
    ("size=4", "--home=always", 15),
    ("size=1 each=1 processes=16 closes_log=1", "--home=never", 3),
];

fn round_trips(cluster: &Cluster) -> Result<()> {
    let counted = Counted::start(cluster)?;
    let count = |&(victim, options, _): &(&str, &str, usize)| counted.crossings(victim, options);
    let counts = CROSSINGS.iter().map(count).collect::<Result<Vec<_>>>()?;
    ensure!(
        counts == CROSSINGS.map(|(.., expected)| expected),
        "{counts:?} crossings for {CROSSINGS:?}"
    );
    Ok(())
}

/// The longest pause of these victims by the default strategy, milliseconds. The first two read all of their 128 MiB in every turn.
const PAUSES: [(&str, &str, f64); 3] = [
    ("size=128 sweep=1", "--home=never", 22.0),
    ("size=128 sweep=1", "--home=always", 33.0),
    ("size=1 each=1 processes=16", "--home=never", 105.0),
];

/// Clean pages add nothing to the pause, and the report tells it within a fifth.
fn pause(counted: &Counted<'_>, (victim, options, most): (&str, &str, f64)) -> Result<()> {
    let mut seen = Vec::new();
    for _ in 0..RUNS / 4 {
        let cost = counted.migrate_with(victim, options)?;
        let (pause, told) = (
            cost.downtime * 1e3,
            cost.report["downtime_us"].as_f64().unwrap_or(0.0) / 1e3,
        );
        println!("          {victim} {options}: {pause:.1} ms, reported as {told:.1} ms");
        if pause <= most && (0.8..1.2).contains(&(told / pause)) {
            return Ok(());
        }
        seen.push(cost);
    }
    bail!("{victim} {options} may pause for {most} ms: {seen:?}")
}

/// The total time for each of these victims by the default strategy, milliseconds, with the same margin.
const TOTAL_TIMES: [(&str, f64); 3] = [
    ("size=1", 95.0),
    ("size=128 sweep=1", 975.0),
    ("size=1 each=1 processes=16", 690.0),
];

fn total_time(counted: &Counted<'_>, victim: &str, most: f64) -> Result<()> {
    let mut seen = Vec::new();
    for _ in 0..RUNS / 4 {
        let report = counted.migrate(victim, "auto")?.report;
        let time = report["total_us"].as_f64().context("no total time")? / 1e3;
        println!("          {victim}: {time:.1} ms in all");
        if time <= most {
            return Ok(());
        }
        seen.push(report["phases"].clone());
    }
    bail!("{victim} may take {most} ms in all: {seen:?}")
}

fn cost(cluster: &Cluster) -> Result<()> {
    if cluster.guest(0).has_debug_kernel()? {
        return skip("the limits are those of the stock kernel");
    }
    let counted = Counted::start(cluster)?;
    for (options, most) in DOWNTIMES {
        // What else goes on in the guest only adds to it: after one boot of eight it was nearly as much again.
        let mut time = f64::INFINITY;
        let mut phases = Value::Null;
        for _ in 0..RUNS {
            let cost = counted.migrate_with("size=1", options)?;
            time = time.min(cost.downtime * 1e3);
            phases = cost.report["phases"].clone();
            if time <= most {
                break;
            }
        }
        println!("          {options}: {time:.1} ms");
        if time > most {
            let threads = counted.guest().run_ok(BUSIEST)?;
            bail!("{options}: {time:.1} ms, allowed are {most}\n{phases}\n{threads}");
        }
    }
    for limit in PAUSES {
        pause(&counted, limit)?;
    }
    for (victim, most) in TOTAL_TIMES {
        total_time(&counted, victim, most)?;
    }
    // It is called off while its pages are on their way.
    let hasty = format!("{TOOL} --socket /run/source/socket migrate --home=never --strategy stop-and-copy --max-downtime 20ms $PID localhost:7789");
    let time = counted.gap(
        "size=16",
        &format!("{hasty} 2>&1 | grep downtime-exceeded || exit 1"),
    )?;
    ensure!(
        time < 0.22,
        "it stood still for {time:.3} s, although that was given up"
    );
    let calls = |victim| counted.calls(victim, "stop-and-copy");
    // Polling and futex wake-ups add up to 30 calls to a run, so the lowest counts decide.
    let is_within = |few: u64, many: u64| few <= CALLS && many <= few + MORE_CALLS;
    let (mut few, mut many) = (u64::MAX, u64::MAX);
    for _ in 0..RUNS {
        few = few.min(calls("size=1")?);
        many = many.min(calls("size=16")?);
        if is_within(few, many) {
            break;
        }
    }
    ensure!(
        is_within(few, many),
        "{few} system calls for 1 MiB, {many} for 16"
    );
    let wire = counted.migrate("size=16", "stop-and-copy")?.wire_bytes / f64::from(16 << 20);
    ensure!(
        wire <= WIRE,
        "{wire:.3} bytes on the wire for each of memory"
    );
    Ok(())
}
