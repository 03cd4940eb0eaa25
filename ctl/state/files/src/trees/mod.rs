// SPDX-License-Identifier: GPL-2.0
//! Copied trees: the working directories under `--copy-files`, and those of `--copy-dir`.
//!
//! The survey selects the roots. Each capture walks them and adds their closed regular files to the file manifest, as
//! followers; directories, symlinks and further hard links become nodes. All of it stays on the source as stale copies,
//! so that a return finds what has been deleted or renamed since.
//!
//! A tree that the user has not named is *optional*: where it conflicts with the destination's files, those are kept
//! and the migration goes on.

pub mod capture;
pub mod restore;
pub mod select;
#[cfg(test)]
mod tests;
pub mod walk;
