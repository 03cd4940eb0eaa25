// SPDX-License-Identifier: GPL-2.0
//! `pmigctl extract`

use crate::cli::output;
use crate::cli::InputArgs;
use crate::cmd::context::Context;
use crate::cmd::input::Input;
use crate::cmd::table;
use pmig_agent::checkpoint::saved::Saved;
use pmig_proto::printable;
use pmig_proto::ExitStatus;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_state::checkpoint::extract::extract;
use std::io;
use std::io::Write;
use std::path::Path;

/// Writes the files of a checkpoint into the new `directory`. It needs no agent.
pub(super) fn run(
    context: &Context,
    input: &InputArgs,
    directory: &Path,
) -> anyhow::Result<ExitStatus> {
    let saved =
        Saved::open(Input::open(&input.path, &input.identities)?.chain).map_err(Failure::from)?;
    let failed = |cause: &str| {
        Failure::new(
            FailureCode::SystemError,
            format!("{}: {cause}", directory.display()),
        )
    };
    let result =
        extract(&saved.checkpoint, &saved.tree, directory).map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => failed("it exists; name a new directory"),
            _ => failed(&error.to_string()),
        })?;
    if context.json {
        output::print_json("extract", &result)?;
    } else {
        let mut out = io::stdout().lock();
        writeln!(
            out,
            "Extracted {} files with {} to {}",
            result.files,
            table::size(result.bytes),
            directory.display()
        )?;
        for path in &result.removed {
            writeln!(out, "  removed from its image: {}", printable(path))?;
        }
        for text in &result.failed {
            writeln!(io::stderr(), "pmigctl: {}", printable(text))?;
        }
    }
    Ok(result
        .failed
        .first()
        .map_or(ExitStatus::Success, |text| failed(text).exit_status()))
}
