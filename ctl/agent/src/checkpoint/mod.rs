// SPDX-License-Identifier: GPL-2.0
//! Checkpoints. [`save`] is the source's half of a migration and [`restore`] the destination's, with a file between them.
//!
//! `pmigctl` opens the files and passes them, and the agent writes beside them with the caller's IDs. Keys never reach it.

mod claims;
pub(crate) mod output;
mod prepare;
pub(crate) mod requests;
pub(crate) mod restore;
pub(crate) mod restore_order;
pub(crate) mod save;
pub mod saved;
pub(crate) mod schedules;
