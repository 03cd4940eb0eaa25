// SPDX-License-Identifier: GPL-2.0

//! The results as people read them.

use std::fmt::Write;
use std::path::Path;

use anyhow::bail;
use anyhow::Context;
use anyhow::Result;

use crate::comparison::Comparison;
use crate::goals::Verdict;
use crate::statistics::Ratio;
use crate::Results;
use crate::Row;

/// Between these lines of the page are the results.
const BEGIN: &str = "<!-- scripts/bench writes what follows -->";
const END: &str = "<!-- scripts/bench wrote what precedes -->";

/// A figure of the page: how the row of [`table`] begins, its title on the page, and what it is compared with.
type Headline = (&'static str, &'static str, &'static str);

#[rustfmt::skip]
const OF_THE_MAIN_RUN: &[Headline] = &[
    ("migration | pause of a job that sweeps 128 MiB ÷ CRIU's", "Pause of a job that keeps reading its 128 MiB", "CRIU"),
    ("migration | total time of a job that sweeps 128 MiB ÷ raw TCP", "Total time of that job", "plain TCP"),
    ("migration | pause of 32 processes with 256 MiB ÷ CRIU's", "Pause of 32 processes of 8 MiB each", "CRIU"),
    ("migration | total time of 32 processes with 256 MiB ÷ raw TCP", "Total time of those processes", "plain TCP"),
    ("migration | pause of 32 processes with 256 MiB on two CPUs and slow disks", "Their pause with two CPUs and slow disks", "CRIU"),
    ("migration | pause of a visitor", "Pause of the first job as a visitor", "detached"),
    ("migration | pause for 1000 files ÷ that for 100", "Pause with 1,000 open files", "100 files"),
    ("clients | redis, 512 MiB ÷ CRIU", "Longest wait of a client of redis with 512 MiB", "CRIU"),
    ("clients | PostgreSQL ÷ CRIU", "The same for PostgreSQL", "CRIU"),
    ("restart | longest wait of a client of php-fpm", "The same for php-fpm", "`systemctl restart`"),
    ("restart | longest wait of a client of MariaDB", "The same for MariaDB", "`systemctl restart`"),
    ("restart | longest wait of a client of Tomcat", "The same for Tomcat", "`systemctl restart`"),
    ("service | total time of a small service", "Total time of a service that sleeps", "a job that sleeps"),
    ("service | pause of six services", "Pause of six services as a group", "the slowest alone"),
    ("files ÷ NFS | stat and read 200 files of 4 KiB", "A visitor reads 200 files of 4 KiB", "NFS"),
    ("files ÷ NFS | read those files again", "It reads them again", "NFS"),
    ("files ÷ NFS | create and remove 200 files", "It creates and removes 200 files", "NFS"),
    ("files ÷ NFS | read 32 MiB", "It reads a file of 32 MiB", "NFS"),
    ("files ÷ NFS | read that file again", "It reads that again", "NFS"),
    ("files ÷ NFS | write 2,000 lines to a log", "It writes 2,000 lines to a log", "NFS"),
    ("files ÷ NFS | list a tree 30 directories deep, 200 times", "It lists a tree 30 directories deep, 200 times", "NFS"),
    ("far host | what the delay adds to the pause of a job", "What a round trip of 300 ms adds to the pause of a program", "one round trip"),
    ("far host | what the delay adds to the pause of a visitor", "The same for a visitor with 100 open files", "one round trip"),
    ("far host | throughput of pages", "Throughput of pages with a round trip of 30 ms", "no delay"),
    ("far host | throughput of a relayed connection", "The same for a relayed connection", "no delay"),
    ("far host | throughput of a served file", "The same for a served file", "no delay"),
];

#[rustfmt::skip]
const OF_OTHER_PARTS: &[Headline] = &[
    ("variant | pause for 2.5 GiB ÷ that for 256 MiB", "Pause with 2.5 GiB of memory", "256 MiB"),
    ("variant | pause for 40 processes ÷ that for 4", "Pause with 40 processes", "4 processes"),
    ("variant | with TLS for pmig alone: total time for 256 MiB by `auto` ÷ raw TCP", "Total time for 256 MiB, with TLS", "plain TCP"),
    ("checkpoint | pause ÷ that of `criu dump --leave-running`", "Pause for a live checkpoint of 256 MiB", "`criu dump --leave-running`"),
    ("native | round trip over a relay ÷ that of TCP", "Round trip over a relayed connection (native)", "plain TCP"),
];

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

/// What was counted in one guest, for the terminal.
pub(crate) fn counted(results: &Results) -> String {
    let counts = &results.counts;
    let mut text = String::from(
        "In one guest; medians of 5, or of 3 for programs that work meanwhile.\n\n\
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

/// All comparisons, for the terminal.
pub(crate) fn table(results: &Results) -> String {
    let groups: [(&str, &[Comparison]); 12] = [
        ("migration", &results.pause),
        ("variant", &results.variants),
        ("restart", &results.restarts),
        ("one guest", &results.counts.pause),
        ("service", &results.services),
        ("container", &results.containers),
        ("checkpoint", &results.checkpoints),
        ("ties", &results.relays),
        ("files ÷ NFS", &results.files),
        ("far host", &results.far),
        ("run", &results.make),
        ("native", &results.native),
    ];
    let mut text =
        String::from("| part | metric | value | compared with | ratio |\n|---|---|---|---|---|\n");
    // Writing to a string cannot fail.
    for (part, rows) in groups {
        for row in rows {
            let (metric, unit, ratio) = (&row.metric, &row.unit, interval(&row.ratio));
            let (value, baseline) = (row.value, row.baseline);
            let _ = writeln!(
                text,
                "| {part} | {metric} | {value:.1} {unit} | {baseline:.1} {unit} | {ratio} |"
            );
        }
    }
    for server in results
        .stalls
        .chunk_by(|left, right| left.victim == right.victim)
    {
        let (rivals, own): (Vec<_>, Vec<_>) =
            server.iter().partition(|gap| gap.mover.starts_with("CRIU"));
        let best = rivals
            .into_iter()
            .min_by(|left, right| left.time.total_cmp(&right.time));
        if let Some((own, best)) = own.first().zip(best) {
            let (value, baseline, ratio) = (own.time, best.time, own.time / best.time);
            let _ = writeln!(
                text,
                "| clients | {} ÷ {} | {value:.2} s | {baseline:.2} s | {ratio:.2} |",
                own.victim, best.mover
            );
        }
    }
    text + &crate::balancing::rows(&results.balancing)
}

/// The tables of the page.
fn headlines(results: &Results) -> Result<String> {
    let (main, other) = (
        select(results, OF_THE_MAIN_RUN)?,
        select(results, OF_OTHER_PARTS)?,
    );
    Ok(format!(
        "{main}\nThese are from separate runs of other parts:\n\n{other}"
    ))
}

fn select(results: &Results, headlines: &[Headline]) -> Result<String> {
    let all = table(results);
    let mut text =
        String::from("| measurement | pmig | compared with | ratio |\n|---|---|---|---|\n");
    for (start, title, rival) in headlines {
        let row = all
            .lines()
            .find(|row| row.starts_with(&format!("| {start} ")));
        let cells: Vec<_> = row.unwrap_or_default().split('|').map(str::trim).collect();
        let [.., value, baseline, ratio, _] = cells[..] else {
            bail!("the results lack a figure of the page: {start}");
        };
        writeln!(
            text,
            "| {title} | {value} | {rival}: {baseline} | {ratio} |"
        )?;
    }
    Ok(text)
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
    let text = headlines(results)?;
    std::fs::write(path, format!("{before}{BEGIN}\n\n{text}\n{END}{after}"))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_has_the_recorded_figures() -> Result<()> {
        let recorded = include_str!("../../../../docs/dev/performance/results.json");
        let table = headlines(&serde_json::from_str(recorded)?)?;
        let page = include_str!("../../../../docs/dev/performance.md");
        assert!(page.contains(&table), "{table}");
        Ok(())
    }
}
