// SPDX-License-Identifier: GPL-2.0
//! pmig's decision logic, without kernel or I/O.
//!
//! Every decision that the module and pmigctl must make identically is made here:
//!
//! - [`obstacle`], [`admission`]: whether a process can be migrated, and the message if it cannot
//! - [`phase`]: the phases of a migration and their undo
//! - [`session`]: which request a session of the module accepts in which state
//! - [`commit`]: who owns the process after a crash
//! - [`validate`], [`seccomp`]: which records from a peer the module accepts
//! - [`vma`]: how a mapping is recreated
//!
//! The crate is compiled into `pmig.ko` and into `pmigctl`. It allocates nothing and cannot panic.

#![cfg_attr(not(any(test, CONFIG_RUST)), no_std)]
#![forbid(unsafe_code)]
#![deny(
    clippy::arithmetic_side_effects,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_used
)]

pub mod admission;
pub mod aio;
pub mod apparmor;
pub mod commit;
pub mod feature;
pub mod inet;
pub mod obstacle;
pub mod phase;
pub mod ring;
pub mod seccomp;
pub mod segment;
pub mod session;
pub mod trace;
pub mod validate;
pub mod vma;
pub mod xstate;

/// Whether a capability set holds the capability `number`.
pub fn has_capability(set: u64, number: u32) -> bool {
    set.checked_shr(number)
        .is_some_and(|shifted| shifted & 1 == 1)
}
