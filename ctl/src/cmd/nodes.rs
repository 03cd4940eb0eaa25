// SPDX-License-Identifier: GPL-2.0
//! `pmigctl nodes`

use crate::cli::output;
use crate::cmd::context::Context;
use crate::cmd::status;
use crate::cmd::table;
use pmig_agent::peer;
use pmig_net::transport::address;
use pmig_proto::printable;
use pmig_proto::ExitStatus;
use pmig_proto::Failure;
use pmig_proto::StatusReport;
use serde_json::json;
use std::io;
use std::panic::resume_unwind;
use std::thread;

/// Queries the status of other hosts in parallel. Fails if any does not answer, so that scripts notice.
pub(super) fn run(context: &Context, hosts: &[String]) -> anyhow::Result<ExitStatus> {
    let (nodes, transport) = (
        context.nodes(hosts, address::DEFAULT_PORT)?,
        context.transport(),
    );
    let answers: Vec<_> = thread::scope(|scope| {
        let transport = transport.as_ref();
        let ask = |node| scope.spawn(move || peer::status_of(transport, node));
        let threads: Vec<_> = nodes.iter().map(ask).collect();
        let ends = threads.into_iter().map(|thread| thread.join());
        ends.map(|end| end.unwrap_or_else(|panic| resume_unwind(panic)))
            .collect()
    });
    let all = nodes.iter().map(ToString::to_string).zip(&answers);
    if context.json {
        let all = all.map(|(node, answer)| match answer {
            Ok(status) => json!({ "node": node, "status": status }),
            Err(error) => json!({ "node": node, "error": error }),
        });
        output::print_json("nodes", json!({ "nodes": all.collect::<Vec<_>>() }))?;
    } else {
        table::write_rows(&mut io::stdout(), &all.map(row).collect::<Vec<_>>())?;
    }
    let failure = answers.into_iter().find_map(Result::err);
    Ok(failure.map_or(ExitStatus::Success, |first| first.exit_status()))
}

fn row((node, answer): (String, &Result<StatusReport, Failure>)) -> Vec<String> {
    let report = match answer {
        Ok(report) => report,
        Err(failure) => return vec![node, failure.code.to_string(), failure.message.clone()],
    };
    let detail = format!(
        "agent {}, {} available, {} active migrations, {} in doubt",
        printable(&report.agent),
        table::size(report.available_bytes),
        report.active.len(),
        report.in_doubt.len()
    );
    vec![node, status::state(report).to_owned(), detail]
}
