// SPDX-License-Identifier: GPL-2.0

//! The table of when, at which commit and on which kernels each case last passed, and the choice of the stalest cases.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::bail;
use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use nix::fcntl::Flock;
use nix::fcntl::FlockArg;

use crate::case::Case;
use crate::rig;

const PATH: &str = "qemu-tests/last-passed.tsv";
const HEADER: &str = "date\tcommit\tkernels\tseconds\tcase\n";

/// Among equally stale cases, those whose names begin with these come first.
const URGENT: [&str; 2] = ["one_copy", "hostile"];

#[derive(Debug)]
struct Pass {
    date: String,
    commit: String,
    seconds: u64,
}

/// By the name of the case and its kernels.
type Rows = BTreeMap<(String, String), Pass>;

/// The table of a working tree.
#[derive(Clone, Debug)]
pub struct LastPassed {
    path: PathBuf,
    date: String,
    commit: String,
    /// The rows of other cases are dropped.
    names: Vec<String>,
}

impl LastPassed {
    /// A commit that ends in `+` had uncommitted changes.
    pub fn of_repository(all: &[Case]) -> Result<Self> {
        let top = rig::repository()?;
        let script = format!(
            "set -e; date -u +%F; git rev-parse --short=8 HEAD; git diff --quiet HEAD -- . ':!{PATH}' || echo +"
        );
        let mut shell = Command::new("sh");
        let output = shell.args(["-c", &script]).current_dir(&top).output()?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "cannot name the commit: {errors}");
        let text = String::from_utf8(output.stdout)?;
        let (date, commit) = text.split_once('\n').context("no commit")?;
        Ok(Self {
            path: top.join(PATH),
            date: date.to_owned(),
            commit: commit.replace('\n', ""),
            names: all.iter().map(|case| case.name.clone()).collect(),
        })
    }

    /// Locks the file, since several harnesses may run.
    fn open(&self) -> Result<(Flock<File>, Rows)> {
        let file = File::options().read(true).write(true).open(&self.path);
        let file = Flock::lock(file.context(PATH)?, FlockArg::LockExclusive);
        let file = file.map_err(|(_, errno)| errno)?;
        let mut rows = Rows::new();
        for line in io::read_to_string(&*file)?.lines().skip(1) {
            let fields = Vec::from_iter(line.split('\t').map(str::to_owned));
            let Ok([date, commit, kernels, seconds, name]) = <[String; 5]>::try_from(fields) else {
                bail!("{PATH}: not five fields: {line}");
            };
            let seconds = seconds.parse().with_context(|| format!("{PATH}: {line}"))?;
            rows.insert(
                (name, kernels),
                Pass {
                    date,
                    commit,
                    seconds,
                },
            );
        }
        Ok((file, rows))
    }

    pub(crate) fn record(&self, case: &Case, time: Duration) -> Result<()> {
        let (file, mut rows) = self.open()?;
        let pass = Pass {
            date: self.date.clone(),
            commit: self.commit.clone(),
            seconds: time.as_secs(),
        };
        rows.insert(key(case)?, pass);
        rows.retain(|(name, _), _| self.names.contains(name));
        let mut text = HEADER.to_owned();
        for ((name, kernels), pass) in rows {
            text += &[
                pass.date,
                pass.commit,
                kernels,
                pass.seconds.to_string(),
                name,
            ]
            .join("\t");
            text.push('\n');
        }
        file.write_all_at(text.as_bytes(), 0)?;
        Ok(file.set_len(text.len() as u64)?)
    }

    /// Returns the stalest cases that `jobs` clusters can be expected to run within `limit`.
    pub fn stalest(&self, cases: Vec<Case>, limit: Duration, jobs: usize) -> Result<Vec<Case>> {
        let (_, rows) = self.open()?;
        let mut ranked = Vec::new();
        for case in cases.into_iter().filter(|case| case.unsupported.is_none()) {
            ranked.push((rows.get(&key(&case)?), case));
        }
        ranked.sort_by_key(|(pass, case)| {
            let is_urgent = URGENT.iter().any(|text| case.name.starts_with(text));
            (pass.map(|pass| &pass.date), !is_urgent)
        });
        let mut left = limit * u32::try_from(jobs)?;
        ranked.retain(|(pass, case)| {
            let time = pass.map_or(case.timeout / 3, |pass| Duration::from_secs(pass.seconds));
            let fits = time <= left.min(limit);
            if fits {
                left -= time;
            }
            fits
        });
        Ok(ranked.into_iter().map(|(_, case)| case).collect())
    }
}

fn key(case: &Case) -> Result<(String, String)> {
    let kernels = case
        .shape
        .kernels
        .iter()
        .map(|name| rig::kernel_label(name));
    Ok((
        case.name.clone(),
        kernels.collect::<Result<Vec<_>>>()?.join(","),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cases_that_never_passed_on_this_kernel_come_first() -> Result<()> {
        let names = ["recent", "old", "long", "elsewhere", "one_copy"];
        let case = |name: &str| Case::new(name, |_| Ok(())).kernels(&["6.12-cloud"]);
        let file = tempfile::NamedTempFile::new()?;
        let table = |date: &str| LastPassed {
            path: file.path().to_owned(),
            date: date.to_owned(),
            commit: "0123abcd".to_owned(),
            names: names.map(str::to_owned).into(),
        };
        for (date, case, seconds) in [
            ("2026-01-01", case("recent"), 30),
            ("2026-03-01", case("recent"), 30),
            ("2026-02-01", case("old"), 30),
            ("2026-01-01", case("long"), 60),
            ("2026-04-01", case("elsewhere").kernels(&["7.2-rt"]), 30),
            ("2026-04-01", case("removed"), 30),
        ] {
            table(date).record(&case, Duration::from_secs(seconds))?;
        }
        let text = std::fs::read_to_string(file.path())?;
        assert_eq!(text.lines().count(), 5, "{text}");
        assert!(text.ends_with("2026-03-01\t0123abcd\t6.12-cloud\t30\trecent\n"));
        let chosen = table("").stalest(names.map(case).into(), Duration::from_secs(50), 2)?;
        let chosen = Vec::from_iter(chosen.iter().map(Case::name));
        assert_eq!(chosen, ["one_copy", "elsewhere", "old"]);
        Ok(())
    }
}
