// SPDX-License-Identifier: GPL-2.0
//! Passes file locks from the processes to their file server (`lend`), and back ([`reclaim`]).
//!
//! No lock is free in between: the new owner gets it before the commit, and the side that loses gives it up afterwards.
//! The two share an open file, or the module gives the lock a second owner.

mod file;
pub(super) mod lend;
pub(super) mod network;
pub mod reclaim;
pub(super) mod shared;

pub(super) use file::Reference;
