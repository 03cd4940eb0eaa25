// SPDX-License-Identifier: GPL-2.0
//! The hidden subcommand through which the agent asks whether a user may log in.

use pmig_proto::ExitStatus;
use pmig_state::authz::login;
use std::io;
use std::io::Write;

/// Prints why `user` may not, or `null`.
pub(super) fn run(user: &str, remote_host: Option<&str>) -> anyhow::Result<ExitStatus> {
    let cause = serde_json::to_string(&login::denial(user, remote_host)?)?;
    writeln!(io::stdout(), "\n{cause}")?;
    Ok(ExitStatus::Success)
}
