// SPDX-License-Identifier: GPL-2.0
//! `pmigctl explain`

use super::ranking;
use super::ranking::Ranked;
use crate::cli;
use crate::cli::output;
use crate::cli::ExplainArgs;
use crate::cmd::context::state_directory;
use crate::cmd::context::Context;
use crate::cmd::table;
use crate::cmd::ties;
use crate::cmd::ties::Tie;
use pmig_agent::api::migrate::MigrateRequest;
use pmig_agent::client::Client;
use pmig_agent::explain::Explainer;
use pmig_agent::host::machine::read_only;
use pmig_host::process::OwnProcess;
use pmig_host::process::ProcessFacts;
use pmig_host::process_tree;
use pmig_proto::ExitStatus;
use pmig_proto::ObstacleReport;
use pmig_runtime::targets;
use serde::Serialize;
use std::io;
use std::io::Write;

/// The result of `explain` for one process.
#[derive(Debug, Serialize)]
struct Explanation {
    pid: u32,
    name: String,
    #[serde(skip)]
    command: String,
    resident_bytes: u64,
    movable: bool,
    obstacles: Vec<ObstacleReport>,
    ties: Vec<Tie>,
    #[serde(skip_serializing_if = "Option::is_none")]
    hosts: Option<Vec<Ranked>>,
}

/// Lists the obstacles to migrating the target.
pub(super) fn run(context: &Context, arguments: &ExplainArgs) -> anyhow::Result<ExitStatus> {
    let target = &crate::cmd::target::settle(&arguments.targets.first)?;
    let first = process_tree::below(&targets::roots(target)?)?
        .first()
        .copied();
    let first = first.unwrap_or(target.pid());
    let process = ProcessFacts::read(first)?.ok_or_else(|| targets::no_processes(target))?;
    let protected = process.protected(&OwnProcess::read()?);
    let is_protected = protected.is_some();
    let request = arguments
        .request
        .for_targets(target.clone(), &arguments.targets.companions);
    let mut obstacles = match protected {
        Some(found) => vec![found.report()],
        None => collect_obstacles(context, &request, arguments.to.clone())?,
    };
    let (mut movable, mut hosts) = (!obstacles.iter().any(ObstacleReport::refuses), None);
    if movable && arguments.to_best {
        let quotes = Client::connect(&context.socket)?.ranking(target, &arguments.among.labels)?;
        let all = hosts.insert(ranking::checked(quotes, |to| {
            collect_obstacles(context, &request, Some(to))
        }));
        let best = all.first().filter(|one| one.refusal.is_none());
        movable = best.is_some();
        obstacles = best
            .and_then(|one| one.obstacles.clone())
            .unwrap_or(obstacles);
    }
    let explanation = Explanation {
        pid: process.pid,
        name: process.comm,
        command: process.command,
        resident_bytes: process.resident,
        movable,
        hosts,
        ties: ties::among(&obstacles),
        obstacles,
    };
    let status = match (explanation.movable, is_protected) {
        (true, _) => ExitStatus::Success,
        (false, true) => ExitStatus::Protected,
        (false, false) => ExitStatus::NotMovable,
    };
    if context.json {
        // Scripts read the process's command line from `command`, where other documents have the verb.
        output::print_json(&explanation.command, &explanation)?;
    } else {
        print(&explanation)?;
    }
    Ok(status)
}

fn collect_obstacles(
    context: &Context,
    request: &MigrateRequest,
    to: Option<String>,
) -> anyhow::Result<Vec<ObstacleReport>> {
    let request = MigrateRequest {
        host: to.clone().unwrap_or_default(),
        ..request.clone()
    };
    let explainer = Explainer::new(read_only(context.machine(), &state_directory()), request);
    Ok(match to {
        Some(_) => explainer.towards(context.transport().as_ref())?,
        None => explainer.here()?,
    })
}

fn print(explanation: &Explanation) -> io::Result<()> {
    let mut out = io::stdout().lock();
    let verdict = match cli::obstacles::refusals(&explanation.obstacles).len() {
        0 if !explanation.movable => "no host can take it".to_owned(),
        0 => "can be moved".to_owned(),
        1 => "cannot be moved: 1 obstacle".to_owned(),
        many => format!("cannot be moved: {many} obstacles"),
    };
    let name = if explanation.command.is_empty() {
        &explanation.name
    } else {
        &explanation.command
    };
    writeln!(
        out,
        "{} ({}): {verdict}",
        explanation.pid,
        table::shortened(name, 60)
    )?;
    explanation
        .hosts
        .as_deref()
        .map_or(Ok(()), ranking::print)?;
    cli::obstacles::write_obstacles(&mut out, &explanation.obstacles, &[])
}
