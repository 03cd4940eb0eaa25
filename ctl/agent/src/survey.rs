// SPDX-License-Identifier: GPL-2.0
//! The result of the admission scan of running processes.

use pmig_proto::CopyMode;
use pmig_proto::ObstacleReport;

/// The result of surveying running processes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Survey {
    /// The PID of the first process on its host, or 0 if unknown.
    pub pid: u32,
    /// Their state, as a record stream.
    pub records: Vec<u8>,
    /// The source's obstacles.
    pub obstacles: Vec<ObstacleReport>,
    /// Their resident memory in bytes, or 0 if unknown.
    pub memory_bytes: u64,
    /// Which of the offered files are copied; `None` if there are none.
    pub copies: Option<CopyMode>,
    /// Whether the records fail to form a valid tree, as happens for some refused processes.
    pub is_odd: bool,
    /// The requesting user on the source; empty for root.
    pub user: String,
}
