// SPDX-License-Identifier: GPL-2.0

//! The results as people read them.

use std::fmt::Write;
use std::path::Path;

use anyhow::Context;
use anyhow::Result;

use crate::comparison::Comparison;
use crate::goals::Verdict;
use crate::plot;
use crate::statistics::Ratio;
use crate::Results;
use crate::Row;

/// Between these lines of the page are the results.
const BEGIN: &str = "<!-- scripts/bench writes what follows -->";
const END: &str = "<!-- scripts/bench wrote what precedes -->";

fn interval(ratio: &Ratio) -> String {
    let digits = if ratio.median < 0.2 { 3 } else { 2 };
    format!(
        "{:.digits$} ({:.digits$} to {:.digits$})",
        ratio.median, ratio.low, ratio.high
    )
}

/// A row of the table.
pub(crate) fn line(row: &Row) -> String {
    format!(
        "| {} | `{}` | {:.0} ms | {:.0} ms | {} |",
        row.subject,
        row.strategy,
        row.downtime * 1e3,
        row.criu_downtime * 1e3,
        interval(&row.ratio)
    )
}

/// What a victim is called: by what it has more of than one.
fn named(victim: &str) -> String {
    let last = victim.rsplit(' ').next().unwrap_or(victim);
    match last.split_once('=') {
        Some(("size", count)) => format!("{count} MiB"),
        Some((what, count)) => format!("{count} {what}"),
        None => victim.to_owned(),
    }
}

/// What was counted in one guest.
pub(crate) fn counted(results: &Results) -> String {
    let counts = &results.counts;
    let mut text = String::from(
        "\n## Downtime\n\nIn one guest; medians of 5. No goal counts as met if the two-guest measurement below\n\
         disagrees on which tool is faster.\n\n\
         | metric | pmig | CRIU | ratio or value | goals: minimum, target, stretch | goal met |\n|---|---|---|---|---|---|\n",
    );
    let time = |time: Option<f64>| time.map_or("".to_owned(), |time| format!("{time:.2} ms"));
    for goal in &results.goals {
        let limits = goal.limits.iter().filter(|limit| !limit.is_nan());
        let limits: Vec<String> = limits.map(|limit| format!("{limit:.3}")).collect();
        let limits = limits.join(", ");
        let verdict = match goal.verdict {
            Verdict::Missed => "none",
            Verdict::Bar => "minimum",
            Verdict::Target => "target",
            Verdict::Moonshot => "stretch",
            Verdict::Disputed => "the two rigs disagree",
        };
        let _ = writeln!(
            text,
            "| {} | {} | {} | {:.3} | {limits} | {verdict} |",
            goal.what,
            time(goal.own),
            time(goal.rival),
            goal.ratio,
        );
    }
    text.push_str(
        "\nPrograms that read or write memory during the migration run under `SCHED_FIFO`, as if they had their own CPU. Writers are busy\n\
         for two fifths of the time, on a link of 200 Mbit/s. These rows are medians of 3.\n",
    );
    text.push_str(
        "\nDowntime, ms:\n\n| workload | by | median | min | max |\n|---|---|---|---|---|\n",
    );
    for gap in &counts.gaps {
        let [time, least, most] = [gap.time, gap.least, gap.most].map(|time| time * 1e3);
        let _ = writeln!(
            text,
            "| {} | {} | {time:.1} | {least:.1} | {most:.1} |",
            named(&gap.victim),
            gap.mover
        );
    }
    text
}

/// All of it.
pub(crate) fn text(results: &Results) -> String {
    let mut text = pause(results)
        + &checkpoints(results)
        + &crate::balancing::text(&results.balancing)
        + &counted(results);
    for (name, what) in plot::NAMES {
        let _ = write!(text, "\n![{what}](performance/{name}.svg)\n");
    }
    // Writing to a string cannot fail.
    let _ = write!(
        text,
        "\nTwo guests with {} in QEMU (`{}`), {} pairs of measurements, medians, CRIU {}.\n\n\
         | workload | strategy | downtime | CRIU's | ratio (95 % interval of the median) |\n|---|---|---|---|---|\n",
        results.kernel, results.accelerator, results.pairs, results.criu
    );
    for row in &results.rows {
        text.push_str(&line(row));
        text.push('\n');
    }
    text.push_str("\npmig's downtime by phase, ms:\n\n");
    let names = results.rows.first().map(|row| &row.phases);
    let names = names.into_iter().flatten().map(|(name, _)| name.as_str());
    let names: Vec<&str> = names.collect();
    let _ = writeln!(
        text,
        "| workload | strategy | {} |\n|---|---|{}",
        names.join(" | "),
        "---|".repeat(names.len())
    );
    for row in &results.rows {
        let times = row
            .phases
            .iter()
            .map(|(_, time)| format!("{:.0}", time * 1e3));
        let times: Vec<String> = times.collect();
        let _ = writeln!(
            text,
            "| {} | `{}` | {} |",
            row.subject,
            row.strategy,
            times.join(" | ")
        );
    }
    if let Some(stream) = &results.stream {
        let _ = write!(
            text,
            "\nPages leave the source at {} times the throughput of raw TCP between the same guests.\n",
            interval(stream)
        );
    }
    if let Some(stream) = &results.encrypted {
        let _ = writeln!(
            text,
            "With TLS it is {}, in a fifth as many pairs, with emulated ChaCha20.",
            interval(stream)
        );
    }
    text.push_str(&stalls(results));
    text.push_str(&relays(results));
    text.push_str(&files(results));
    text
}

/// What ties cost.
fn relays(results: &Results) -> String {
    if results.relays.is_empty() {
        return String::new();
    }
    let text = format!(
        "\n## Ties\n\nThe cost of [ties](home-node.md) between two guests, with TLS; medians of {} pairs. Downtime is that which `pmigctl`\n\
         reports for `sleep`. A round trip is one byte from Python to `cat` and back.\n\n",
        results.relay_pairs
    );
    text + &table(results.relays.iter())
}

fn files(results: &Results) -> String {
    if results.files.is_empty() {
        return String::new();
    }
    let text = format!(
        "\n## Files of a visitor\n\nA Python program in its [view](files.md), compared with the same on NFS 4.2, exported `async`. Two guests with one CPU\n\
         each, without TLS; medians of {} pairs, each with new mounts.\n\n",
        results.file_pairs
    );
    text + &table(results.files.iter())
}

fn pause(results: &Results) -> String {
    format!(
        "## Pause and total time\n\nIn one guest; medians of 5 pairs.\n\n{}\nBetween two guests; medians of {} pairs.\n\n{}",
        table(results.counts.pause.iter()),
        results.pause_runs,
        table(results.pause.iter().chain(&results.services))
    )
}

fn checkpoints(results: &Results) -> String {
    format!(
        "\n## Checkpoints\n\n256 MiB that do not compress, to tmpfs in one guest, timed by the program itself; medians of {} pairs.\n\n{}",
        results.checkpoint_runs,
        table(results.checkpoints.iter())
    )
}

fn table<'a>(rows: impl Iterator<Item = &'a Comparison> + Clone) -> String {
    let has_limits = rows.clone().any(|row| row.limit.is_some());
    let (title, rule) = if has_limits {
        (" limit |", "---|")
    } else {
        ("", "")
    };
    let mut text = format!("| metric | value | compared with | ratio (95 % interval of the median) |{title}\n|---|---|---|---|{rule}\n");
    for row in rows {
        let (metric, unit, ratio) = (&row.metric, &row.unit, interval(&row.ratio));
        let limit = match row.limit {
            Some(limit) if row.ratio.median <= limit => format!(" {limit}, met |"),
            Some(limit) => format!(" {limit}, missed |"),
            None => " |".repeat(has_limits.into()),
        };
        let _ = writeln!(
            text,
            "| {metric} | {:.1} {unit} | {:.1} {unit} | {ratio} |{limit}",
            row.value, row.baseline
        );
    }
    text
}

/// How long clients have waited.
fn stalls(results: &Results) -> String {
    if results.stalls.is_empty() {
        return String::new();
    }
    let mut text = format!(
        "\n## Clients\n\nThe longest response time that a client on a third guest sees while its server migrates, seconds; median of {}. Four clients of\n\
         redis read all of its memory and write to it, each 5 ms after an answer; four of pgbench use PostgreSQL. The IP address moves too,\n\
         which is done by hand for CRIU.\n\n\
         | server | moved by | median | min | max |\n|---|---|---|---|---|\n",
        results.clients_runs
    );
    for gap in &results.stalls {
        let _ = writeln!(
            text,
            "| {} | {} | {:.2} | {:.2} | {:.2} |",
            gap.victim, gap.mover, gap.time, gap.least, gap.most
        );
    }
    text.push_str("\n![longest wait of a client](performance/clients.svg)\n");
    text
}

/// Puts the results into the page.
pub(crate) fn update(path: &Path, results: &Results) -> Result<()> {
    let page = std::fs::read_to_string(path).with_context(|| path.display().to_string())?;
    let (before, rest) = page
        .split_once(BEGIN)
        .context("the page has no place for results")?;
    let (_, after) = rest
        .split_once(END)
        .context("the place for results does not end")?;
    let text = text(results);
    std::fs::write(path, format!("{before}{BEGIN}\n\n{text}\n{END}{after}"))?;
    Ok(())
}
