// SPDX-License-Identifier: GPL-2.0
//! Resolves migrations whose outcome is unknown, after a lost link or an agent restart.

pub(crate) mod custody;
pub(crate) mod mail;
mod outcome;
pub(crate) mod ownership;
pub mod recovery;
pub(crate) mod resolution;
pub(crate) mod switchover;
pub(crate) mod visits;
