// SPDX-License-Identifier: GPL-2.0
//! The steps in the migration of a container, for any engine: what may move, the hand-over, and the removal of what stays.

pub(crate) mod adapter;
pub mod attach;
pub mod data;
pub mod exec;
pub mod kept;
pub mod ownership;
pub mod ports;
pub mod removal;
pub mod supervisor;
pub mod unit;
