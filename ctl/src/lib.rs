// SPDX-License-Identifier: GPL-2.0
//! `pmigctl`: pmig's command line and agent.
//!
//! The command line is thin: [`cli`] defines it, and [`cmd`] has one file per subcommand. The work is done by the
//! host's [`agent`], which owns the sessions in the kernel module ([`kernel`]), talks to the peer's agent
//! ([`transport`], [`proto`]) and writes decisions to the [`journal`]. The state of a process travels as an [`image`],
//! which [`capture`] completes on the source and [`restore`] turns back into a process on the destination.
#![deny(unsafe_code)]

pub mod agent;
pub mod capture;
pub mod cli;
pub mod cmd;
pub mod config;
pub mod drain;
pub mod history;
pub mod host;
pub mod image;
pub mod journal;
pub mod kernel;
pub mod procfs;
pub mod proto;
pub mod restore;
pub mod strategy;
pub mod supply;
pub mod sys;
pub mod transport;
pub mod trust;
