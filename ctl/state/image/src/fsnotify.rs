// SPDX-License-Identifier: GPL-2.0
//! inotify watches and fanotify marks.

use pmig_wire::event::FanotifyMark;
use pmig_wire::event::InotifyWatch;

/// A watch of an inotify instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Watch {
    /// The fixed part.
    pub watch: InotifyWatch,
    /// The watched path as seen from the initial root.
    pub path: Vec<u8>,
}

/// A mark of a fanotify group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mark {
    /// The fixed part.
    pub mark: FanotifyMark,
    /// The marked path as seen from the initial root.
    pub path: Vec<u8>,
}

/// Begins the path of a watch on a deleted file, which goes on with `ID/INODE`. The ID is that of its open file, or 0 if
/// only other processes have it open.
pub const DELETED: &str = "//deleted/";

/// Returns that ID, if the path is of this kind.
pub fn deleted_file(path: &[u8]) -> Option<u32> {
    let (id, _) = std::str::from_utf8(path)
        .ok()?
        .strip_prefix(DELETED)?
        .split_once('/')?;
    id.parse().ok()
}
