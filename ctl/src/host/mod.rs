// SPDX-License-Identifier: GPL-2.0
//! Facts about this host and its processes, and everything that stands in the way of moving one of them.
//!
//! [`HostFacts`] is what two agents tell each other first; [`compare()`] says whether a process of the one can go on on
//! the other. [`admission`] turns what the module says about a process into [`Found`] obstacles, and [`limits`] says
//! what a host lets no process have. The obstacles themselves are those of [`pmig_core::obstacle`].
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
