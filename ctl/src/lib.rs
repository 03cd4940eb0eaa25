// SPDX-License-Identifier: GPL-2.0
//! `pmigctl`: pmig's command line and agent.
//!
//! The command line is thin: [`cli`] defines it, and [`cmd`] has one file per subcommand. The work is done by the
//! internal crates beside this one, which docs/dev/architecture.md maps.
#![forbid(unsafe_code)]

pub mod cli;

pub mod cmd;
