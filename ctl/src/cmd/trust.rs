// SPDX-License-Identifier: GPL-2.0
//! `pmigctl trust`

use std::collections::BTreeMap;
use std::io;
use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use pmig_agent::peer;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::tcp::TcpTransport;
use pmig_net::transport::tls::TlsTransport;
use pmig_net::transport::Transport;
use pmig_net::trust::authority::Authority;
use pmig_net::trust::invitation::Invitation;
use pmig_net::trust::join;
use pmig_net::trust::join::JoinReply;
use pmig_net::trust::join::JoinRequest;
use pmig_net::trust::Trust;
use pmig_net::trust::TrustError;
use pmig_proto::ExitStatus;
use pmig_proto::Failure;
use serde::Serialize;

use crate::cli::output;
use crate::cli::TrustCommand;
use crate::cmd::context::Context;

/// The node that was acted on, and the invitation if one was created.
#[derive(Debug, Serialize)]
struct Outcome {
    node: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    invitation: Option<String>,
}

#[derive(Debug, Serialize)]
struct Listed {
    nodes: Vec<Node>,
}

/// A node, as `trust list` shows it.
#[derive(Debug, Serialize)]
struct Node {
    name: String,
    since: i64,
    revoked: Option<i64>,
}

fn failed(error: TrustError) -> Failure {
    error.into()
}

/// Returns the hostname up to the first dot.
fn own_name() -> anyhow::Result<String> {
    let name = nix::unistd::gethostname()?.to_string_lossy().into_owned();
    Ok(name.split('.').next().unwrap_or(&name).to_owned())
}

/// Runs a `trust` subcommand.
pub(super) fn run(context: &Context, command: &TrustCommand) -> anyhow::Result<ExitStatus> {
    let trust = Arc::new(Trust::new(&context.trust_dir));
    let ask = |host: &str, port: u16, transport: &dyn Transport, wanted: &JoinRequest| {
        let address = PeerAddress::parse(host, port);
        let address = address.map_err(|error| {
            Failure::new(pmig_proto::FailureCode::UnknownHost, error.to_string())
        })?;
        peer::request_certificate(transport, &address, wanted)
    };
    let mut out = io::stdout().lock();
    match command {
        TrustCommand::Init { name, valid } => {
            let name = name.clone().map_or_else(own_name, Ok)?;
            Authority::begin(&trust, &name).map_err(failed)?;
            invite(context, &trust, &mut out, *valid)?;
        }
        TrustCommand::Invite { valid } => {
            Authority::open(&trust).map_err(failed)?;
            invite(context, &trust, &mut out, *valid)?;
        }
        TrustCommand::Join {
            host,
            invitation,
            name,
            port,
        } => {
            let name = name.clone().map_or_else(own_name, Ok)?;
            let bring = |wanted: &JoinRequest| -> Result<JoinReply, Failure> {
                ask(host, *port, &TcpTransport, wanted)
            };
            join::join(&trust, invitation, &name, bring)?;
            trust
                .set_seed(&PeerAddress::parse(host, *port)?.to_string())
                .map_err(failed)?;
            tell(context, &mut out, &name, "has joined the cluster")?;
        }
        TrustCommand::Renew { host, port } => {
            let transport = TlsTransport::new(trust.clone());
            join::renew(&trust, |wanted| ask(host, *port, &transport, wanted))?;
            trust
                .set_seed(&PeerAddress::parse(host, *port)?.to_string())
                .map_err(failed)?;
            tell(
                context,
                &mut out,
                &trust.name().map_err(failed)?,
                "has a new key",
            )?;
        }
        TrustCommand::Revoke {
            name,
            tell: hosts,
            port,
        } => {
            Authority::open(&trust)
                .and_then(|authority| authority.revoke(name))
                .map_err(failed)?;
            let transport = TlsTransport::new(trust.clone());
            for host in hosts {
                let address = PeerAddress::parse(host, *port)?;
                peer::tell(&transport, &address)?;
            }
            tell(context, &mut out, name, "is revoked")?;
        }
        TrustCommand::List => {
            let members = Authority::open(&trust).and_then(|authority| authority.members());
            let nodes = members.map_err(failed)?.into_iter().map(|one| Node {
                name: one.name,
                since: one.since,
                revoked: one.revoked,
            });
            // Keep only the latest certificate of each node.
            let nodes: BTreeMap<_, _> = nodes.map(|one| (one.name.clone(), one)).collect();
            let nodes: Vec<Node> = nodes.into_values().collect();
            if context.json {
                output::print_json("trust", Listed { nodes })?;
                return Ok(ExitStatus::Success);
            }
            for node in nodes {
                let state = if node.revoked.is_some() {
                    "  revoked"
                } else {
                    ""
                };
                writeln!(out, "{}{state}", node.name)?;
            }
        }
    }
    Ok(ExitStatus::Success)
}

fn tell(context: &Context, out: &mut dyn Write, node: &str, what: &str) -> anyhow::Result<()> {
    if context.json {
        let node = node.to_owned();
        let invitation = None;
        return Ok(output::print_json("trust", &Outcome { node, invitation })?);
    }
    Ok(writeln!(out, "{node} {what}")?)
}

/// Creates an invitation and prints the command that uses it.
fn invite(
    context: &Context,
    trust: &Trust,
    out: &mut dyn Write,
    valid: Duration,
) -> anyhow::Result<()> {
    let invitation = Invitation::new(trust, valid).map_err(failed)?.to_string();
    let node = trust.name().map_err(failed)?;
    if context.json {
        let invitation = Some(invitation);
        return Ok(output::print_json("trust", &Outcome { node, invitation })?);
    }
    writeln!(
        out,
        "Run this on each node that should join the cluster, while the agent runs on {node}:"
    )?;
    Ok(writeln!(out, "  pmigctl trust join {node} {invitation}")?)
}
