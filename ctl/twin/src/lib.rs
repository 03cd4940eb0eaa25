// SPDX-License-Identifier: GPL-2.0
//! The *twin* of a server: a container on a spare host that boots a replica of the server's file systems, and has its addresses.
//!
//! To the server's work, the twin is the next boot of its host. The work is saved as for a reboot in place, the saved state travels
//! with the other files, and the twin restores it. The way back is the same, with only the files that have changed. So nothing is
//! discovered or compared, the engines find their own state, and no file ever has two writers.
//!
//! This crate has the parts. `pmig_agent::reboot` has the protocol, and decides who owns the work.
#![forbid(unsafe_code)]

// Each paragraph is a floor, which imports only from those before it.
pub mod file_systems;
pub mod firewall;
pub mod frames;
pub mod host_ports;
pub mod inside;
mod ip;
mod paths;

pub mod links;
mod packet_socket;
pub mod snapshot;

pub mod bounce;
pub mod merge;
pub mod room;
pub mod store;

pub mod apparmor;
pub mod segment;
pub mod upgrades;

pub mod machine;
pub mod switch;

#[cfg(test)]
mod tests;
