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
