// SPDX-License-Identifier: GPL-2.0

//! Runs the guest tests.

#[path = "../cases/mod.rs"]
mod cases;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::ensure;
use anyhow::Result;
use clap::Parser;
use qemu_tests::children;
use qemu_tests::last_passed::LastPassed;
use qemu_tests::pool;
use qemu_tests::Case;
use qemu_tests::Tier;

/// Runs pmig's tests in guests with the stock kernel.
#[derive(Debug, Parser)]
struct Arguments {
    /// Only tests whose name contains one of these, of any tier
    filter: Vec<String>,
    /// Without filters, the tests of these tiers
    #[arg(long, value_delimiter = ',', default_value = "merge")]
    tiers: Vec<Tier>,
    /// Filters are whole names
    #[arg(long)]
    exact: bool,
    /// Not those whose name contains one of these
    #[arg(long, value_name = "TEXT")]
    skip: Vec<String>,
    /// Only those that have not passed for longest, for about this time
    #[arg(long, value_name = "MINUTES")]
    stale: Option<u32>,
    /// Only those that have not passed at this commit or a later one, the shortest first
    #[arg(long, value_name = "COMMIT")]
    since: Option<String>,
    /// Write passes to last-passed.tsv even if the selection is just the merge tier
    #[arg(long)]
    record: bool,
    /// Print the names and end
    #[arg(long)]
    list: bool,
    /// Print what has to be built for them and end
    #[arg(long, conflicts_with = "list")]
    needs: bool,
    /// How many clusters run at the same time; otherwise as many as there are processors, if there is memory
    #[arg(long, value_name = "N", env = "PMIG_TEST_JOBS")]
    jobs: Option<usize>,
    /// Run everything that many times
    #[arg(long, value_name = "N", default_value_t = 1)]
    repeat: usize,
    /// End after the first failure
    #[arg(long)]
    fail_fast: bool,
    /// Write one line for each test to this file
    #[arg(long, value_name = "FILE")]
    summary_file: Option<PathBuf>,
}

impl Arguments {
    /// The merge tier alone leaves the checkout clean.
    fn records_passes(&self) -> bool {
        let is_filtered = !self.filter.is_empty() || self.stale.is_some() || self.since.is_some();
        self.record || is_filtered || self.tiers != [Tier::Merge]
    }

    fn wants(&self, case: &Case) -> bool {
        let name = case.name();
        let is_in_tier = self.tiers.contains(&case.tier());
        let matches = |text: &String| {
            if self.exact {
                name == text
            } else {
                name.contains(text.as_str())
            }
        };
        (self.filter.is_empty() && is_in_tier || self.filter.iter().any(matches))
            && !self.skip.iter().any(|text| name.contains(text.as_str()))
    }
}

fn main() -> Result<ExitCode> {
    let arguments = Arguments::parse();
    let mut selected = Vec::new();
    for _ in 0..arguments.repeat {
        selected.extend(
            cases::all()?
                .into_iter()
                .filter(|case| arguments.wants(case)),
        );
    }
    for text in &arguments.filter {
        ensure!(
            selected.iter().any(|case| case.name().contains(text)),
            "no test has \"{text}\" in its name"
        );
    }
    let jobs = arguments.jobs.unwrap_or_else(pool::fitting_jobs);
    let table = LastPassed::of_repository(&cases::all()?)?;
    let limit = arguments
        .stale
        .map(|minutes| Duration::from_secs(60) * minutes);
    if let Some(commit) = &arguments.since {
        selected = table.not_passed_since(selected, commit)?;
    } else if limit.is_some() {
        selected = table.stalest_first(selected)?;
    }
    if let Some(limit) = limit {
        selected = table.fitting(selected, limit, jobs)?;
    }
    if arguments.list {
        selected.iter().for_each(|case| println!("{}", case.name()));
        return Ok(ExitCode::SUCCESS);
    }
    if arguments.needs {
        let needs: BTreeSet<_> = selected.iter().flat_map(Case::products).collect();
        for need in needs {
            match need {
                (need, Some(kernel)) => println!("{need}={kernel}"),
                (need, None) => println!("{need}"),
            }
        }
        return Ok(ExitCode::SUCCESS);
    }
    children::end_on_signals()?;
    let options = pool::Options {
        jobs,
        limit,
        table: arguments.records_passes().then_some(table),
        fail_fast: arguments.fail_fast,
        may_skip: std::env::var_os("PMIG_GUEST_KERNEL").is_some(),
        summary: arguments.summary_file.clone(),
    };
    let success = pool::run(selected, &options)?;
    Ok(if success {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_runs_that_choose_cases_record_passes() {
        let records = |line: &str| Arguments::parse_from(line.split(' ')).records_passes();
        assert!(!records("qemu-tests"));
        assert!(!records("qemu-tests --jobs 2 --tiers merge"));
        for options in [
            "tcp",
            "--stale 5",
            "--since HEAD",
            "--tiers merge,full",
            "--record",
        ] {
            assert!(records(&format!("qemu-tests {options}")), "{options}");
        }
    }
}
