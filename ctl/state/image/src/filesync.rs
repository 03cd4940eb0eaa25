// SPDX-License-Identifier: GPL-2.0
//! Image records for file synchronization: build IDs, ownership, extended attributes, parent directories, stale copies.

use crate::file::OpenFile;
use pmig_wire::filesync;
use pmig_wire::filesync::Build;
use pmig_wire::filesync::Directory;
use pmig_wire::ghost_files::Contents;
use serde::Deserialize;
use serde::Serialize;

/// Identifies the build of an executable or library.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileBuild {
    /// The fixed part.
    pub build: Build,
    /// The ELF build-id.
    pub id: Vec<u8>,
}

/// An extended attribute of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileAttribute {
    /// ID of the [`pmig_wire::file::File`] that the file's [`Contents`] names.
    pub file: u32,
    /// Its name.
    pub name: Vec<u8>,
    /// Its value; `None` if it is too large for a record.
    pub value: Option<Vec<u8>>,
}

/// A stale copy: a file that the processes could write and left behind on an earlier host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StaleCopy {
    /// Its path as seen from the initial root.
    pub path: Vec<u8>,
    /// Its inode number on that host.
    pub inode: u64,
    /// Its size when the processes left, in bytes.
    pub size: u64,
    /// Its mtime: seconds and nanoseconds.
    pub mtime: (i64, u32),
    /// Its ctime, which no program can set. Release 0.17.0 did not record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ctime_ns: Option<u64>,
}

impl pmig_sys::stored::Stored for StaleCopy {}

impl StaleCopy {
    /// Returns the tail of its record: the path, and after a NUL the ctime, if it has one.
    pub fn tail(&self) -> Vec<u8> {
        let mut tail = self.path.clone();
        if let Some(ctime) = self.ctime_ns {
            tail.push(0);
            tail.extend(ctime.to_le_bytes());
        }
        tail
    }

    /// The inverse of [`Self::tail`].
    pub fn split_tail(tail: &[u8]) -> (&[u8], Option<u64>) {
        match tail.split_last_chunk() {
            Some(([path @ .., 0], ctime)) => (path, Some(u64::from_le_bytes(*ctime))),
            _ => (tail, None),
        }
    }
}

impl From<&StaleCopy> for filesync::Remnant {
    fn from(one: &StaleCopy) -> Self {
        Self {
            inode: one.inode.into(),
            size: one.size.into(),
            mtime_seconds: one.mtime.0.into(),
            mtime_nanoseconds: one.mtime.1.into(),
        }
    }
}

/// An ancestor directory of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AncestorDirectory {
    /// The fixed part.
    pub directory: Directory,
    /// Its path as seen from the initial root.
    pub path: Vec<u8>,
}

impl AncestorDirectory {
    /// Returns whether it has been removed on the source.
    pub fn is_removed(&self) -> bool {
        self.directory.mode.get() & filesync::DIRECTORY_REMOVED != 0
    }
}

/// A file that the source offers.
#[derive(Debug)]
pub struct ManifestEntry<'a> {
    /// The open file that represents it.
    pub first: &'a OpenFile,
    /// All open files that refer to it by the same path.
    pub group: Vec<&'a OpenFile>,
    /// Its metadata.
    pub contents: Contents,
}

/// Where the process `pid` remembers the device and inode number of the open file `file`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredId {
    pub file: u32,
    pub pid: u32,
    pub address: u64,
}
