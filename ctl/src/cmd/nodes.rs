// SPDX-License-Identifier: GPL-2.0
//! `pmigctl nodes`

use std::io;
use std::panic::resume_unwind;
use std::thread;

use pmig_agent::client::Client;
use pmig_agent::peer;
use pmig_cluster::offer::Node;
use pmig_cluster::offer::State;
use pmig_net::transport::address;
use pmig_net::transport::address::PeerAddress;
use pmig_proto::printable;
use pmig_proto::ExitStatus;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::StatusReport;
use serde_json::json;

use super::context;
use crate::cli::output;
use crate::cmd::context::Context;
use crate::cmd::status;
use crate::cmd::table;

pub(super) const HEADER: [&str; 8] = [
    "NODE",
    "STATE",
    "LOAD",
    "CPUS",
    "AVAILABLE",
    "PSI CPU/MEM/IO",
    "LABELS",
    "KERNEL",
];

/// Shows the hosts. Fails if any does not answer, so that scripts notice.
pub(super) fn run(
    context: &Context,
    hosts: &[String],
    all: bool,
    verbose: bool,
) -> anyhow::Result<ExitStatus> {
    let members = || Client::connect(&context.socket)?.nodes();
    let members = match context.nodes(hosts, address::DEFAULT_PORT) {
        _ if all => members()?,
        Err(failure) if failure.code == FailureCode::NoNodes => {
            members().map_err(|why| context::no_members(failure, &why))?
        }
        nodes => return query(context, &nodes?),
    };
    if context.json {
        output::print_json("nodes", Members { nodes: &members })?;
    } else if verbose {
        let row = |node: &Node| {
            [
                member_row(node),
                vec![
                    node.address.to_string(),
                    table::list(&node.offer.cpu_features),
                ],
            ]
            .concat()
        };
        table::print(
            &[&HEADER[..], &["ADDRESS", "FEATURES"]].concat(),
            members.iter().map(row),
        )?;
    } else {
        table::print(&HEADER, members.iter().map(member_row))?;
    }
    Ok(if members.iter().any(is_silent) {
        ExitStatus::Unreachable
    } else {
        ExitStatus::Success
    })
}

#[derive(serde::Serialize)]
struct Members<'a> {
    nodes: &'a [Node],
}

pub(super) fn is_silent(node: &Node) -> bool {
    matches!(node.offer.state, State::Down | State::Unknown)
}

pub(super) fn member_row(node: &Node) -> Vec<String> {
    let (offer, psi) = (&node.offer, node.offer.pressure);
    let mut cells = vec![
        node.name.clone(),
        offer.state.name().to_owned(),
        format!("{:.1}", offer.load),
        offer.cpus.to_string(),
        table::size(offer.available_bytes),
        format!("{:.0}/{:.0}/{:.0}", psi.cpu, psi.memory, psi.io),
        table::list(&offer.labels),
        offer.kernel.clone(),
    ];
    if is_silent(node) {
        cells[2..6].fill("-".to_owned());
    }
    cells
}

/// Queries the status of hosts in parallel.
fn query(context: &Context, nodes: &[PeerAddress]) -> anyhow::Result<ExitStatus> {
    let transport = context.transport();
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
