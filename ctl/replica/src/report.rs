// SPDX-License-Identifier: GPL-2.0
//! What a round has done.

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

/// What a round has done.
#[derive(Debug, Clone, Default)]
pub struct Round {
    /// The inodes that were compared with the replica.
    pub inodes_compared: u64,
    /// The data that was read and hashed.
    pub bytes_compared: u64,
    /// The traffic in both directions. That of the first round includes the inventory.
    pub bytes_transferred: u64,
    /// The time until the receiver's answer.
    pub duration: Duration,
    /// Why more was compared than has changed. What a round keeps reporting will lengthen the freeze too.
    pub fallbacks: BTreeSet<Fallback>,
}

/// A slower method that a round has used for a tree, with the cause. The replica is right all the same.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fallback {
    /// It is unknown which files have changed.
    Rescan(PathBuf, String),
    /// It is unknown which parts of large files have changed.
    WholeFiles(PathBuf, String),
    /// The destination reads again the files that another process has opened there.
    OpenedOnDestination(PathBuf),
}

impl fmt::Display for Fallback {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (what, tree, cause) = match self {
            Self::Rescan(tree, cause) => ("all", tree, cause.as_str()),
            Self::WholeFiles(tree, cause) => ("written", tree, cause.as_str()),
            Self::OpenedOnDestination(tree) => {
                ("some", tree, "a process on the destination has opened them")
            }
        };
        write!(
            formatter,
            "{what} files in {} are compared whole: {cause}",
            tree.display()
        )
    }
}
