// SPDX-License-Identifier: GPL-2.0
//! Why a replication has failed.

use std::io;
use std::path::PathBuf;

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a replication has failed. Each error ends it, and leaves the stream unusable. Paths are those of the source.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The source cannot read a file.
    #[error("cannot read {0}: {1}")]
    Read(PathBuf, io::Error),
    /// The destination cannot write a file.
    #[error("the destination cannot write {0}: {1}")]
    Write(PathBuf, io::Error),
    /// The data of a round does not fit, and has not been sent.
    #[error("{path} needs {needed} more bytes on the destination, which has {available} free")]
    NoSpace {
        /// The first tree on the file system that is too small.
        path: PathBuf,
        /// Bytes, for all trees on that file system.
        needed: u64,
        /// Bytes, without the reserve for root.
        available: u64,
    },
    /// The destination has run out of blocks, inodes or quota during a round.
    #[error("the destination's disk is full, at {0}")]
    DiskFull(PathBuf),
    /// A tree contains a mount point that is not excluded.
    #[error("{0} is a mount point")]
    MountPoint(PathBuf),
    /// A file keeps changing in the last round.
    #[error("{0} is being changed by a process that is not frozen")]
    NotFrozen(PathBuf),
    /// Another process, which is named, has changed a name or the contents of a file in a replica.
    #[error("on the destination, {1} has changed {0} during the copy: stop it, or the cron job or timer that starts it, and try again; what it wrote is in the incomplete copy that `pmigctl set-aside` lists there")]
    ReplicaChanged(PathBuf, String),
    /// The stream has failed.
    #[error("the connection for copying files has failed: {0}")]
    Stream(io::Error),
    /// The two sides share no protocol version.
    #[error("the hosts share no version of the replication protocol")]
    Version,
    /// A message is malformed or out of order.
    #[error("replication protocol error: {0}")]
    Protocol(String),
    /// The caller has cancelled, or the sender has ended after an error.
    #[error("the copy was cancelled")]
    Cancelled,
}

impl Error {
    pub(crate) fn protocol(what: impl ToString) -> Self {
        Self::Protocol(what.to_string())
    }

    pub(crate) fn read(path: PathBuf, error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::CrossesDevices => Self::MountPoint(path),
            _ => Self::Read(path, error),
        }
    }

    pub(crate) fn write(path: PathBuf, error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::DiskFull(path),
            _ => Self::Write(path, error),
        }
    }
}

/// An error on its way up to the function that knows the path.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FileError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Other(#[from] Error),
}

impl From<rustix::io::Errno> for FileError {
    fn from(errno: rustix::io::Errno) -> Self {
        Self::Io(errno.into())
    }
}

impl FileError {
    pub(crate) fn locate(self, add_path: impl FnOnce(io::Error) -> Error) -> Error {
        match self {
            Self::Io(error) => add_path(error),
            Self::Other(error) => error,
        }
    }
}
