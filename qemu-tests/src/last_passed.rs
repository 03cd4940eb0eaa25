// SPDX-License-Identifier: GPL-2.0

//! The table of when, at which commit and on which kernels each case last passed, and the choice of cases by it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::bail;
use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use nix::fcntl::Flock;
use nix::fcntl::FlockArg;

use crate::boot::STOCK_KERNEL;
use crate::case::Case;
use crate::case::Tier;
use crate::cluster::Shape;
use crate::rig;

const PATH: &str = "qemu-tests/last-passed.tsv";
const HEADER: &str = "date\tcommit\tkernels\tseconds\tcase\n";

/// Among equally stale cases, those whose names begin with these come first.
const URGENT: [&str; 2] = ["one_copy", "hostile"];

#[derive(Clone, Debug)]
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
    top: PathBuf,
    date: String,
    commit: String,
    /// The rows of other cases are dropped.
    names: Vec<String>,
    /// This run has the kernel on which every merge runs the merge tier, without recording it.
    has_merge_kernel: bool,
}

impl LastPassed {
    /// A commit that ends in `+` had uncommitted changes.
    pub fn of_repository(all: &[Case]) -> Result<Self> {
        let top = rig::repository()?;
        let script = format!(
            "set -e; date -u +%F; git rev-parse --short=8 HEAD; git diff --quiet HEAD -- . ':!{PATH}' || echo +"
        );
        let text = shell(&top, &script, &[]).context("cannot name the commit")?;
        let (date, commit) = text.split_once('\n').context("no commit")?;
        Ok(Self {
            top,
            date: date.to_owned(),
            commit: commit.replace('\n', ""),
            names: all.iter().map(|case| case.name.clone()).collect(),
            has_merge_kernel: Shape::default().kernels == [STOCK_KERNEL],
        })
    }

    /// Locks the file, since several harnesses may run.
    fn open(&self) -> Result<(Flock<File>, Rows)> {
        let file = File::options()
            .read(true)
            .write(true)
            .open(self.top.join(PATH));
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

    /// Pairs the cases that their kernels can run with their last passes.
    fn with_passes(&self, cases: Vec<Case>) -> Result<Vec<(Option<Pass>, Case)>> {
        let (_, rows) = self.open()?;
        let supported = cases.into_iter().filter(|case| case.unsupported.is_none());
        supported
            .map(|case| Ok((rows.get(&key(&case)?).cloned(), case)))
            .collect()
    }

    /// Sorts cases by the date of their last pass. Those that every merge runs come last, whatever their rows say.
    pub fn stalest_first(&self, cases: Vec<Case>) -> Result<Vec<Case>> {
        let mut ranked = self.with_passes(cases)?;
        ranked.sort_by_cached_key(|(pass, case)| {
            let is_routine = self.has_merge_kernel && case.tier == Tier::Merge;
            let is_urgent = URGENT.iter().any(|text| case.name.starts_with(text));
            let date = pass.as_ref().map(|pass| pass.date.clone());
            (is_routine, date, !is_urgent)
        });
        Ok(ranked.into_iter().map(|(_, case)| case).collect())
    }

    /// Returns the cases whose last pass was neither at `commit` nor between it and `HEAD`, the shortest first.
    pub fn not_passed_since(&self, cases: Vec<Case>, commit: &str) -> Result<Vec<Case>> {
        // No pass at HEAD would count for another commit, so the run would never be complete.
        const SCRIPT: &str = r#"set -e; first=$(git rev-parse --verify --end-of-options "$1^{commit}")
            git merge-base --is-ancestor $first HEAD || { echo "it is not an ancestor of HEAD" >&2; exit 1; }
            echo $first; git rev-list --ancestry-path $first..HEAD"#;
        let commits = shell(&self.top, SCRIPT, &[commit]);
        let commits = commits.with_context(|| format!("cannot list the commits since {commit}"))?;
        let is_recent = |pass: &Pass| {
            let short = pass.commit.trim_end_matches('+');
            commits.lines().any(|hash| hash.starts_with(short))
        };
        let mut left = self.with_passes(cases)?;
        left.retain(|(pass, _)| !pass.as_ref().is_some_and(is_recent));
        left.sort_by_key(|(pass, case)| expected_time(pass.as_ref(), case));
        Ok(left.into_iter().map(|(_, case)| case).collect())
    }

    /// Takes, in their order, the cases that `jobs` clusters can be expected to run within `limit`.
    pub fn fitting(&self, cases: Vec<Case>, limit: Duration, jobs: usize) -> Result<Vec<Case>> {
        let mut left = limit * u32::try_from(jobs)?;
        let mut chosen = Vec::new();
        for (pass, case) in self.with_passes(cases)? {
            let time = expected_time(pass.as_ref(), &case);
            if time <= left.min(limit) {
                left -= time;
                chosen.push(case);
            }
        }
        Ok(chosen)
    }
}

fn expected_time(pass: Option<&Pass>, case: &Case) -> Duration {
    pass.map_or(case.timeout / 3, |pass| Duration::from_secs(pass.seconds))
}

/// Returns the output of a script that must succeed.
fn shell(directory: &Path, script: &str, arguments: &[&str]) -> Result<String> {
    let mut command = Command::new("sh");
    command.args(["-c", script, "sh"]).args(arguments);
    let output = command.current_dir(directory).output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}", errors.trim_end());
    Ok(String::from_utf8(output.stdout)?)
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
    use std::fs;

    use super::*;

    fn case(name: &str) -> Case {
        Case::new(name, |_| Ok(())).kernels(&["6.12-cloud"])
    }

    fn names_of(cases: &[Case]) -> Vec<&str> {
        cases.iter().map(Case::name).collect()
    }

    fn empty_table(top: &Path, names: &[&str]) -> Result<LastPassed> {
        fs::create_dir(top.join("qemu-tests"))?;
        fs::write(top.join(PATH), HEADER)?;
        Ok(LastPassed {
            top: top.to_owned(),
            date: "2026-01-01".to_owned(),
            commit: "0123abcd".to_owned(),
            names: names.iter().map(|name| (*name).to_owned()).collect(),
            has_merge_kernel: true,
        })
    }

    #[test]
    fn cases_that_never_passed_on_this_kernel_come_first() -> Result<()> {
        let names = ["recent", "old", "long", "elsewhere", "one_copy"];
        let top = tempfile::tempdir()?;
        let mut table = empty_table(top.path(), &names)?;
        for (date, case, seconds) in [
            ("2026-01-01", case("recent"), 30),
            ("2026-03-01", case("recent"), 30),
            ("2026-02-01", case("old"), 30),
            ("2026-01-01", case("long"), 60),
            ("2026-04-01", case("elsewhere").kernels(&["7.2-rt"]), 30),
            ("2026-04-01", case("removed"), 30),
        ] {
            table.date = date.to_owned();
            table.record(&case, Duration::from_secs(seconds))?;
        }
        let text = fs::read_to_string(top.path().join(PATH))?;
        assert_eq!(text.lines().count(), 5, "{text}");
        assert!(text.ends_with("2026-03-01\t0123abcd\t6.12-cloud\t30\trecent\n"));
        let ranked = table.stalest_first(names.map(case).into())?;
        let chosen = table.fitting(ranked, Duration::from_secs(50), 2)?;
        assert_eq!(names_of(&chosen), ["one_copy", "elsewhere", "old"]);
        Ok(())
    }

    #[test]
    fn the_merge_tier_is_stale_only_on_other_kernels() -> Result<()> {
        let top = tempfile::tempdir()?;
        let mut table = empty_table(top.path(), &["merge", "full"])?;
        table.record(&case("full"), Duration::from_secs(1))?;
        let cases = || vec![case("merge").merge(), case("full")];
        assert_eq!(names_of(&table.stalest_first(cases())?), ["full", "merge"]);
        table.has_merge_kernel = false;
        assert_eq!(names_of(&table.stalest_first(cases())?), ["merge", "full"]);
        Ok(())
    }

    #[test]
    fn a_resumed_run_has_what_is_left_with_the_shortest_first() -> Result<()> {
        let names = ["before", "at", "after", "aside", "never"];
        let top = tempfile::tempdir()?;
        let mut table = empty_table(top.path(), &names)?;
        let history = r#"set -e; git init --quiet
            commit() { git -c user.name=test -c user.email=test@localhost commit-tree -m "$@" $(git write-tree); }
            before=$(commit before); at=$(commit at -p $before); aside=$(commit aside -p $before)
            after=$(commit after -p $at); git update-ref HEAD $after
            printf '%.8s\n' $before $at $after $aside"#;
        let commits = shell(top.path(), history, &[])?;
        let commits = Vec::from_iter(commits.lines());
        for (name, commit, seconds) in [
            ("before", commits[0].to_owned(), 60),
            ("at", commits[1].to_owned(), 1),
            ("after", format!("{}+", commits[2]), 1),
            ("aside", commits[3].to_owned(), 5),
        ] {
            table.commit = commit;
            table.record(&case(name), Duration::from_secs(seconds))?;
        }
        let left = table.not_passed_since(names.map(case).into(), "HEAD~")?;
        assert_eq!(names_of(&left), ["aside", "never", "before"]);
        let error = table
            .not_passed_since(left, commits[3])
            .expect_err("refused");
        assert!(
            format!("{error:#}").ends_with("not an ancestor of HEAD"),
            "{error:#}"
        );
        Ok(())
    }
}
