// SPDX-License-Identifier: GPL-2.0
//! `pmigctl doctor`

use crate::cli::output;
use crate::cli::DoctorArgs;
use crate::cmd::context;
use crate::cmd::context::Context;
use crate::cmd::self_test;
use crate::cmd::table;
use pmig_agent::client::Client;
use pmig_agent::cordon::Maintenance;
use pmig_agent::peer::Inspection;
use pmig_agent::tickets::Tickets;
use pmig_agent::way_back;
use pmig_cluster::offer::Node;
use pmig_compat::facts::HostFacts;
use pmig_net::transport::address::PeerAddress;
use pmig_proto::ExitStatus;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_state::doctor::accounts;
use pmig_state::doctor::checks;
use pmig_state::doctor::checks::Check;
use pmig_state::doctor::checks::CheckStatus;
use pmig_state::doctor::checks::DoctorPaths;
use pmig_switchover::Workloads;
use pmig_sys::kernel::netlink::NetlinkKernel;
use pmig_sys::kernel::Kernel;
use pmig_sys::kernel::KernelError;
use pmig_sys::kernel::ModuleInfo;
use serde::Serialize;
use std::io;
use std::io::Write;
use std::net::ToSocketAddrs;
use std::path::Path;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

/// The results of all checks.
#[derive(Debug, Serialize)]
struct Diagnosis {
    healthy: bool,
    host: Vec<Check>,
    #[serde(skip_serializing_if = "Option::is_none")]
    peer: Option<PeerDiagnosis>,
    #[serde(skip_serializing_if = "Option::is_none")]
    self_test: Option<SelfTest>,
}

/// The results of `--self-test`.
#[derive(Debug, Serialize)]
struct SelfTest {
    system: String,
    checks: Vec<Check>,
}

/// The results of the checks against a peer.
#[derive(Debug, Serialize)]
struct PeerDiagnosis {
    address: String,
    checks: Vec<Check>,
}

/// Runs the checks and prints the results.
pub(super) fn run(context: &Context, arguments: &DoctorArgs) -> anyhow::Result<ExitStatus> {
    let module = module();
    let state_directory = context::state_directory();
    let places = DoctorPaths {
        socket: &context.socket,
        state_directory: &state_directory,
        trust_directory: &context.trust_dir,
    };
    let mut host = checks::check_host(&module, &places);
    match maintenance_checks(&state_directory, module.is_ok()) {
        Ok(checks) => host.extend(checks),
        // The state is root's.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
        Err(error) => host.push(Check::new(
            "away",
            CheckStatus::Fail,
            format!("cannot tell what is away: {error}"),
            "",
        )),
    }
    if arguments.peer.is_none() {
        host.extend(cluster_cpus(context));
    }
    let peer = match &arguments.peer {
        Some(peer) => {
            let address = PeerAddress::parse(peer, arguments.to_port)
                .map_err(|error| Failure::new(FailureCode::UnknownHost, error.to_string()))?;
            let mut checks = peer_checks(context, &address, module.as_ref().ok())?;
            // A module that does not answer this user is not absent, and the checks of this host name the problem.
            if module.is_err() {
                checks.retain(|check| check.name != "module-version");
            }
            Some(PeerDiagnosis {
                checks,
                address: address.to_string(),
            })
        }
        None => None,
    };
    let self_test = arguments.self_test.then(|| SelfTest {
        system: self_test::describe_host(),
        checks: self_test::run(&context.socket),
    });
    let all = host.iter().chain(peer.iter().flat_map(|peer| &peer.checks));
    let all = all.chain(self_test.iter().flat_map(|own| &own.checks));
    let healthy = all
        .map(|check| check.status)
        .all(|status| status != CheckStatus::Fail);
    let diagnosis = Diagnosis {
        healthy,
        host: [host, super::set_aside::ownership_checks()].concat(),
        peer,
        self_test,
    };
    if context.json {
        output::print_json("doctor", &diagnosis)?;
    } else {
        print(&diagnosis)?;
    }
    Ok(if healthy {
        ExitStatus::Success
    } else {
        ExitStatus::Stayed
    })
}

/// Returns the members of the cluster. Other checks report a missing agent or cluster.
fn members(context: &Context) -> Result<Vec<Node>, String> {
    const PATIENCE: Duration = Duration::from_secs(5);
    let Ok(client) = Client::connect(&context.socket) else {
        return Ok(Vec::new());
    };
    let (sender, answer) = mpsc::channel();
    // An agent that hangs must not keep the diagnosis from being printed.
    thread::spawn(move || sender.send(client.nodes()).is_ok());
    match answer.recv_timeout(PATIENCE) {
        Ok(Err(failure)) if failure.code == FailureCode::NoNodes => Ok(Vec::new()),
        Ok(nodes) => nodes.map_err(|failure| failure.message),
        Err(_) => Err("the agent does not answer".into()),
    }
}

/// Compares the CPUs of the cluster's members.
fn cluster_cpus(context: &Context) -> Option<Check> {
    let nodes = match members(context) {
        Ok(nodes) => nodes,
        Err(detail) => return Some(Check::new("cpu-baseline", CheckStatus::Warn, detail, "")),
    };
    let features = nodes.iter().map(|node| &node.offer.cpu_features[..]);
    // A member's offer is empty until it has been heard from.
    checks::check_cluster_cpus(&Vec::from_iter(features.filter(|own| !own.is_empty())))
}

/// Has the peer at `address` connect back to this host's agent.
fn way_back_check(context: &Context, address: &PeerAddress, nodes: &[Node]) -> Check {
    let probe =
        |local: &Node| way_back::probe(context.transport().as_ref(), address, local.address.port());
    let (status, detail, hint) = match nodes.iter().find(|node| node.is_local).map(probe) {
        Some(Ok(Ok(()))) => (
            CheckStatus::Ok,
            "the peer reaches this host's agent".into(),
            "",
        ),
        Some(Ok(Err(cause))) => (
            CheckStatus::Fail,
            format!(
                "the peer does not reach this host's agent: {}",
                cause.message
            ),
            "open that TCP port in this host's firewall, and have the agent listen on that address",
        ),
        Some(Err(failure)) => (
            CheckStatus::Fail,
            format!("the peer has not answered: {}", failure.sanitized().message),
            "",
        ),
        None => (
            CheckStatus::Warn,
            "not checked: this host's agent has not named its address".into(),
            "start pmig-agent, join this host to the cluster, and run this as root",
        ),
    };
    Check::new("way-back", status, detail, hint)
}

/// Names what keeps the two agents from each other, although this host reaches the peer.
fn network_checks(context: &Context, address: &PeerAddress) -> Vec<Check> {
    // The checks of this host report the error, and that of the way back what it lacks.
    let nodes = &members(context).unwrap_or_default();
    // The way back to a host that is reached by ssh is that connection.
    let way_back = (!address.is_by_ssh()).then(|| way_back_check(context, address, nodes));
    let addresses = (address.host.as_str(), address.port).to_socket_addrs();
    let addresses = Vec::from_iter(addresses.into_iter().flatten());
    let peer = nodes
        .iter()
        .find(|node| node.name == address.host || addresses.contains(&node.address));
    let cause = match peer {
        Some(node) if super::nodes::is_silent(node) => {
            Some(format!("no gossip comes from {}", node.address))
        }
        None if nodes.len() == 1 => Some("no gossip comes from any host".to_owned()),
        _ => None,
    };
    let hint = "open that UDP port on both hosts; with several interfaces, give each agent --listen with an address that all reach";
    let gossip = cause.map(|cause| Check::new("gossip", CheckStatus::Warn, cause, hint));
    way_back.into_iter().chain(gossip).collect()
}

/// Warns of a temporary drain that has not ended, and of what waits for a recall.
fn maintenance_checks(state: &Path, has_module: bool) -> io::Result<Vec<Check>> {
    let workloads =
        Workloads::new(state)
            .absent()?
            .into_iter()
            .filter_map(|(workload, absence)| {
                Some(format!(
                    "{} of {} went to {}",
                    workload.name, workload.returns_to?, absence.host
                ))
            });
    let jobs = Tickets::new(state).all()?.into_iter().map(|job| {
        format!(
            "job {} of {} went to {}",
            job.ticket.pid, job.ticket.node, job.address.host
        )
    });
    let warn = |name, detail: String| Check::new(name, CheckStatus::Warn, detail, "");
    let drained = Maintenance::of(state).is_set().then(|| {
        warn(
            "maintenance",
            "this host is drained, and refuses incoming migrations".to_owned(),
        )
    });
    let mut checks: Vec<Check> = drained
        .into_iter()
        .chain(workloads.chain(jobs).map(|detail| warn("away", detail)))
        .collect();
    if let Some(last) = checks.last_mut() {
        last.hint = match has_module {
            true => "run `pmigctl undrain --recall` on the drained host",
            false => "nothing can return without the module: install it, restart pmig-agent, and run `pmigctl undrain --recall`",
        }.into();
    }
    Ok(checks)
}

pub(super) fn module() -> Result<ModuleInfo, KernelError> {
    NetlinkKernel::connect_any_version()?.hello()
}

/// Runs the checks against a peer. An unreachable peer is a failed check, not an error.
fn peer_checks(
    context: &Context,
    address: &PeerAddress,
    module: Option<&ModuleInfo>,
) -> anyhow::Result<Vec<Check>> {
    let here = HostFacts::collect(module)?;
    let inspection = Inspection::begin(context.transport().as_ref(), address, here.to_bytes()?);
    let there = inspection.and_then(|inspection| {
        let facts = HostFacts::from_bytes(&inspection.facts)
            .map_err(|error| Failure::new(FailureCode::ProtocolError, error.to_string()))?;
        Ok((facts, inspection.accounts()?))
    });
    Ok(match there {
        Ok((there, theirs)) => [
            checks::check_peer(&here, &there),
            accounts::check_peer(theirs.as_deref())?,
            network_checks(context, address),
        ]
        .concat(),
        Err(failure) => vec![checks::unreachable_peer(&failure)],
    })
}

fn print(diagnosis: &Diagnosis) -> io::Result<()> {
    let mut out = io::stdout().lock();
    writeln!(out, "This host")?;
    table::write_rows(&mut out, &rows(&diagnosis.host))?;
    if let Some(peer) = &diagnosis.peer {
        writeln!(out, "\nThis host and {}", peer.address)?;
        table::write_rows(&mut out, &rows(&peer.checks))?;
    }
    if let Some(own) = &diagnosis.self_test {
        writeln!(
            out,
            "\nSelf-test of pmig {} on\n{}\n",
            pmig_agent::VERSION,
            own.system
        )?;
        table::write_rows(&mut out, &rows(&own.checks))?;
    }
    Ok(())
}

fn rows(checks: &[Check]) -> Vec<Vec<String>> {
    let mut rows = Vec::new();
    for check in checks {
        let status = match check.status {
            CheckStatus::Ok => "  ok",
            CheckStatus::Warn => "  warn",
            CheckStatus::Fail => "  FAIL",
        };
        rows.push(vec![
            status.to_owned(),
            check.name.clone(),
            check.detail.clone(),
        ]);
        if !check.hint.is_empty() {
            rows.push(vec![
                String::new(),
                String::new(),
                format!("→ {}", check.hint),
            ]);
        }
    }
    rows
}
