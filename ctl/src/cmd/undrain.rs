// SPDX-License-Identifier: GPL-2.0
//! `pmigctl undrain`

use crate::cli::output;
use crate::cmd::context;
use crate::cmd::context::Context;
use crate::cmd::doctor;
use crate::cmd::interrupt;
use crate::cmd::recall_text;
use crate::cmd::status;
use crate::cmd::ties;
use crate::cmd::twin;
use anyhow::Context as _;
use nix::unistd::geteuid;
use pmig_agent::api::reboot::ReturnRequest;
use pmig_agent::api::RecallReport;
use pmig_agent::api::Recalled;
use pmig_agent::api::RecalledWorkload;
use pmig_agent::client;
use pmig_agent::client::Client;
use pmig_agent::cordon::Cordon;
use pmig_agent::cordon::Maintenance;
use pmig_agent::reboot::away::Away;
use pmig_agent::tickets::Tickets;
use pmig_proto::printable;
use pmig_proto::ExitStatus;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_switchover::Workloads;
use serde_json::json;
use std::io;
use std::io::Write;
use std::path::Path;
use std::thread;
use std::time::Duration;

/// How often an interrupted recall asks whether its migrations have ended.
const PAUSE: Duration = Duration::from_millis(200);

/// Lets this host accept migrations again, and perhaps `recalls` what it has drained.
pub(super) fn run(
    context: &Context,
    accepted: &[String],
    recalls: bool,
    is_dry: bool,
    verbose: bool,
) -> anyhow::Result<ExitStatus> {
    let away = (recalls && geteuid().is_root()).then(Away::current);
    let away = away.transpose()?.flatten();
    let request = ReturnRequest {
        winner: None,
        takes_back: false,
        forces: false,
        accepted: accepted.to_vec(),
    };
    let returned = (away.is_some() && !is_dry).then(|| twin::ask(context, request));
    let returned = returned.transpose()?;
    let state = context::state_directory();
    let (maintenance, cordon) = (Maintenance::of(&state), Cordon::of(&context.socket));
    let lift = || {
        // Its ports are the twin's.
        let is_away = geteuid().is_root() && Away::current()?.is_some();
        io::Result::Ok(maintenance.end()? | (!is_away && cordon.lift()?))
    };
    let was_drained = match is_dry {
        true => maintenance.is_set() || cordon.is_set(),
        false => lift().context("cannot undrain this host")?,
    };
    let report = recalls.then(|| recall(context, accepted, &state, is_dry));
    let report = report.transpose()?.unwrap_or_default();
    let RecallReport {
        jobs: recalled,
        workloads,
        notes,
    } = &report;
    if context.json {
        let row = |one: &Recalled| {
            let (home_pid, failure) = (one.result.as_ref().ok(), one.result.as_ref().err());
            let home_pid = home_pid.filter(|_| !is_dry);
            json!({ "name": one.name, "pid": one.pid, "host": one.host, "home_pid": home_pid, "failure": failure })
        };
        let mut result = json!({ "was_drained": was_drained });
        if recalls {
            result["dry_run"] = json!(is_dry);
            result["recalled"] = recalled.iter().map(row).collect();
            result["workloads"] = json!(workloads);
            result["notes"] = json!(notes);
        }
        if let Some(away) = &away {
            (result["twin_on"], result["reboot"]) = (json!(away.spare), json!(returned));
        }
        output::print_json("undrain", result)?;
    } else {
        let mut out = io::stdout().lock();
        match was_drained {
            _ if is_dry => {}
            _ if geteuid().is_root() && Away::current()?.is_some() => {
                writeln!(out, "this host stays drained while its work is in a twin")?
            }
            true => writeln!(out, "this host accepts migrations again")?,
            false if !recalls => writeln!(out, "this host was not drained")?,
            false => {}
        }
        match (&away, &returned) {
            (_, Some(outcome)) => write!(out, "The work is back from its twin.\n{outcome}")?,
            (Some(away), _) => writeln!(
                out,
                "The work would come back from its twin on {}.",
                away.spare
            )?,
            _ => {}
        }
        if recalls && (away.is_none() || !recalled.is_empty() || !workloads.is_empty()) {
            recall_text::write(&mut out, &report, is_dry, verbose)?;
        }
    }
    if !is_dry && !workloads.is_empty() {
        note_detours(context, workloads);
        for workload in workloads.iter().filter(|own| own.failure.is_none()) {
            note_displaced(&state, &workload.name);
        }
    }
    let are_back = returned.is_none_or(|outcome| outcome.is_whole())
        && recalled.iter().all(|job| job.result.is_ok())
        && workloads.iter().all(|workload| workload.failure.is_none());
    Ok(match are_back {
        true => ExitStatus::Success,
        false => ExitStatus::Stayed,
    })
}

/// Names the hosts that connections of the recalled `workloads` still depend on.
fn note_detours(context: &Context, workloads: &[RecalledWorkload]) {
    let relays = match client::Client::connect(&context.socket).and_then(client::Client::ties) {
        Ok(relays) => relays,
        Err(failure) => {
            eprintln!("pmigctl: cannot tell whether connections still pass through other hosts: {failure}");
            return;
        }
    };
    for RecalledWorkload { name, .. } in workloads {
        for relay in &relays {
            if !relay.is_home
                && relay.ties.first() == Some(name)
                && ties::forwards_connections(relay)
            {
                eprintln!("pmigctl: note: open connections of {name} still pass through {}, and are reset if it shuts down", relay.peer);
            }
        }
    }
}

/// Names what the workload `name` has replaced on its return, such as the configuration of an upgraded package.
fn note_displaced(state: &Path, name: &str) {
    match std::path::absolute(state).and_then(|state| Workloads::new(&state).displaced_by(name)) {
        Ok(entries) => {
            for own in entries {
                let [path, kept] =
                    [&own.origin, &own.content()].map(|path| printable(&path.to_string_lossy()));
                // Only configuration can be merged.
                let advice = match own.origin.starts_with("/etc") {
                    true => format!("see `diff -r {path} {kept}`"),
                    false => format!("they are in {kept}"),
                };
                eprintln!("pmigctl: note: {name} has brought its {path} back, so changes made here meanwhile are not in effect: {advice}");
            }
        }
        Err(error) => eprintln!("pmigctl: cannot tell which files {name} has replaced: {error}"),
    }
}

/// Names the jobs that the agent gives up, since their host cannot tell one that has ended from one whose record it has lost.
fn recall(
    context: &Context,
    accepted: &[String],
    state: &Path,
    is_dry: bool,
) -> anyhow::Result<RecallReport> {
    let tickets = Tickets::new(state);
    // The agent's refusal of a user says more than this error.
    let before = tickets.all();
    let agent = Client::connect(&context.socket).map_err(with_cause)?;
    interrupt::catch()?;
    let _guard = interrupt::guard(&agent)?;
    let report = agent.recall(is_dry, accepted);
    if interrupt::check().is_err() {
        print_outcome(context)?;
        interrupt::pass_on()?;
    }
    let report = report?;
    let after = tickets.all()?;
    for departure in before? {
        let (pid, host) = (departure.ticket.pid, printable(&departure.address.host));
        if !after.contains(&departure) && report.jobs.iter().all(|job| job.pid != pid) {
            eprintln!("pmigctl: {pid} is no longer known on {host}: unless it has ended or is back, migrate it from there");
        }
    }
    Ok(report)
}

/// Says what is still away after Ctrl-C, which has cut the connection to the host that would report that.
fn print_outcome(context: &Context) -> anyhow::Result<()> {
    let agent = || client::Client::connect(&context.socket);
    while !agent()?.status()?.active.is_empty() {
        thread::sleep(PAUSE);
    }
    let (report, mut away) = (agent()?.status()?, agent()?.away()?);
    away.retain(|own| own.is_recallable);
    let mut out = io::stderr().lock();
    if !report.in_doubt.is_empty() {
        status::write(&mut out, &report)?;
    } else if away.is_empty() {
        writeln!(out, "everything is back")?;
    }
    Ok(status::write_away(&mut out, &away)?)
}

/// After a kernel update, the likely reason for a missing agent is a missing module.
fn with_cause(mut failure: Failure) -> Failure {
    if failure.code == FailureCode::NoAgent
        && let Err(error) = doctor::module()
    {
        failure.message = format!("nothing is recalled, because no agent can run: {error}; see `pmigctl doctor`, and recall again");
    }
    failure
}
