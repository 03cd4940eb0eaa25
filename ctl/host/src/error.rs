// SPDX-License-Identifier: GPL-2.0
//! Errors of creating and driving vessels.

use pmig_wire::record::Kind;
use std::io;

/// A failure to create a vessel or to run an operation in it. The vessel is then unusable and must be killed.
#[derive(Debug, thiserror::Error)]
pub enum VesselError {
    /// Something that admission should have refused.
    #[error("{object} cannot be restored on this host")]
    Unsupported {
        /// The object that cannot be restored.
        object: String,
    },
    /// The address space has no gap that is large enough for the stub.
    #[error("the process leaves no gap of {size} bytes in its address space")]
    NoGap {
        /// The required size in bytes.
        size: u64,
    },
    /// A required PID or TID is in use, and a PID namespace was not requested.
    #[error("the PID or TID {tid} is in use on this host")]
    PidTaken {
        /// The PID or TID.
        tid: u32,
    },
    /// A required pty index is in use, and a private devpts instance was not requested.
    #[error("the pseudo terminal {index} is in use on this host")]
    TerminalTaken {
        /// The pty index.
        index: u32,
    },
    /// The process has changed since the vessel was created; a new vessel is needed.
    #[error("the vessel does not fit the process any more: {reason}")]
    Outgrown {
        /// What changed.
        reason: String,
    },
    /// The vessel failed to start.
    #[error("cannot {step}: {source}")]
    Spawn {
        /// The step that failed.
        step: &'static str,
        /// Why it failed.
        source: io::Error,
    },
    /// A system call of the vessel failed.
    #[error("cannot {what}: {source}")]
    Call {
        /// The operation that failed.
        what: String,
        /// Why it failed.
        source: io::Error,
    },
    /// An operation of the agent on behalf of the vessel failed.
    #[error("cannot {what}: {source}")]
    Agent {
        /// The operation that failed.
        what: String,
        /// Why it failed.
        source: io::Error,
    },
    /// A file is not the one that the process has open.
    #[error("{path} is a different file on this host: {difference}")]
    FileDiffers {
        /// Its path.
        path: String,
        /// What differs.
        difference: String,
    },
    /// A mapping is not at its required address.
    #[error("the mapping {start:x}-{end:x} is not at its expected address")]
    Misplaced {
        /// Start address.
        start: u64,
        /// End address, exclusive.
        end: u64,
    },
    /// The image lacks a required record.
    #[error("the image lacks {0:?}")]
    Incomplete(Kind),
    /// The vessel was killed from outside.
    #[error("the vessel was killed")]
    Died,
    /// The vessel did not respond in time.
    #[error("the vessel did not finish in time: {what}")]
    Timeout {
        /// The pending operation.
        what: String,
    },
    /// A list of system calls does not fit into the shared memory.
    #[error("a syscall list of {size} bytes does not fit into the vessel's memory")]
    TooLarge {
        /// Its size.
        size: usize,
    },
}

impl VesselError {
    /// Creates the error for a system call of the vessel that returned `result`, a negative errno.
    pub fn call(what: impl Into<String>, result: i64) -> Self {
        let number = i32::try_from(result.saturating_neg()).unwrap_or(libc::EIO);
        Self::Call {
            what: what.into(),
            source: io::Error::from_raw_os_error(number),
        }
    }

    /// Returns a function that wraps an I/O error of the agent's operation `what`.
    pub fn agent(what: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let what = what.into();
        move |source| Self::Agent { what, source }
    }

    /// Returns the errno of the failed operation, if any.
    pub fn errno(&self) -> Option<i32> {
        match self {
            Self::Spawn { source, .. } | Self::Call { source, .. } | Self::Agent { source, .. } => {
                source.raw_os_error()
            }
            _ => None,
        }
    }
}
