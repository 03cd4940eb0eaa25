// SPDX-License-Identifier: GPL-2.0
//! The released library: the traits and types of `pmig_ctl::agent`, frozen. Nothing else in this crate uses them.
//!
//! `foreign` runs the agent on a program's implementation of the traits. `builtin` implements them for pmig's own machines, for
//! programs that call them. Neither learns new features: what a released trait cannot express must be refused in `foreign`.

mod builtin;
mod entry_points;
mod foreign;
mod traits;
mod types;

pub use entry_points::inspect;
pub use traits::Destination;
pub use traits::Machine;
pub use traits::Parked;
pub use traits::Source;
pub use types::Captured;
pub use types::Rounds;
pub use types::Survey;
