// SPDX-License-Identifier: GPL-2.0
//! `pmigctl undrain`

use crate::cli::obstacles;
use crate::cli::output;
use crate::cmd::context;
use crate::cmd::context::Context;
use crate::cmd::doctor;
use crate::cmd::ties;
use anyhow::Context as _;
use pmig_agent::api::RecallNotes;
use pmig_agent::api::Recalled;
use pmig_agent::api::RecalledWorkload;
use pmig_agent::client;
use pmig_agent::client::RecallReport;
use pmig_agent::drain::cordon::Cordon;
use pmig_agent::drain::cordon::Maintenance;
use pmig_agent::drain::tickets::Tickets;
use pmig_proto::printable;
use pmig_proto::ExitStatus;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_switchover::Workloads;
use serde_json::json;
use std::io;
use std::io::Write;
use std::path::Path;

/// Lets this host accept migrations again, and perhaps `recalls` what it has drained.
pub(super) fn run(context: &Context, recalls: bool) -> anyhow::Result<ExitStatus> {
    let state = context::state_directory();
    let lift =
        || io::Result::Ok(Maintenance::of(&state).end()? | Cordon::of(&context.socket).lift()?);
    let was_drained = lift().context("cannot undrain this host")?;
    let RecallReport {
        jobs: recalled,
        workloads,
        mut notes,
    } = recalls
        .then(|| recall(context, &state))
        .transpose()?
        .unwrap_or_default();
    if context.json {
        let row = |one: &Recalled| {
            let (home_pid, failure) = (one.result.as_ref().ok(), one.result.as_ref().err());
            json!({ "pid": one.pid, "host": one.host, "home_pid": home_pid, "failure": failure })
        };
        let mut result = json!({ "was_drained": was_drained });
        if recalls {
            result["recalled"] = recalled.iter().map(row).collect();
            result["workloads"] = json!(workloads);
            result["notes"] = json!(notes);
        }
        output::print_json("undrain", result)?;
    } else {
        let mut out = io::stdout().lock();
        match was_drained {
            true => writeln!(out, "this host accepts migrations again")?,
            false if !recalls => writeln!(out, "this host was not drained")?,
            false => {}
        }
        if recalls {
            print(&mut out, &recalled, &workloads)?;
        }
        for RecallNotes {
            pid,
            obstacles: found,
            notes,
        } in &mut notes
        {
            found.retain(|note| !obstacles::is_routine(note) && !obstacles::is_of_data(note));
            if !found.is_empty() || !notes.is_empty() {
                writeln!(out, "The host that has sent {pid} back reports:")?;
                obstacles::write_obstacles(&mut out, found, notes)?;
            }
        }
    }
    if !workloads.is_empty() {
        note_detours(context, &workloads);
    }
    for workload in workloads
        .iter()
        .filter(|workload| workload.failure.is_none())
    {
        note_displaced(&state, &workload.name);
    }
    let are_back = recalled.iter().all(|job| job.result.is_ok())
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
fn recall(context: &Context, state: &Path) -> anyhow::Result<RecallReport> {
    let tickets = Tickets::new(state);
    // The agent's refusal of a user says more than this error.
    let before = tickets.all();
    let report = client::recall_all(&context.socket).map_err(with_cause)?;
    let after = tickets.all()?;
    for departure in before? {
        let (pid, host) = (departure.ticket.pid, printable(&departure.address.host));
        if !after.contains(&departure) && report.jobs.iter().all(|job| job.pid != pid) {
            eprintln!("pmigctl: {pid} is no longer known on {host}: unless it has ended or is back, migrate it from there");
        }
    }
    Ok(report)
}

/// After a kernel update, the likely reason for a missing agent is a missing module.
fn with_cause(mut failure: Failure) -> Failure {
    if failure.code == FailureCode::NoAgent {
        if let Err(error) = doctor::module() {
            failure.message = format!("nothing is recalled, because no agent can run: {error}; see `pmigctl doctor`, and recall again");
        }
    }
    failure
}

fn print(out: &mut dyn Write, jobs: &[Recalled], workloads: &[RecalledWorkload]) -> io::Result<()> {
    if jobs.is_empty() && workloads.is_empty() {
        writeln!(out, "there is nothing to recall")?;
    }
    // The members of a group have one failure.
    for group in workloads.chunk_by(|first, second| {
        first.failure.is_some() && (&first.host, &first.failure) == (&second.host, &second.failure)
    }) {
        let names: Vec<&str> = group
            .iter()
            .map(|workload| workload.name.as_str())
            .collect();
        let RecalledWorkload {
            name,
            host,
            failure,
        } = &group[0];
        match failure {
            None => writeln!(out, "{name} is back from {host}")?,
            Some(failure) if names.len() == 1 => print_failure(out, name, host, failure)?,
            Some(failure) => {
                print_failure(out, &format!("each of {}", names.join(", ")), host, failure)?
            }
        }
    }
    for Recalled { pid, host, result } in jobs {
        match result {
            Ok(now) => writeln!(out, "{pid} is back from {host}, as {now}")?,
            Err(failure) => print_failure(out, &pid.to_string(), host, failure)?,
        }
    }
    Ok(())
}

fn print_failure(out: &mut dyn Write, what: &str, host: &str, failure: &Failure) -> io::Result<()> {
    writeln!(
        out,
        "{what} stays on {host}: {} [{}]",
        output::headline(failure),
        failure.code
    )?;
    obstacles::refusals(&failure.obstacles)
        .iter()
        .try_for_each(|refusal| refusal.write(out))
}
