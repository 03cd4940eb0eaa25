// SPDX-License-Identifier: GPL-2.0
//! Checkpoints. [`save`] is the source's half of a migration and [`restore`] the destination's, with a file between them.
//!
//! `pmigctl` opens the files and passes them, and the agent writes beside them with the caller's IDs. Keys never reach it.

mod claims;
mod output;
mod prepare;
pub(crate) mod requests;
mod restore;
mod restore_order;
mod save;
pub mod saved;
pub(crate) mod schedules;
