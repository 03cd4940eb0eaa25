// SPDX-License-Identifier: GPL-2.0

//! What a reboot keeps on disk, in a directory that only root can enter.

use crate::api::reboot::Ending;
use crate::reboot::files::Archive;
use crate::reboot::files::Claims;
use pmig_checkpoint::series;
use pmig_host::stored_process::Process;
use pmig_host::workload::Workload;
use pmig_runtime::lifecycle::kept::KeptContainer;
use pmig_runtime::systemd::fence::Fence;
use pmig_runtime::systemd::fence::FENCES;
use pmig_sys::atomic_file::sync_directory;
use pmig_sys::atomic_file::Durability;
use pmig_sys::gone::UnlessGone;
use pmig_sys::net::ports::Ports;
use pmig_sys::stored;
use pmig_sys::stored::Stored;
use serde::Deserialize;
use serde::Serialize;
use std::collections::BTreeSet;
use std::fs;
use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::path::PathBuf;

/// It does not follow `--state-dir`, since the units of the boot test for it.
pub const DIRECTORY: &str = "/var/lib/pmig/reboot";
/// Without a record the services would stay fenced, so there are two.
const RECORDS: [&str; 2] = ["record.json", "record-copy.json"];
/// The names of the [`Commit`]: while it is written, from the commit point, and once a boot has tried it.
pub(super) const DRAFT: &str = "draft.json";
pub(super) const COMMITTED: &str = "commit.json";
pub(super) const TRIED: &str = "tried.json";

pub(super) fn path(name: &str) -> PathBuf {
    Path::new(DIRECTORY).join(name)
}

/// Returns an address as the module takes it.
pub(super) fn mapped(address: IpAddr) -> [u8; 16] {
    match address {
        IpAddr::V4(own) => own.to_ipv6_mapped().octets(),
        IpAddr::V6(own) => own.octets(),
    }
}

/// Renames one of its files durably, which needs no free space.
pub(super) fn rename(from: &str, to: &str) -> io::Result<()> {
    fs::rename(path(from), path(to))?;
    sync_directory(&path(to))
}

/// Locks the directory until the file is closed. Returns `None` if there is none.
pub(super) fn lock() -> io::Result<Option<File>> {
    let directory = File::open(DIRECTORY).unless_gone()?;
    directory.iter().try_for_each(File::lock)?;
    Ok(directory)
}

/// Removes the directory.
pub(super) fn remove() -> io::Result<()> {
    // First, so that no crash leaves a commit whose services may have been started.
    stored::remove(&path(COMMITTED))?;
    sync_directory(&path(COMMITTED))?;
    fs::remove_dir_all(DIRECTORY)?;
    sync_directory(Path::new(DIRECTORY))
}

/// A service, a container or a job.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Kept {
    pub(super) workload: Workload,
    pub(super) container: Option<KeptContainer>,
    /// The PID of its first process, which names its checkpoint.
    pub(super) pid: u32,
}

impl Kept {
    pub(super) fn file_name(&self) -> String {
        format!("{}{}", self.pid, series::SUFFIX)
    }

    /// Returns whether nothing but its checkpoint can bring it back.
    pub(super) fn is_job(&self) -> bool {
        self.workload.unit.is_none() && self.container.is_none()
    }

    /// Returns its triggers, and then its service.
    pub(super) fn units(&self) -> impl Iterator<Item = &str> {
        let triggers = self.workload.triggers.iter().map(|trigger| &trigger.name);
        triggers.chain(&self.workload.unit).map(String::as_str)
    }

    /// Changes the fence of each of its units, also after a failure.
    pub(super) fn with_fences(&self, change: impl Fn(&Fence) -> io::Result<()>) -> io::Result<()> {
        let each = self
            .units()
            .map(|unit| change(&Fence::new(Path::new(FENCES), unit)?));
        Vec::from_iter(each).into_iter().collect()
    }
}

/// The work. It is recorded before anything is changed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Record {
    /// The agent that has written it, and so the boot.
    pub(super) agent: Process,
    pub(super) ending: Ending,
    /// The codes of the accepted risks.
    pub(super) accepted: Vec<String>,
    pub(super) members: Vec<Kept>,
    /// Where their checkpoints are: [`DIRECTORY`], or a new directory in one that the administrator has named.
    pub(super) checkpoints: PathBuf,
}

impl Stored for Record {}

impl Record {
    pub(super) fn read() -> io::Result<Option<Self>> {
        match Self::load(&path(RECORDS[0])) {
            Ok(Some(record)) => Ok(Some(record)),
            first => Self::load(&path(RECORDS[1]))?.map_or(first, |copy| Ok(Some(copy))),
        }
    }

    pub(super) fn write(&self) -> io::Result<()> {
        RECORDS
            .iter()
            .try_for_each(|name| self.store(&path(name), Durability::Full))
    }

    pub(super) fn checkpoint(&self, member: &Kept) -> PathBuf {
        self.checkpoints.join(member.file_name())
    }

    /// Removes it, with all that it names.
    pub(super) fn remove(&self) -> io::Result<()> {
        if self.checkpoints != Path::new(DIRECTORY) {
            fs::remove_dir_all(&self.checkpoints).unless_gone()?;
        }
        remove()
    }

    /// Lets all units start. It needs no reload.
    pub(super) fn unfence(&self) -> io::Result<()> {
        let each = self
            .members
            .iter()
            .map(|member| member.with_fences(Fence::remove));
        Vec::from_iter(each).into_iter().collect()
    }
}

/// What is known only of the frozen work.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Commit {
    /// Those of the host.
    pub(super) addresses: BTreeSet<IpAddr>,
    /// Where its peers wait: at one address, or at all.
    pub(super) ports: Vec<(Option<IpAddr>, Ports)>,
    /// After this PID come many that it does not have.
    pub(super) last_pid: u32,
    /// Likewise, and far from those that a twin takes.
    pub(super) last_pid_at_home: u32,
    /// Its processes.
    pub(super) pids: BTreeSet<u32>,
    pub(super) archives: Vec<Archive>,
    /// The entries of `/run` that each workload uses.
    pub(super) runtime: Claims,
}

impl Stored for Commit {}

#[cfg(test)]
mod tests {
    use super::*;

    fn golden<T: Stored>(name: &str) -> T {
        let directory =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/released/golden-0.18.0/reboot");
        T::load(&directory.join(name))
            .expect("read")
            .expect("a record")
    }

    #[test]
    fn the_records_of_version_1_open() {
        let (record, commit): (Record, Commit) = (golden(RECORDS[0]), golden(COMMITTED));
        assert_eq!((record.ending, record.members.len()), (Ending::Kexec, 13));
        let first = &record.members[0];
        assert!(first.units().eq(["postgresql@17-main.service"]));
        assert_eq!(record.checkpoint(first), path("2001266.pmig"));
        let containers = record
            .members
            .iter()
            .filter(|member| member.container.is_some());
        let jobs = record.members.iter().filter(|member| member.is_job());
        assert_eq!((containers.count(), jobs.count()), (4, 2));

        let mut site = Ports::default();
        site.insert(true, 80);
        assert_eq!(commit.ports[2], (Some([10, 77, 0, 100].into()), site));
        assert_eq!((commit.last_pid, commit.archives.len()), (2549882, 2));
        assert_eq!(
            commit.runtime["mariadb.service"],
            [Path::new("/run/mysqld")]
        );
    }
}
