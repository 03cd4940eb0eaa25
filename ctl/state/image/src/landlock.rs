// SPDX-License-Identifier: GPL-2.0
//! Image records of Landlock domains, their rules, and the tasks and open files that use them.

use pmig_wire::landlock::LandlockDomain;
use pmig_wire::landlock::LandlockFile;
use pmig_wire::landlock::LandlockRule;
use pmig_wire::landlock::LandlockThread;
use pmig_wire::record::DecodeError;
use pmig_wire::record::Record;

/// The Landlock state of a tree.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Landlock {
    /// The domains in ID order, parents first.
    pub domains: Vec<LandlockDomain>,
    /// Their rules.
    pub rules: Vec<RuleImage>,
    /// Threads and zombies. In a survey, some may have started or exited since their process was inspected.
    pub threads: Vec<LandlockThread>,
    /// Open files.
    pub files: Vec<LandlockFile>,
}

/// A rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuleImage {
    /// The fixed part.
    pub rule: LandlockRule,
    /// The file handle of its inode on the source; may be empty.
    pub handle: Vec<u8>,
    /// The path of its inode, see [`rule::LOCATED`].
    pub path: Vec<u8>,
}

impl RuleImage {
    /// Returns whether any of these [`rule`] bits is set.
    pub fn has(&self, flags: u32) -> bool {
        self.rule.flags.get() & flags != 0
    }

    /// Decodes a `LandlockRule` record.
    pub fn parse(record: &Record<'_>) -> Result<Self, DecodeError> {
        let (rule, tail) = record.parse::<LandlockRule>()?;
        let parts = tail.split_at_checked(rule.handle_length.get() as usize);
        let (handle, path) = parts.ok_or(DecodeError::Size(record.kind as u16))?;
        Ok(Self {
            rule: *rule,
            handle: handle.to_vec(),
            path: path.to_vec(),
        })
    }
}
