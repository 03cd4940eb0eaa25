// SPDX-License-Identifier: GPL-2.0
//! The evidence that two hosts see the same network file system.

use serde::Deserialize;
use serde::Serialize;

/// Seconds and nanoseconds.
pub type Timestamp = (i64, u32);

/// The witnesses of one mount point. It crosses the wire as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Share {
    pub point: Vec<u8>,
    /// Whether the processes keep results there.
    pub is_written: bool,
    pub witnesses: Vec<(Vec<u8>, Timestamp)>,
    #[serde(default)]
    pub touch: Option<Touch>,
    /// The mount points at or below it that are read-only.
    #[serde(default)]
    pub read_only: Vec<Vec<u8>>,
    /// Why it has no witnesses.
    #[serde(default)]
    pub failure: Option<String>,
}

/// The timestamps of a path just after the source has set them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Touch {
    pub path: Vec<u8>,
    pub ctime: Timestamp,
    /// It outlasts writes. `None` if the file system did not take it.
    pub atime: Option<Timestamp>,
}
