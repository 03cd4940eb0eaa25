// SPDX-License-Identifier: GPL-2.0
//! Why an image cannot be captured or decoded.

use pmig_wire::record::DecodeError;
use pmig_wire::record::Kind;

/// Why a record stream is not a valid image.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ImageError {
    /// The stream cannot be parsed as records.
    #[error("the record stream is damaged: {0:?}")]
    Decode(DecodeError),
    /// A record of a known kind that does not belong in an image.
    #[error("unexpected record {0:?} in an image")]
    Unconsumed(Kind),
    /// A required record is missing.
    #[error("the record {0:?} is missing")]
    Missing(Kind),
    /// A record that must be unique occurs twice.
    #[error("duplicate record {0:?} of {1}")]
    Duplicate(Kind, u64),
    /// The records of one kind exceed their limit.
    #[error("too many {0:?} records")]
    TooMany(Kind),
    /// A record refers to an object that the image does not contain.
    #[error("the record {kind:?} of {object:#x} refers to {target:?} {reference}, which is not in the image")]
    Unresolved {
        /// Kind of the referring record.
        kind: Kind,
        /// ID of the referring record.
        object: u64,
        /// Kind of the missing object.
        target: Kind,
        /// ID of the missing object.
        reference: u64,
    },
    /// A record holds an invalid value.
    #[error("the record {kind:?} of {object:#x} is invalid: {reason}")]
    Invalid {
        /// Kind of the record.
        kind: Kind,
        /// ID of the record.
        object: u64,
        /// What is wrong.
        reason: &'static str,
    },
}

/// Why the agent's part of a capture failed.
#[derive(Debug, thiserror::Error)]
pub enum CaptureError {
    /// A system call failed.
    #[error("cannot {what}: {source}")]
    Io {
        /// The operation that failed.
        what: String,
        /// The underlying error.
        source: std::io::Error,
    },
    /// Some state could not be captured and would be lost.
    #[error("{0}")]
    Lost(String),
    /// A relay has data in transit that cannot be captured at this moment.
    #[error("{0}")]
    Busy(String),
}

pub fn io(what: impl Into<String>) -> impl FnOnce(std::io::Error) -> CaptureError {
    let what = what.into();
    move |source| CaptureError::Io { what, source }
}
