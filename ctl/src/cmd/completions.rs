// SPDX-License-Identifier: GPL-2.0
//! `pmigctl completions <shell>`

use crate::cli::CompletionsArgs;
use pmig_proto::ExitStatus;
use std::io;
use std::io::Write;

/// Prints the completions.
pub(super) fn run(arguments: &CompletionsArgs) -> anyhow::Result<ExitStatus> {
    // Through a buffer: clap_complete panics when the writer fails, as a closed pipe does.
    let mut buffer = Vec::new();
    clap_complete::generate(
        arguments.shell,
        &mut crate::cli::command(),
        "pmigctl",
        &mut buffer,
    );
    io::stdout().write_all(&buffer)?;
    Ok(ExitStatus::Success)
}
