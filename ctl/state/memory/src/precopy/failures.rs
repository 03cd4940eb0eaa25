// SPDX-License-Identifier: GPL-2.0
//! Failures of pre-copy. They lose no data but lengthen the pause, so the report names each.
//!
//! After an error the pause must also [stay short](ensure_short_pause), or the migration or checkpoint fails. A [`limitation`] is no error,
//! since another attempt would meet it again.

use crate::strategy::BULK_BYTES;
use pmig_image::tree::Tree;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::io;

/// Returns a reason why some memory cannot be pre-copied at all.
pub fn limitation(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, reason)
}

/// Fails if the `bytes` that the error `cause` has left for the freeze would dominate the pause.
pub fn ensure_short_pause(cause: &str, bytes: u64) -> Result<(), Failure> {
    if bytes < BULK_BYTES {
        return Ok(());
    }
    let text = format!(
        "pre-copy has failed, which would leave at least {} MiB for the freeze: {cause}; try again, or accept the pause with `migrate --strategy stop-and-copy`",
        bytes >> 20
    );
    Err(Failure::new(FailureCode::DowntimeExceeded, text))
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Cause {
    text: String,
    is_error: bool,
}

/// The host PIDs of the affected processes, by cause.
#[derive(Debug, Default)]
pub struct PrecopyFailures(BTreeMap<Cause, BTreeSet<u32>>);

impl PrecopyFailures {
    /// Records that `error` has kept memory of the process `pid` from being pre-copied.
    pub fn add(&mut self, pid: u32, error: &io::Error) {
        let cause = match error.raw_os_error() {
            Some(libc::ESTALE) => Cause {
                text: "execve, or a write to clear_refs, has ended dirty tracking".to_owned(),
                is_error: false,
            },
            _ => Cause {
                text: error.to_string(),
                is_error: error.kind() != io::ErrorKind::Unsupported,
            },
        };
        if !self.0.contains_key(&cause) {
            tracing::warn!(pid, cause = cause.text, "pre-copy has failed");
        }
        self.0.entry(cause).or_default().insert(pid);
    }

    /// Records that `tree` [has untracked writes](super::rounds::has_untracked_writes).
    pub fn add_untracked_writes(&mut self, tree: &Tree) {
        let reason = limitation("a file on a network file system is open with O_DIRECT");
        for image in &tree.processes {
            self.add(image.host_pid(), &reason);
        }
    }

    /// Applies [`ensure_short_pause`] to the processes that had an error. `left` has the bytes for the freeze, by PID.
    pub fn judge(&self, left: &[(u32, u64)]) -> Result<(), Failure> {
        let errors = || self.0.iter().filter(|(cause, _)| cause.is_error);
        let cause_of = |pid| errors().find(|(_, pids)| pids.contains(pid));
        let affected = left
            .iter()
            .filter_map(|(pid, bytes)| Some((*bytes, cause_of(pid)?.0)));
        let total = affected.clone().map(|(bytes, _)| bytes).sum();
        affected
            .max()
            .map_or(Ok(()), |(_, cause)| ensure_short_pause(&cause.text, total))
    }

    /// Forgets the processes that are not in `tree`.
    pub(crate) fn retain(&mut self, tree: &Tree) {
        let is_member = |pid: &u32| tree.processes.iter().any(|image| image.host_pid() == *pid);
        self.0.values_mut().for_each(|pids| pids.retain(is_member));
    }

    /// Returns a note for each cause.
    pub fn notes(&self) -> Vec<String> {
        let note = |(Cause { text, .. }, pids): (&Cause, &BTreeSet<u32>)| {
            let first = pids.first()?;
            let others = match pids.len() - 1 {
                0 => String::new(),
                count => format!(" and {count} more"),
            };
            Some(format!(
                "pre-copy has failed for process {first}{others}, which left more memory for the freeze: {text}"
            ))
        };
        self.0.iter().filter_map(note).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_error_that_leaves_much_memory_is_fatal() {
        let mut failures = PrecopyFailures::default();
        failures.add(5, &limitation("it is stopped"));
        failures.add(6, &io::Error::from_raw_os_error(libc::ESTALE));
        failures.add(7, &io::Error::other("minor"));
        failures.add(8, &io::Error::other("major"));
        let judge =
            |bytes| failures.judge(&[(4, 1 << 30), (5, 1 << 30), (6, 1 << 30), (7, 1), (8, bytes)]);
        assert!(judge(BULK_BYTES - 2).is_ok());
        let failure = judge(BULK_BYTES - 1).expect_err("a long pause");
        assert!(failure.message.contains("16 MiB for the freeze: major"));
    }

    #[test]
    fn processes_with_one_cause_share_a_note() {
        let mut failures = PrecopyFailures::default();
        for pid in [9, 7, 8, 7] {
            failures.add(pid, &io::Error::other("a scan has failed"));
        }
        failures.add(5, &io::Error::from_raw_os_error(libc::ESTALE));
        assert_eq!(
            failures.notes(),
            [
                "pre-copy has failed for process 7 and 2 more, which left more memory for the freeze: a scan has failed",
                "pre-copy has failed for process 5, which left more memory for the freeze: execve, or a write to clear_refs, has \
                 ended dirty tracking",
            ]
        );
    }
}
