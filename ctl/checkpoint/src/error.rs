// SPDX-License-Identifier: GPL-2.0
//! Why a checkpoint cannot be read.

use pmig_proto::Failure;
use pmig_proto::FailureCode;
use std::io;

/// A checkpoint cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The magic is wrong.
    #[error("this is not a checkpoint")]
    Magic,
    /// A later release has written it.
    #[error("the checkpoint has format version {0}, which this pmig cannot read")]
    Version(u32),
    /// It ends too early.
    #[error("the checkpoint is truncated")]
    Truncated,
    /// It violates the format.
    #[error("the checkpoint is damaged: {0}")]
    Damaged(String),
    /// It is an increment without its predecessor.
    #[error("the checkpoint is incremental, and the one before it is missing or another")]
    Parent,
    /// No identity decrypts it.
    #[error("the checkpoint is encrypted: name the file with its key by --identity")]
    Encrypted,
    /// The file system has failed.
    #[error("cannot read the checkpoint: {0}")]
    Io(io::Error),
}

impl ReadError {
    /// Creates [`Self::Damaged`].
    pub fn damaged(reason: impl ToString) -> Self {
        Self::Damaged(reason.to_string())
    }
}

impl From<io::Error> for ReadError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => Self::Truncated,
            io::ErrorKind::InvalidData => Self::damaged(error),
            _ => Self::Io(error),
        }
    }
}

impl From<ReadError> for io::Error {
    fn from(error: ReadError) -> Self {
        Self::other(error)
    }
}

impl From<ReadError> for Failure {
    fn from(error: ReadError) -> Self {
        let code = match error {
            ReadError::Version(_) => FailureCode::CheckpointVersion,
            ReadError::Encrypted => FailureCode::CheckpointEncrypted,
            ReadError::Io(_) => FailureCode::CheckpointUnreadable,
            _ => FailureCode::CheckpointDamaged,
        };
        Self::new(code, error.to_string())
    }
}
