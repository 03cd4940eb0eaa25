// SPDX-License-Identifier: GPL-2.0
//! Whether an image describes running or frozen processes.

/// Whether the files of an image may still change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CaptureMode {
    /// A survey of running processes: sizes and times of files that they write are not compared.
    Running,
    /// The processes are frozen and their files are stable: everything is compared.
    Frozen,
}
