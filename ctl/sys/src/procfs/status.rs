// SPDX-License-Identifier: GPL-2.0
//! Parses `/proc/PID/status` (proc_pid_status(5)).
//!
//! A field is parsed only when it is asked for: `NSpid` is read for each restored thread during the freeze. The `procfs`
//! crate builds a map of all fields, and fails if the command name is not UTF-8.

use crate::procfs;
use crate::procfs::path;
use std::fmt::Display;
use std::io;

/// The `status` of a task. The default has no fields, like a task that is gone.
#[derive(Clone, Debug, Default)]
pub struct Status(String);

impl From<String> for Status {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl Status {
    /// Reads the status of a task.
    pub fn read(task: impl Display) -> io::Result<Self> {
        procfs::read_record_to_string(path::of(task, "status")).map(Self)
    }

    /// Returns the text of a field. `key` includes its colon.
    pub fn field(&self, key: &str) -> Option<&str> {
        procfs::field(&self.0, key)
    }

    /// Returns the thread group ID.
    pub fn tgid(&self) -> Option<u32> {
        self.field("Tgid:")?.parse().ok()
    }

    /// Returns the parent's PID.
    pub fn ppid(&self) -> Option<u32> {
        self.field("PPid:")?.parse().ok()
    }

    /// Returns the real, effective, saved and file system UID.
    pub fn uids(&self) -> Option<[u32; 4]> {
        procfs::numbers(self.field("Uid:")?).try_into().ok()
    }

    /// Returns the number of threads, including a zombie leader.
    pub fn threads(&self) -> Option<u32> {
        self.field("Threads:")?.parse().ok()
    }

    /// Returns the resident set size in bytes. Kernel threads and zombies have none.
    pub fn resident_bytes(&self) -> Option<u64> {
        procfs::size_field(&self.0, "VmRSS:")
    }

    /// Returns `NSpid`: the task's ID in each PID namespace, outermost first.
    pub fn namespace_pids(&self) -> Vec<u32> {
        procfs::numbers(self.field("NSpid:").unwrap_or_default())
    }

    /// Returns a capability set: `CapEff:`, `CapBnd:` …
    pub fn capabilities(&self, key: &str) -> Option<u64> {
        u64::from_str_radix(self.field(key)?, 16).ok()
    }
}
