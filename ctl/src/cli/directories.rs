// SPDX-License-Identifier: GPL-2.0
//! The arguments of `--copy-dir`.

use pmig_proto::CopyMode;
use std::io;
use std::path::PathBuf;

/// Makes the path absolute. The agent resolves it, in the mount namespace of the processes.
pub(super) fn parse_directory(text: &str) -> io::Result<PathBuf> {
    std::path::absolute(text)
}

/// Returns the mode of `--copy-files`, which `--copy-dir` implies.
pub(crate) fn copy_mode(given: Option<CopyMode>, directories: &[PathBuf]) -> Option<CopyMode> {
    given.or((!directories.is_empty()).then_some(CopyMode::Update))
}
