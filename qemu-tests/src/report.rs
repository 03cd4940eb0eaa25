// SPDX-License-Identifier: GPL-2.0

//! The results of tests, for the terminal and for `scripts/test`.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use anyhow::Result;

use crate::case::Outcome;

/// One test that has been run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The name of the test.
    pub name: String,
    /// How it has ended.
    pub outcome: Outcome,
    /// With tidying up, without booting.
    pub time: Duration,
}

impl Report {
    pub(crate) fn print(&self, number: usize, total: usize) {
        let seconds = self.time.as_secs_f64();
        let name = &self.name;
        match &self.outcome {
            Outcome::Passed => println!("[{number:3}/{total}] ok      {name} ({seconds:.1} s)"),
            Outcome::Skipped(reason) => println!("[{number:3}/{total}] skipped {name}: {reason}"),
            Outcome::Failed(message) => {
                println!("[{number:3}/{total}] FAILED  {name} ({seconds:.1} s)");
                for line in message.lines() {
                    println!("          {line}");
                }
            }
        }
    }
}

/// Prints what did not pass, and the totals; true if nothing has failed. `summary` gets a line for each test: result, name,
/// seconds and reason, separated by tabs.
pub(crate) fn finish(reports: &[Report], time: Duration, summary: Option<&Path>) -> Result<bool> {
    let mut lines = String::new();
    let (mut passed, mut failed, mut skipped) = (0, 0, 0);
    for report in reports {
        let (count, result, reason) = match &report.outcome {
            Outcome::Passed => (&mut passed, "PASS", String::new()),
            Outcome::Failed(message) => (&mut failed, "FAIL", on_one_line(message)),
            Outcome::Skipped(reason) => (&mut skipped, "SKIP", on_one_line(reason)),
        };
        *count += 1;
        let seconds = report.time.as_secs_f64();
        let line = format!("{result}\t{}\t{seconds:.1}\t{reason}\n", report.name);
        if report.outcome != Outcome::Passed {
            print!("{line}");
        }
        lines += &line;
    }
    println!("guest tests took {:.0} s", time.as_secs_f64());
    println!("{passed} passed, {failed} failed, {skipped} skipped");
    if let Some(path) = summary {
        fs::write(path, lines).with_context(|| path.display().to_string())?;
    }
    Ok(failed == 0)
}

/// What there is room for in a summary.
fn on_one_line(message: &str) -> String {
    const MOST: usize = 600;
    let lines: Vec<&str> = message.lines().map(str::trim).collect();
    let mut line: String = lines.join(" | ");
    if let Some((cut, _)) = line.char_indices().nth(MOST) {
        line.replace_range(cut.., "…");
    }
    line
}
