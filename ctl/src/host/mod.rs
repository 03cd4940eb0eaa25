// SPDX-License-Identifier: GPL-2.0
//! Facts about this host and its processes, and the checks for obstacles to migration.
//!
//! Agents first exchange [`HostFacts`], and [`compare()`] checks that the two hosts are compatible. [`admission`] turns
//! the module's records of a process into [`Found`] obstacles, and [`limits`] checks system-wide limits. The obstacles
//! are defined in [`pmig_core::obstacle`].
#![forbid(unsafe_code)]

pub mod addresses;
pub mod admission;
pub(crate) mod apparmor;
pub(crate) mod autogroup;
mod compare;
mod cpu;
pub mod cpu_use;
pub mod devices;
pub mod doctor;
pub mod elf;
mod facts;
pub mod filters;
mod found;
mod guest;
mod landlock;
pub mod limits;
pub mod mountinfo;
pub mod overlay;
pub mod packets;
pub mod podman;
mod privileges;
mod proc_settings;
pub mod process;
mod quotas;
mod reach;
mod rtnetlink;
pub mod service;
pub mod setup;
pub(crate) mod tool;
pub mod translation;
pub mod tree;
pub mod user;
pub mod vdso;
pub mod view;

pub use compare::compare;
pub use cpu::CpuFacts;
pub use facts::HostClocks;
pub use facts::HostError;
pub use facts::HostFacts;
pub use facts::HostNamespaces;
pub use found::Found;
pub use guest::Guest;
pub use limits::HostLimits;
