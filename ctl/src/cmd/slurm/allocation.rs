// SPDX-License-Identifier: GPL-2.0
//! The directory of one job's checkpoints, and which allocation of the job may use it.
//!
//! Slurm requeues the job of a node that is only silent, where the old copy still runs. So each allocation keeps a record in
//! the directory, and writes no other. It ends when it sees a later one, and that waits for it. Locks would not do: they are
//! local to a node on some shared file systems.

use super::job::Job;
use crate::cmd::checkpoint::make_directory;
use anyhow::ensure;
use pmig_agent::checkpoint::saved::Saved;
use pmig_checkpoint::series;
use pmig_checkpoint::series::Member;
use pmig_sys::gone::UnlessGone;
use pmig_sys::stored::Stored;
use serde::Deserialize;
use serde::Serialize;
use std::fs;
use std::io;
use std::io::Write;
use std::path::Path;
use std::path::PathBuf;
use std::time::Duration;
use std::time::Instant;
use std::time::SystemTime;

/// The name of a record, before its restart count.
const RECORD: &str = ".pmig-allocation-";
/// How often an allocation looks for a later one.
pub(super) const POLL: Duration = Duration::from_secs(2);
/// How long an earlier allocation may stay silent before the controller is asked about its node, and asked again.
pub(super) const SILENCE: Duration = Duration::from_secs(20);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    cluster: String,
    job: String,
    restart: u32,
    /// Empty up to release 0.5.0.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    node: String,
    /// Whether no process of it is left.
    has_ended: bool,
    /// How many allocations in a row have made no progress.
    failures: u32,
}

/// This allocation's hold on the directory.
#[derive(Debug)]
pub(super) struct Allocation {
    pub(super) directory: PathBuf,
    record: Record,
}

impl Stored for Record {}

/// Returns the records in a directory, oldest first. Opening it makes NFS revalidate it.
fn records(directory: &Path) -> io::Result<Vec<Record>> {
    let mut all = Vec::<Record>::new();
    for entry in fs::read_dir(directory).unless_gone()?.into_iter().flatten() {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(RECORD) {
            all.extend(Record::load(&entry.path())?);
        }
    }
    all.sort_by_key(|one| one.restart);
    Ok(all)
}

fn has_series(directory: &Path) -> io::Result<bool> {
    Ok(series::list(directory)
        .unless_gone()?
        .is_some_and(|all| !all.is_empty()))
}

/// Returns whether a series without records is the job's, by the environment of its first process.
fn is_series_of(directory: &Path, job: &Job) -> io::Result<bool> {
    let last = series::list(directory)?
        .pop()
        .ok_or(io::ErrorKind::NotFound)?;
    let environment = Saved::open(series::open_chain(directory, last)?)
        .map_err(io::Error::other)?
        .environment()?;
    match environment
        .split(|byte| *byte == 0)
        .find_map(|one| one.strip_prefix(b"SLURM_JOB_ID="))
    {
        Some(id) => Ok(id == job.id.as_bytes()),
        None => Err(io::Error::other(format!(
            "cannot tell whose the checkpoints in {0} are: move them to {0}/pmig-JOBID",
            directory.display()
        ))),
    }
}

/// Returns the job's directory in `parent`.
fn directory_of(parent: Option<&Path>, job: &Job) -> io::Result<PathBuf> {
    let step = job
        .step
        .as_ref()
        .map(|step| format!(".{step}"))
        .unwrap_or_default();
    let usual = parent
        .unwrap_or(Path::new(""))
        .join(format!("pmig-{}{step}", job.id));
    let apart = usual.with_file_name(format!("pmig-{}{step}-{}", job.id, job.cluster));
    if apart.try_exists()?
        || records(&usual)?
            .iter()
            .any(|one| one.cluster != job.cluster)
    {
        return Ok(apart);
    }
    // Release 0.3.0 has saved into `--dir` itself.
    if let Some(parent) = parent.filter(|_| job.restart != 0 && job.step.is_none()) {
        let is_own = || match records(parent)?.last() {
            Some(last) => Ok((&last.cluster, &last.job) == (&job.cluster, &job.id)),
            None => is_series_of(parent, job),
        };
        if !usual.try_exists()? && has_series(parent)? && is_own()? {
            return Ok(parent.to_owned());
        }
    }
    Ok(usual)
}

/// Renames the directory of an earlier job that had the same ID.
fn set_aside(directory: &Path) -> io::Result<()> {
    let seconds = SystemTime::UNIX_EPOCH
        .elapsed()
        .unwrap_or_default()
        .as_secs();
    let aside = PathBuf::from(format!("{}.before-{seconds}", directory.display()));
    eprintln!(
        "pmigctl: the checkpoints of an earlier job with this ID are now in {}",
        aside.display()
    );
    fs::rename(directory, aside)
}

impl Allocation {
    /// Enters this allocation into the job's directory in `parent`. `is_current` asks the controller.
    pub(super) fn begin(
        parent: Option<&Path>,
        job: &Job,
        is_current: impl Fn() -> anyhow::Result<bool>,
    ) -> anyhow::Result<Self> {
        loop {
            let directory = directory_of(parent, job)?;
            let last = records(&directory)?.pop();
            let is_foreign = match &last {
                Some(last) if last.cluster != job.cluster => continue,
                Some(last) => last.restart >= job.restart,
                None => job.restart == 0 && has_series(&directory)?,
            };
            if is_foreign {
                ensure!(
                    is_current()?,
                    "Slurm has requeued this job, so this copy does not start"
                );
                set_aside(&directory)?;
                continue;
            }
            make_directory(&directory)?;
            let record = Record {
                cluster: job.cluster.clone(),
                job: job.id.clone(),
                restart: job.restart,
                node: job.node.clone(),
                has_ended: false,
                failures: last.map_or(0, |last| last.failures),
            };
            let own = Self { directory, record };
            match own.write(false) {
                // Another cluster's job was faster.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                written => return Ok(written.map(|()| own)?),
            }
        }
    }

    fn path(&self, restart: u32) -> PathBuf {
        self.directory.join(format!("{RECORD}{restart}"))
    }

    fn write(&self, replaces: bool) -> io::Result<()> {
        let mut file = tempfile::Builder::new()
            .prefix(series::PREFIX)
            .tempfile_in(&self.directory)?;
        file.write_all(self.record.to_json()?.as_bytes())?;
        file.as_file().sync_data()?;
        match replaces {
            true => file.persist(self.path(self.record.restart))?,
            false => file.persist_noclobber(self.path(self.record.restart))?,
        };
        Ok(())
    }

    fn earlier(&self) -> io::Result<impl Iterator<Item = Record> + '_> {
        Ok(records(&self.directory)?
            .into_iter()
            .filter(|record| record.restart < self.record.restart))
    }

    /// Waits until no earlier allocation can run: it has said so, its record is removed, or its node `has_killed` it. That is
    /// given the node and the record after each `silence`. Returns false once `pause` does. `started` is when Slurm began this one.
    pub(super) fn take_over(
        &self,
        started: SystemTime,
        silence: Duration,
        mut has_killed: impl FnMut(&str, &Path) -> bool,
        mut pause: impl FnMut() -> anyhow::Result<bool>,
    ) -> anyhow::Result<bool> {
        let (mut asked, mut has_waited) = (Instant::now(), false);
        while self.earlier()?.any(|record| !record.has_ended) {
            has_waited = true;
            if asked.elapsed() >= silence {
                if self.earlier()?.all(|record| {
                    record.has_ended || has_killed(&record.node, &self.path(record.restart))
                }) {
                    break;
                }
                asked = Instant::now();
            }
            if !pause()? {
                return Ok(false);
            }
        }
        if has_waited {
            self.remove_checkpoints_since(started)?;
        }
        for record in self.earlier()? {
            fs::remove_file(self.path(record.restart)).unless_gone()?;
        }
        Ok(true)
    }

    /// Slurm has truncated the output under the old copy, so its last checkpoints lack that.
    fn remove_checkpoints_since(&self, started: SystemTime) -> io::Result<()> {
        let mut all = series::list(&self.directory)?;
        let path = |one: &Member| self.directory.join(one.name());
        while let Some(last) = all.pop().filter(|_| !all.is_empty()) {
            if path(&last).metadata()?.modified()? < started {
                break;
            }
            fs::remove_file(path(&last))?;
        }
        Ok(())
    }

    /// Returns whether a later allocation has come. One that has removed this one's record is known only to the controller.
    pub(super) fn is_superseded(&self, job: &Job) -> anyhow::Result<bool> {
        let all = records(&self.directory)?;
        if all.iter().any(|one| one.restart > self.record.restart)
            || !all.contains(&self.record) && !job.is_current()?
        {
            return Ok(true);
        }
        if !all.contains(&self.record) {
            make_directory(&self.directory)?;
            self.write(true)?;
        }
        Ok(false)
    }

    pub(super) fn newest_checkpoint(&self) -> io::Result<Option<Member>> {
        Ok(series::list(&self.directory)
            .unless_gone()?
            .and_then(|mut all| all.pop()))
    }

    /// Records that its processes are gone. Returns how many allocations in a row have made no progress.
    pub(super) fn end(&mut self, has_failed: bool) -> io::Result<u32> {
        self.record.has_ended = true;
        self.record.failures = if has_failed {
            self.record.failures + 1
        } else {
            0
        };
        self.write(true).unless_gone().map(|_| self.record.failures)
    }

    /// Removes the checkpoints and all that is beside them, and the directory unless it has more.
    pub(super) fn remove(&self) -> io::Result<()> {
        series::prune(&self.directory, 0)?;
        for entry in fs::read_dir(&self.directory)? {
            let entry = entry?;
            if entry
                .file_name()
                .to_string_lossy()
                .starts_with(series::PREFIX)
            {
                fs::remove_file(entry.path())?;
            }
        }
        let _ = fs::remove_dir(&self.directory);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::cmd::slurm::job::tests::job;

    const FIRST: &str = "000001.full.pmig";

    fn begin(top: &Path, cluster: &str, id: &str, restart: u32) -> Allocation {
        Allocation::begin(Some(top), &job(cluster, id, id, restart), || Ok(true)).unwrap()
    }

    #[test]
    fn a_checkpoint_belongs_to_one_job_of_one_cluster() {
        let top = tempfile::tempdir().unwrap();
        let has_checkpoint = |cluster, id, restart| {
            begin(top.path(), cluster, id, restart)
                .newest_checkpoint()
                .unwrap()
                .is_some()
        };
        fs::write(begin(top.path(), "a", "7", 0).directory.join(FIRST), "").unwrap();
        assert!(!has_checkpoint("a", "8", 1) && !has_checkpoint("b", "7", 1));
        assert!(has_checkpoint("a", "7", 1));
        let stale = Allocation::begin(Some(top.path()), &job("a", "7", "7", 0), || Ok(false));
        assert!(stale.is_err() && has_checkpoint("a", "7", 2));
        // Its ID has come again.
        assert!(!has_checkpoint("a", "7", 0));
        let mut all = fs::read_dir(&top).unwrap();
        assert!(all.any(|one| one.unwrap().path().join(FIRST).exists()));
    }

    #[test]
    fn a_later_allocation_waits_for_the_end_of_an_earlier_one() {
        let top = tempfile::tempdir().unwrap();
        let (mut old, of_old) = (begin(top.path(), "a", "7", 0), job("a", "7", "7", 0));
        assert!(!old.is_superseded(&of_old).unwrap());
        let new = begin(top.path(), "a", "7", 1);
        let pause = || {
            assert!(old.is_superseded(&of_old)?);
            Ok(old.end(false).map(|_| true)?)
        };
        assert!(new
            .take_over(SystemTime::now(), SILENCE, |_, _| false, pause)
            .unwrap());
        assert!(old.record.has_ended);
        assert_eq!(records(&new.directory).unwrap(), [new.record]);
    }

    #[test]
    fn a_silent_allocation_is_awaited_until_its_node_or_the_user_confirms_its_end() {
        for is_removed in [false, true] {
            let top = tempfile::tempdir().unwrap();
            let [silent, new] = [0, 1].map(|restart| begin(top.path(), "a", "7", restart));
            let take_over = |has_killed: &dyn Fn(&str, &Path) -> bool| {
                let mut pauses = 0..3;
                new.take_over(SystemTime::now(), Duration::ZERO, has_killed, || {
                    Ok(pauses.next().is_some())
                })
                .unwrap()
            };
            assert!(!take_over(&|_, _| false));
            assert!(records(&new.directory).unwrap().contains(&silent.record));
            assert!(take_over(&|node, record| match is_removed {
                true => fs::remove_file(record).map(|()| false).unwrap(),
                false => node == "node0",
            }));
            assert_eq!(records(&new.directory).unwrap(), [new.record]);
        }
    }

    #[test]
    fn a_series_of_an_unknown_job_is_not_taken() {
        let top = tempfile::tempdir().unwrap();
        let golden = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("tests/released/golden-0.3.0/checkpoints/series");
        fs::copy(golden.join(FIRST), top.path().join(FIRST)).unwrap();
        assert_eq!(
            begin(top.path(), "a", "8", 0).directory,
            top.path().join("pmig-8")
        );
        let error =
            Allocation::begin(Some(top.path()), &job("a", "7", "7", 1), || Ok(true)).unwrap_err();
        assert!(error.to_string().contains("cannot tell whose"), "{error}");
    }

    #[test]
    fn a_record_of_version_1_is_read() {
        let stored =
            br#"{"schema":1,"cluster":"a","job":"7","restart":2,"has_ended":true,"failures":1}"#;
        let record = Record {
            cluster: "a".into(),
            job: "7".into(),
            restart: 2,
            node: String::new(),
            has_ended: true,
            failures: 1,
        };
        assert_eq!(Record::from_json(stored).unwrap(), record);
    }
}
