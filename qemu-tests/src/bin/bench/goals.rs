// SPDX-License-Identifier: GPL-2.0

//! What was counted beside what is wanted.

use serde::Serialize;

use crate::busy::Reader;
use crate::busy::Work;
use crate::busy::Writer;
use crate::counted::Counts;
use crate::counted::AHEAD;
use crate::counted::CRIU;
use crate::counted::CRIU_TWICE;
use crate::counted::EAGER;
use crate::counted::LATE;
use crate::Row;

/// How far a goal is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) enum Verdict {
    Missed,
    /// As good as it has to be.
    Bar,
    /// As good as it should be.
    Target,
    /// Better than anybody has asked for.
    Moonshot,
    /// The two rigs do not agree on who is faster, so nothing is claimed.
    Disputed,
}

/// One goal: a ratio, which is to be small unless its limits grow.
#[derive(Debug, Serialize)]
pub(crate) struct Goal {
    pub(crate) what: String,
    /// Milliseconds, if it is a time.
    pub(crate) own: Option<f64>,
    pub(crate) rival: Option<f64>,
    pub(crate) ratio: f64,
    /// Not all have a last one: that is no number then.
    pub(crate) limits: [f64; 3],
    pub(crate) verdict: Verdict,
}

fn verdict(ratio: f64, limits: [f64; 3]) -> Verdict {
    let grows = limits[0] < limits[2];
    let reached = |limit: f64| match grows {
        true => ratio >= limit,
        false => ratio <= limit,
    };
    match limits.map(reached) {
        [_, _, true] => Verdict::Moonshot,
        [_, true, _] => Verdict::Target,
        [true, ..] => Verdict::Bar,
        _ => Verdict::Missed,
    }
}

/// All goals that are counted. `rows` are those of the two guests, which must agree on who is faster.
pub(crate) fn all(counts: &Counts, work: &Work, rows: &[Row]) -> Vec<Goal> {
    let agrees = |subject: &str, strategy: &str, ratio: f64| {
        let mut rows = rows.iter();
        let row = rows.find(|row| row.subject == subject && row.strategy == strategy);
        row.is_none_or(|row| (row.ratio.median < 1.0) == (ratio < 1.0))
    };
    let beside = |what: &str, (own, rival): (f64, f64), limits, (subject, strategy)| {
        let ratio = own / rival;
        let verdict = match agrees(subject, strategy, ratio) {
            true => verdict(ratio, limits),
            false => Verdict::Disputed,
        };
        Goal {
            what: what.to_owned(),
            own: Some(own * 1e3),
            rival: Some(rival * 1e3),
            ratio,
            limits,
            verdict,
        }
    };
    let alone = |what: &str, ratio, limits| Goal {
        what: what.to_owned(),
        own: None,
        rival: None,
        ratio,
        limits,
        verdict: verdict(ratio, limits),
    };
    let gap = |victim, mover| counts.gap(victim, mover);
    let both = |victim| (gap(victim, EAGER), gap(victim, CRIU));
    let slope = |last, first, more: f64| {
        let of = |mover| (gap(last, mover) - gap(first, mover)) / more;
        (of(EAGER), of(CRIU))
    };
    let one = "size=1";
    let mut goals = vec![
        beside(
            "downtime of 1 MiB, stop-and-copy",
            both(one),
            [1.0 / 3.0, 1.0 / 6.0, 1.0 / 8.0],
            ("1 MiB", EAGER),
        ),
        beside(
            "downtime of 1 MiB, post-copy",
            (gap(one, LATE), gap(one, CRIU)),
            [1.0 / 5.0, 1.0 / 15.0, 1.0 / 40.0],
            ("1 MiB", LATE),
        ),
        beside(
            "downtime of 64 MiB, stop-and-copy",
            both("size=64"),
            [1.0 / 2.0, 1.0 / 2.6, 1.0 / 3.0],
            ("64 MiB", EAGER),
        ),
        beside(
            "downtime of 64 MiB, pre-copy",
            (gap("size=64", AHEAD), gap("size=64", CRIU_TWICE)),
            [1.0 / 5.0, 1.0 / 15.0, 1.0 / 40.0],
            ("64 MiB", AHEAD),
        ),
        alone(
            "instructions in that downtime per pre-copied page",
            (gap("size=64", AHEAD) - gap(one, AHEAD)).max(0.0) / 4e-9 / (63.0 * 256.0),
            [60.0, 60.0, 0.0],
        ),
        alone(
            "downtime of 1 GiB ÷ that of 16 MiB, post-copy",
            gap("size=1024", LATE) / gap("size=16", LATE),
            [1.5, 1.1, 1.02],
        ),
        alone(
            "page throughput ÷ that of a TCP stream",
            counts.tcp / counts.stream,
            [0.7, 0.92, 1.05],
        ),
        alone(
            "bytes sent per byte of 64 MiB",
            counts.wire,
            [1.02, 1.005, 0.5],
        ),
        alone(
            "records sent per process, without pages, KiB",
            counts.records / 1024.0,
            [8.0, 3.0, f64::NAN],
        ),
        beside(
            "downtime per additional process of 1 MiB",
            slope("size=1 processes=64", one, 63.0),
            [1.0 / 4.0, 1.0 / 10.0, 1.0 / 20.0],
            ("32 processes", EAGER),
        ),
        beside(
            "downtime per additional thread",
            slope("size=1 threads=64", one, 63.0),
            [1.0 / 4.0, 1.0 / 12.0, 1.0 / 24.0],
            ("64 threads", EAGER),
        ),
        beside(
            "time to freeze 64 threads",
            (counts.freeze, counts.criu_freeze),
            [1.0 / 4.0, 1.0 / 10.0, 1.0 / 20.0],
            ("64 threads", EAGER),
        ),
    ];
    for writer in &work.writers {
        let Writer { size, rate, .. } = writer;
        goals.push(match *rate < 1.0 {
            true => alone(
                &format!("bytes sent relative to {size} MiB ÷ (1 − r), at a dirty rate of r = {rate:.2} times the link rate"),
                writer.sent * (1.0 - rate),
                [1.3, 1.1, 1.0],
            ),
            false => Goal {
                // Whoever does not go over to post-copy has not solved it, whatever it sends.
                verdict: match writer.is_late {
                    true => verdict(writer.sent, [2.1, 1.6, 1.0]),
                    false => Verdict::Missed,
                },
                ..alone(
                    &format!("bytes sent relative to {size} MiB at r = {rate:.2}, by `hybrid`"),
                    writer.sent,
                    [2.1, 1.6, 1.0],
                )
            },
        });
    }
    // The one that writes most of those that are not slowed down on purpose.
    let hindered = work.writers.iter().rfind(|writer| writer.rate < 1.0);
    if let Some(writer) = hindered {
        goals.extend([
            alone(
                "slowdown during pre-copy, at a dirty rate of half the link rate",
                writer.slower,
                [0.15, 0.08, 0.03],
            ),
            alone(
                "longest pause of that program before the freeze, ms",
                writer.pause * 1e3,
                [20.0, 4.0, f64::NAN],
            ),
        ]);
    }
    if let Some(Reader {
        wait,
        fetch,
        missing,
        push,
    }) = &work.reader
    {
        let late = |what, place: usize, limits| Goal {
            own: Some(wait[place] * 1e3),
            ..alone(what, wait[place] / fetch[place], limits)
        };
        goals.extend([
            late(
                "post-copy fault latency ÷ a TCP fetch of 4 KiB: median",
                0,
                [1.5, 1.15, 1.05],
            ),
            late("the same: 99th percentile", 1, [4.0, 2.0, f64::NAN]),
            alone(
                "share of random page reads that fault during post-copy",
                *missing,
                [0.3, 0.1, f64::NAN],
            ),
            alone(
                "post-copy throughput of that program ÷ that of an idle one",
                *push,
                [0.7, 0.7, 1.0],
            ),
        ]);
    }
    goals
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_may_fall_or_grow() {
        let of = |ratio| verdict(ratio, [0.5, 0.25, 0.1]);
        assert_eq!(of(0.6), Verdict::Missed);
        assert_eq!(of(0.5), Verdict::Bar);
        assert_eq!(of(0.2), Verdict::Target);
        assert_eq!(of(0.1), Verdict::Moonshot);
        let of = |ratio| verdict(ratio, [0.7, 0.9, 1.05]);
        assert_eq!(of(0.6), Verdict::Missed);
        assert_eq!(of(0.95), Verdict::Target);
        assert_eq!(of(1.1), Verdict::Moonshot);
        assert_eq!(of(f64::NAN), Verdict::Missed);
    }
}
