// SPDX-License-Identifier: GPL-2.0
//! `pmigctl resolve`

use crate::cli::output;
use crate::cli::ResolveArgs;
use crate::cmd::context::Context;
use pmig_agent::client::Client;
use pmig_proto::Decision;
use pmig_proto::ExitStatus;
use pmig_proto::MigrationId;
use serde::Serialize;
use std::io;
use std::io::Write;

#[derive(Serialize)]
struct Resolved {
    migration: MigrationId,
    decision: Decision,
}

/// Resolves an in-doubt migration.
pub(super) fn run(context: &Context, arguments: &ResolveArgs) -> anyhow::Result<ExitStatus> {
    let decision = if arguments.decision.run_here {
        Decision::RunHere
    } else {
        Decision::KillHere
    };
    let migration = Client::connect(&context.socket)?.resolve(&arguments.migration, decision)?;
    if context.json {
        output::print_json(
            "resolve",
            Resolved {
                migration,
                decision,
            },
        )?;
    } else {
        let done = match decision {
            Decision::RunHere => "runs here",
            Decision::KillHere => "is killed here",
        };
        writeln!(io::stdout(), "the process of migration {migration} {done}")?;
    }
    Ok(ExitStatus::Success)
}
