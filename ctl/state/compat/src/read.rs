// SPDX-License-Identifier: GPL-2.0
//! Reads the files that describe a host.

use pmig_sys::procfs;
use std::io;

/// A failure to collect or decode host facts.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    /// A file cannot be read.
    #[error("cannot read {path}: {source}")]
    Read {
        /// The file.
        path: String,
        /// The cause.
        source: io::Error,
    },
    /// A file lacks expected content.
    #[error("{path} has no {what}")]
    Format {
        /// The file.
        path: String,
        /// What is missing.
        what: &'static str,
    },
    /// A peer's facts cannot be decoded.
    #[error("malformed host facts: {0}")]
    Encoding(serde_json::Error),
    /// A system call failed.
    #[error("{call}: {source}")]
    Call {
        /// The system call.
        call: &'static str,
        /// The cause.
        source: nix::Error,
    },
}

/// Reads a small text file and trims trailing whitespace.
pub fn read(path: &str) -> Result<String, HostError> {
    procfs::read_to_string(path)
        .map(|text| text.trim_end().to_owned())
        .map_err(|source| HostError::Read {
            path: path.to_owned(),
            source,
        })
}
