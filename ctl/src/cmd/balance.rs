// SPDX-License-Identifier: GPL-2.0
//! `pmigctl balance --dry-run`

use std::io;
use std::io::Write;

use pmig_agent::client::Client;
use pmig_proto::ExitStatus;
use serde_json::json;

use super::context::Context;
use super::table;
use crate::cli::output;

pub(super) fn run(context: &Context) -> anyhow::Result<ExitStatus> {
    let plan = Client::connect(&context.socket)?.plan()?;
    for name in &plan.unknown_users {
        writeln!(
            io::stderr(),
            "pmigctl: [balance] names {name:?}, which is no user or group here"
        )?;
    }
    let all = plan.decisions.iter();
    if context.json {
        let all: Vec<_> = all.map(|one| json!({ "pid": one.pid, "destination": one.to.name, "cause": one.cause, "reason": one.reason })).collect();
        output::print_json(
            "balance",
            json!({ "enabled": plan.is_on, "jobs": plan.jobs, "decisions": all }),
        )?;
    } else if !plan.is_on {
        writeln!(io::stdout(), "balancing is off: [balance] in the configuration file names no users, cgroups or units")?;
    } else if plan.decisions.is_empty() {
        writeln!(
            io::stdout(),
            "nothing to move; selected jobs: {}",
            plan.jobs
        )?;
    } else {
        table::print(
            &["PID", "TO", "REASON"],
            all.map(|one| vec![one.pid.to_string(), one.to.name.clone(), one.reason.clone()]),
        )?;
    }
    Ok(ExitStatus::Success)
}
