// SPDX-License-Identifier: GPL-2.0

//! What a migration does to a program that works meanwhile, and what that does to the migration.

use std::ops::Range;

use anyhow::Context;
use anyhow::Result;
use qemu_tests::counted::phase;
use qemu_tests::counted::Cost;
use qemu_tests::counted::Counted;
use qemu_tests::rig::Rig;
use qemu_tests::Cluster;
use serde::Deserialize;
use serde::Serialize;

use crate::counted::AHEAD;
use crate::counted::LATE;
use crate::statistics::median;
use crate::statistics::share;

/// Measurements of each kind.
const RUNS: usize = 3;

/// What the link carries while memory is sent ahead, bytes a second; and Mbit/s.
const LINK: f64 = 25e6;
const LINK_MEGABITS: u32 = 200;

const PAGE: f64 = 4096.0;
const MIB: f64 = 1048576.0;

/// A program that writes to its memory while that is sent ahead.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Writer {
    /// MiB that it has and writes to, all of it.
    pub(crate) size: f64,
    /// How much it writes, as a share of what the link carries.
    pub(crate) rate: f64,
    /// Bytes between the hosts for each byte of its memory.
    pub(crate) sent: f64,
    /// How much longer it takes for the same work meanwhile, as a share.
    pub(crate) slower: f64,
    /// The longest time between two of its turns before it is frozen, seconds.
    pub(crate) pause: f64,
    /// For how long it stands still, seconds.
    pub(crate) downtime: f64,
    /// Whether it got some of its memory when it ran on the destination.
    pub(crate) is_late: bool,
}

/// A program that reads its memory at random while that comes.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Reader {
    /// How long it waits for a page that is not there, seconds: the median, and what one of a hundred takes.
    pub(crate) wait: [f64; 2],
    /// The same for 4 KiB by TCP.
    pub(crate) fetch: [f64; 2],
    /// How many of the pages that it read were not there.
    pub(crate) missing: f64,
    /// How fast all of its memory comes, beside that of a program that reads nothing.
    pub(crate) push: f64,
}

/// All of that.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct Work {
    pub(crate) writers: Vec<Writer>,
    pub(crate) reader: Option<Reader>,
}

/// Measures it in one guest that is both hosts.
pub(crate) fn measure(rig: &Rig) -> Result<Work> {
    let cluster = Cluster::builder().counting().memory_mib(2048);
    let cluster = cluster.logs(rig.fresh_logs("busy")?).boot()?;
    let counted = Counted::start(&cluster)?;
    let counted = &counted;
    let mut work = Work {
        reader: Some(read(counted)?),
        ..Work::default()
    };
    // At a quarter of what the link carries, at half of it, and at more than it carries.
    for (size, pages, strategy) in [(64, 2, AHEAD), (64, 5, AHEAD), (128, 20, "hybrid")] {
        work.writers.push(write(counted, size, pages, strategy)?);
    }
    Ok(work)
}

/// When a turn began, how long its work took, and how long it waited, nanoseconds.
type Turn = [f64; 3];

fn turns(counted: &Counted<'_>, path: &str) -> Result<Vec<Turn>> {
    let text = counted.guest().get_text(path)?;
    let turn = |line: &str| -> Option<Turn> {
        let mut words = line.split(' ').map(|word| word.parse().ok());
        Some([words.next()??, words.next()??, words.next()??])
    };
    text.lines()
        .map(|line| turn(line).with_context(|| line.to_owned()))
        .collect()
}

/// From the last turn on the source to the first on the destination, of a victim that has stood still for about `downtime` seconds. Later
/// it may have waited longer for its memory.
fn gap(turns: &[Turn], downtime: f64) -> Result<Range<f64>> {
    let mut gaps = turns.windows(2).map(|pair| pair[0][0]..pair[1][0]);
    let found = gaps.find(|gap| gap.end - gap.start > downtime * 1e9 * 0.7);
    found.context("the victim has not stood still")
}

fn standstill(cost: &Cost) -> Result<f64> {
    let time = cost.report["downtime_us"].as_f64();
    Ok(time.context("no downtime")? / 1e6)
}

fn within(turns: &[Turn], time: Range<f64>) -> Vec<Turn> {
    let all = turns.iter().copied();
    all.filter(|turn| time.contains(&turn[0])).collect()
}

/// Moves a program that writes to so many pages in each turn, and computes for a while.
fn write(counted: &Counted<'_>, size: u32, pages: u32, strategy: &str) -> Result<Writer> {
    let limit = |rule: &str| counted.guest().run_ok(&format!("tc qdisc {rule}"));
    let mut all = Vec::new();
    for _ in 0..RUNS {
        limit(&format!(
            "add dev lo root netem limit 10000 rate {LINK_MEGABITS}mbit"
        ))?;
        let cost = counted.migrate(&format!("size={size} write={pages} steps=15000"), strategy);
        limit("del dev lo root")?;
        all.push(writer(counted, f64::from(size), f64::from(pages), &cost?)?);
    }
    let of = |value: fn(&Writer) -> f64| median(&all.iter().map(value).collect::<Vec<_>>());
    Ok(Writer {
        size: f64::from(size),
        rate: of(|one| one.rate),
        sent: of(|one| one.sent),
        slower: of(|one| one.slower),
        pause: of(|one| one.pause),
        downtime: of(|one| one.downtime),
        is_late: all.iter().all(|one| one.is_late),
    })
}

fn writer(counted: &Counted<'_>, size: f64, pages: f64, cost: &Cost) -> Result<Writer> {
    let time = |name| Ok::<_, anyhow::Error>(phase(&cost.report, name)? * 1e9);
    let turns = turns(counted, "/run/victim/log.turns")?;
    let Range {
        start: frozen,
        end: thawed,
    } = gap(&turns, standstill(cost)?)?;
    let begin = frozen - time("precopy")?;
    let during = within(&turns, begin..frozen);
    let before = within(&turns, 0.0..begin - time("prepare")?);
    let work = |turns: &[Turn]| median(&turns.iter().map(|turn| turn[1]).collect::<Vec<_>>());
    let mean = |turns: &[Turn]| turns.iter().map(|turn| turn[1]).sum::<f64>() / turns.len() as f64;
    let pauses = during.windows(2).map(|pair| pair[1][0] - pair[0][0]);
    Ok(Writer {
        size,
        rate: during.len() as f64 * pages * PAGE / ((frozen - begin) / 1e9) / LINK,
        sent: cost.wire_bytes / (size * MIB),
        slower: mean(&during) / work(&before) - 1.0,
        pause: pauses.fold(0.0, f64::max) / 1e9,
        downtime: (thawed - frozen) / 1e9,
        is_late: cost.report["strategy"] == "hybrid" && phase(&cost.report, "postcopy")? > 0.1,
    })
}

/// Moves a program that reads a page in each turn, before its memory, and fetches 4 KiB by TCP in between.
fn read(counted: &Counted<'_>) -> Result<Reader> {
    let (mut waits, mut fetches, mut reads) = (Vec::new(), Vec::new(), 0);
    for _ in 0..RUNS {
        counted.guest().run_ok("rm -rf /run/fetch; mkdir /run/fetch; /pmig/workloads/bench_fetch /run/fetch/log beat=0")?;
        let cost = counted.migrate("size=64 read=1", LATE)?;
        counted.guest().run_ok(
            "touch /run/fetch/log.finish; until grep '^OK' /run/fetch/log; do sleep 0.1; done",
        )?;
        let victim = turns(counted, "/run/victim/log.turns")?;
        let begin = gap(&victim, standstill(&cost)?)?.end;
        let late = begin..begin + phase(&cost.report, "postcopy")? * 1e9;
        let all = within(&victim, late.clone());
        reads += all.len();
        waits.extend(
            all.iter()
                .map(|turn| turn[2] / 1e9)
                .filter(|wait| *wait > 0.0),
        );
        let others = within(&turns(counted, "/run/fetch/log.turns")?, late);
        fetches.extend(others.iter().map(|turn| turn[2] / 1e9));
    }
    let time = |victim| phase(&counted.migrate(victim, LATE)?.report, "postcopy");
    Ok(Reader {
        push: time("size=64")? / time("size=64 read=1")?,
        wait: [0.5, 0.99].map(|part| share(&waits, part)),
        fetch: [0.5, 0.99].map(|part| share(&fetches, part)),
        missing: waits.len() as f64 / reads as f64,
    })
}
