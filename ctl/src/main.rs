// SPDX-License-Identifier: GPL-2.0
//! The `pmigctl` binary. [`pmig_ctl::cli`] defines its command line.
#![forbid(unsafe_code)]

use std::process::ExitCode;

fn main() -> ExitCode {
    pmig_ctl::cmd::main()
}
