// SPDX-License-Identifier: GPL-2.0
//! Errors of the agent's part of a capture.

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

pub(crate) fn io(what: impl Into<String>) -> impl FnOnce(std::io::Error) -> CaptureError {
    let what = what.into();
    move |source| CaptureError::Io { what, source }
}
