// SPDX-License-Identifier: GPL-2.0
//! Sandboxes that a user has made with bubblewrap, and that have a PID namespace.
//!
//! The bwrap outside is the monitor. The destination runs another as that user, with the same options. `--block-fd` keeps its
//! child waiting in the finished sandbox, as the placeholder.

pub mod engine;
mod options;
