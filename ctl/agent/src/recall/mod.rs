// SPDX-License-Identifier: GPL-2.0
//! `undrain --recall`: a node asks the hosts of what it has drained temporarily to send that back.
//!
//! Services and containers are found by their ownership records, visitors by their file servers, and other jobs by their
//! tickets. All three are on disk until the processes are home, so a recall that was interrupted can be repeated.

pub(crate) mod home;
mod messages;
pub(crate) mod owner;
pub(crate) mod visitors;
