// SPDX-License-Identifier: GPL-2.0
//! Checkpoint files: the pages of memory and files, and an opaque description. `docs/dev/checkpoint-format.md` specifies them.
//!
//! A series gets a full checkpoint when its increments together are as large as the last one. An encrypted series also
//! needs one after each restore or restart of the agent.
#![forbid(unsafe_code)]

// Each paragraph is a floor, which imports only from those before it.
pub mod error;

pub mod format;
pub mod series;

pub mod encryption;
mod index;

pub mod reader;

pub mod baseline;

pub mod writer;

#[cfg(test)]
mod tests;
