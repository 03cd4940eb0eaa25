// SPDX-License-Identifier: GPL-2.0
//! Charges the work of a file server to its job.
//!
//! The server cannot join the job's own cgroup. A logout or a shutdown ends what is in there, and a job that comes home needs
//! it empty. So it gets a scope in the job's slice, with the limits of the cgroups between the two.

use crate::systemd::manager::Setting;
use pmig_host::process::cgroup_directory;
use pmig_host::process::CGROUPS;
use pmig_host::view;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use serde::Deserialize;
use serde::Serialize;
use std::io;
use std::path::Path;
use std::path::PathBuf;

/// A server needs this much for its buffers.
const MIN_MEMORY: u64 = 64 << 20;
/// The file, the property, and the least value of each limit.
const LIMITS: [(&str, &str, u64); 4] = [
    ("memory.max", "MemoryMax", MIN_MEMORY),
    ("memory.high", "MemoryHigh", MIN_MEMORY),
    ("memory.swap.max", "MemorySwapMax", 0),
    ("cpu.max", "CPUQuotaPerSecUSec", 10_000),
];

/// What a process is charged to. It is stored with a suspended server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Accounting {
    /// The cgroup of its innermost slice of the system manager, relative to the root.
    slice: PathBuf,
    /// The tightest limits below that, by their files.
    limits: Vec<(String, u64)>,
}

/// Returns bytes, or microseconds per second, or `None` for no limit.
fn parse_limit(text: &str) -> Option<u64> {
    let mut numbers = text.split_ascii_whitespace().map(str::parse::<u64>);
    match (numbers.next()?.ok()?, numbers.next()) {
        (quota, Some(Ok(period))) => quota.saturating_mul(1_000_000).checked_div(period),
        (bytes, _) => Some(bytes),
    }
}

impl Accounting {
    /// Returns that of a process.
    pub fn of(pid: u32) -> io::Result<Self> {
        let directory = cgroup_directory(pid)?;
        let cgroup = directory.strip_prefix(CGROUPS).map_err(io::Error::other)?;
        Self::read(&view::on_host(Path::new(CGROUPS)), cgroup)
    }

    fn read(root: &Path, cgroup: &Path) -> io::Result<Self> {
        let slice: PathBuf = cgroup
            .iter()
            .take_while(|name| name.as_encoded_bytes().ends_with(b".slice"))
            .collect();
        let mut limits = Vec::new();
        for (file, ..) in LIMITS {
            let mut values = Vec::new();
            for level in cgroup.ancestors().take_while(|level| *level != slice) {
                let text = procfs::read_to_string(root.join(level).join(file)).unless_gone()?;
                values.extend(text.as_deref().and_then(parse_limit));
            }
            limits.extend(
                values
                    .into_iter()
                    .min()
                    .map(|least| (file.to_owned(), least)),
            );
        }
        Ok(Self { slice, limits })
    }

    /// Returns the cgroup directory of the slice, unless that is the root.
    pub(super) fn slice(&self) -> Option<PathBuf> {
        self.slice
            .file_name()
            .map(|_| Path::new(CGROUPS).join(&self.slice))
    }

    pub(super) fn settings(&self) -> Vec<Setting> {
        let setting = |(file, value): &(String, u64)| {
            let (_, property, least) = LIMITS.into_iter().find(|limit| limit.0 == file)?;
            Some((property, least.max(*value).into()))
        };
        self.limits.iter().filter_map(setting).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn a_job_has_its_system_slice_and_the_tightest_limits_below_that() {
        let root = tempfile::tempdir().expect("a directory");
        let cgroup = Path::new("a.slice/user@7.service/app.slice/job.scope");
        fs::create_dir_all(root.path().join(cgroup)).expect("made");
        let values = [
            ("max", "50000 100000"),
            ("7", "max 100000"),
            ("9", "max 100000"),
            ("1", "1000 100000"),
        ];
        for (level, (memory, cpu)) in cgroup.ancestors().zip(values) {
            fs::write(root.path().join(level).join("memory.max"), memory).expect("written");
            fs::write(root.path().join(level).join("cpu.max"), cpu).expect("written");
        }
        let found = Accounting::read(root.path(), cgroup).expect("read");
        assert_eq!(
            found.settings(),
            [
                ("MemoryMax", MIN_MEMORY.into()),
                ("CPUQuotaPerSecUSec", 500_000u64.into())
            ]
        );
        let golden = b"\x07a.slice\x02\x0amemory.max\x07\x07cpu.max\xa0\xc2\x1e";
        assert_eq!(postcard::from_bytes(golden), Ok(found));
    }
}
