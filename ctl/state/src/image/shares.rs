// SPDX-License-Identifier: GPL-2.0
//! The evidence that two hosts see the same network file system.

use serde::Deserialize;
use serde::Serialize;

/// Seconds and nanoseconds.
pub(crate) type Timestamp = (i64, u32);

/// The witnesses of one mount point. It crosses the wire as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Share {
    pub(crate) point: Vec<u8>,
    /// Whether the processes keep results there.
    pub(crate) is_written: bool,
    pub(crate) witnesses: Vec<(Vec<u8>, Timestamp)>,
    #[serde(default)]
    pub(crate) touch: Option<Touch>,
    /// The mount points at or below it that are read-only.
    #[serde(default)]
    pub(crate) read_only: Vec<Vec<u8>>,
    /// Why it has no witnesses.
    #[serde(default)]
    pub(crate) failure: Option<String>,
}

/// The timestamps of a path just after the source has set them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Touch {
    pub(crate) path: Vec<u8>,
    pub(crate) ctime: Timestamp,
    /// It outlasts writes. `None` if the file system did not take it.
    pub(crate) atime: Option<Timestamp>,
}
