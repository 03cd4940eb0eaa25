// SPDX-License-Identifier: GPL-2.0
//! Why a namespace cannot be captured.

use std::collections::BTreeMap;
use std::io;

/// What a check has found, and what the user can do about it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cause {
    /// A clause, in which "it" is the namespace.
    pub text: String,
    pub remedy: &'static str,
}

/// The causes by the inode number of their namespace. They are not encoded.
pub type Causes = BTreeMap<u32, Cause>;

impl Cause {
    pub fn new(text: impl Into<String>, remedy: &'static str) -> Self {
        Self {
            text: text.into(),
            remedy,
        }
    }

    /// The namespace would have another owner on the destination.
    pub fn foreign_owner() -> Self {
        Self::new(
            "another user namespace owns it",
            "have root create it, or run the program in a podman container or in bwrap with --unshare-pid",
        )
    }

    /// The process `pid` is in the namespace, and is not being migrated.
    pub fn shared_with(pid: u32) -> Self {
        Self::new(
            format!("process {pid} is in it too, and stays behind"),
            "end that process, or migrate it too: select a common ancestor or their cgroup",
        )
    }
}

impl From<io::Error> for Cause {
    fn from(error: io::Error) -> Self {
        Self::new(
            format!("reading it failed: {error}"),
            "remove the cause of that error, and try again",
        )
    }
}
