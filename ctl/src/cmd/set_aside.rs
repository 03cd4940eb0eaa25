// SPDX-License-Identifier: GPL-2.0
//! `pmigctl set-aside`

use crate::cli::output;
use crate::cli::set_aside::SetAsideArgs;
use crate::cli::DEFAULT_STATE_DIR;
use crate::cmd::context::Context;
use crate::cmd::table;
use anyhow::Context as _;
use pmig_agent::client::Client;
use pmig_host::set_aside::Entry;
use pmig_host::set_aside::Store;
use pmig_proto::printable;
use pmig_proto::ExitStatus;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_state::doctor::checks::Check;
use pmig_state::doctor::checks::CheckStatus;
use pmig_switchover::Conflict;
use pmig_switchover::Workloads;
use pmig_sys::deadline::Deadline;
use serde_json::json;
use std::env;
use std::io;
use std::io::Write;
use std::path::Path;
use std::time::Duration;
use time::OffsetDateTime;

const VERB: &str = "set-aside";
/// How long the agent may take to free the ports of a workload.
const PORTS_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Lists, restores or removes directories that were set aside. It needs no agent.
pub(super) fn run(context: &Context, arguments: &SetAsideArgs) -> anyhow::Result<ExitStatus> {
    if !nix::unistd::geteuid().is_root() {
        return Err(Failure::new(
            FailureCode::PermissionDenied,
            "only root has access to what is set aside",
        )
        .into());
    }
    let store = Store::new(&arguments.state_dir);
    let workloads = Workloads::new(&std::path::absolute(&arguments.state_dir)?);
    let entries = store.entries()?;
    let find = |id: &String| {
        let found = entries.iter().find(|entry| entry.id == *id);
        let entry = found.with_context(|| {
            format!("nothing is set aside as {id}; `pmigctl set-aside` lists the IDs")
        })?;
        workloads.require_unused(entry)?;
        anyhow::Ok(entry)
    };
    if let Some(name) = &arguments.take_back {
        take_back(context, &workloads, name)?;
    } else if let Some(name) = &arguments.give_up {
        let host = workloads.give_up(name)?.host;
        match context.json {
            true => output::print_json(VERB, json!({ "given_up": name, "host": host }))?,
            false => writeln!(
                io::stdout(),
                "{name} belongs to {}. This host keeps its data until you remove that.",
                printable(&host)
            )?,
        }
    } else if let Some(name) = &arguments.forget {
        workloads.forget(name)?;
        wait_for_ports(context, name)?;
        if context.json {
            output::print_json(VERB, json!({ "forgotten": name }))?;
        }
    } else if let Some(entry) = arguments.restore.as_ref().map(find).transpose()? {
        let to = std::path::absolute(arguments.to.as_ref().unwrap_or(&entry.origin))?;
        restore(context, &store, entry, &to)?;
    } else if arguments.remove.is_empty() {
        list(context, &workloads, &entries)?;
    } else {
        let doomed: Vec<&Entry> = arguments
            .remove
            .iter()
            .map(find)
            .collect::<Result<_, _>>()?;
        for entry in &doomed {
            store
                .remove(entry)
                .with_context(|| format!("cannot delete {}", entry.path.display()))?;
        }
        if context.json {
            output::print_json(VERB, json!({ "removed": doomed }))?;
        }
    }
    Ok(ExitStatus::Success)
}

/// Returns the workloads that another host owns too. Only root can read their records.
pub(super) fn conflicts() -> io::Result<Vec<Conflict>> {
    let state = env::var_os("PMIG_STATE_DIR").unwrap_or_else(|| DEFAULT_STATE_DIR.into());
    let workloads = Workloads::new(&std::path::absolute(state)?);
    match workloads.conflicts() {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(Vec::new()),
        conflicts => Ok([conflicts?, workloads.second_copies()?].concat()),
    }
}

/// Returns them for `doctor`.
pub(super) fn ownership_checks() -> Vec<Check> {
    let warning =
        |detail: String, hint: &str| Check::new("ownership", CheckStatus::Warn, detail, hint);
    match conflicts() {
        Ok(all) => all
            .iter()
            .map(|conflict| warning(conflict.to_string(), &conflict.remedy()))
            .collect(),
        Err(error) => vec![warning(
            error.to_string(),
            "repair the directory `workloads` of the agent's state",
        )],
    }
}

fn restore(context: &Context, store: &Store, entry: &Entry, to: &Path) -> anyhow::Result<()> {
    let name = printable(&to.to_string_lossy());
    anyhow::ensure!(
        to.parent().is_some_and(Path::exists),
        "the parent of {name} does not exist: create the volume or container again, or name another directory with --to"
    );
    store
        .restore(entry, to)
        .with_context(|| format!("cannot move {} to {name}", entry.path.display()))?;
    if context.json {
        return Ok(output::print_json(
            VERB,
            json!({ "restored": entry, "to": to.to_string_lossy() }),
        )?);
    }
    Ok(writeln!(io::stdout(), "restored to {name}")?)
}

fn take_back(context: &Context, workloads: &Workloads, name: &str) -> anyhow::Result<()> {
    let absence = workloads.take_back(name)?;
    wait_for_ports(context, name)?;
    if context.json {
        return Ok(output::print_json(
            VERB,
            json!({ "taken_back": name, "host": absence.host, "time": absence.time }),
        )?);
    }
    let (host, time) = (printable(&absence.host), date(absence.time));
    if name.starts_with("container:") {
        return Ok(writeln!(io::stdout(), "{name} has its volumes and bind mounts of {time} UTC again, without what it wrote on {host}. Create the container again, unless it is LXC's; `pmigctl set-aside` lists its other files. A unit that runs several containers starts once all are taken back.")?);
    }
    Ok(writeln!(io::stdout(), "{name} can start here, with its data of {time} UTC. It lacks what it wrote on {host}, and must not run there again.")?)
}

/// Waits until the agent, which follows the records, no longer listens for the workload `name`.
fn wait_for_ports(context: &Context, name: &str) -> anyhow::Result<()> {
    let deadline = Deadline::after(PORTS_TIMEOUT);
    let listening = [name.to_owned(), "listener".to_owned()];
    loop {
        let relays = match Client::connect(&context.socket).and_then(Client::ties) {
            Err(failure) if failure.code == FailureCode::NoAgent => return Ok(()),
            relays => relays.with_context(|| {
                format!("{name} belongs to this host now, but its ports may still be forwarded")
            })?,
        };
        let Some(relay) = relays
            .iter()
            .find(|relay| relay.ties.starts_with(&listening))
        else {
            return Ok(());
        };
        anyhow::ensure!(
            deadline.pause(POLL_INTERVAL),
            "{name} belongs to this host now, but its ports are still forwarded: run `pmigctl sever {}`",
            relay.pid
        );
    }
}

fn date(seconds: u64) -> String {
    let time = i64::try_from(seconds)
        .ok()
        .and_then(|seconds| OffsetDateTime::from_unix_timestamp(seconds).ok());
    time.map_or_else(
        || "never".to_owned(),
        |time| format!("{} {:02}:{:02}", time.date(), time.hour(), time.minute()),
    )
}

fn list(context: &Context, workloads: &Workloads, entries: &[Entry]) -> anyhow::Result<()> {
    let retention = context.config.read()?.retention();
    let fenced = workloads.fenced()?;
    let mut awaited = Vec::new();
    for entry in entries {
        awaited.extend(workloads.is_kept_for_return(entry)?.then_some(&entry.id));
    }
    let expiry = |entry: &Entry| match awaited.contains(&&entry.id) {
        true => u64::MAX,
        false => entry.expiry(retention),
    };
    if context.json {
        let describe = |entry: &Entry| {
            let mut object = json!(entry);
            object["expires"] = expiry(entry).into();
            object
        };
        let fenced: Vec<_> = fenced.iter().map(|(unit, absence)| json!({ "unit": unit, "host": absence.host, "time": absence.time })).collect();
        let directories: Vec<_> = entries.iter().map(describe).collect();
        return Ok(output::print_json(
            VERB,
            json!({ "directories": directories, "fenced": fenced }),
        )?);
    }
    let row = |entry: &Entry| {
        let [since, until] = [entry.time, expiry(entry)].map(date);
        let path = entry.path.display().to_string();
        let role = match entry.is_partial {
            true => format!("incomplete copy of {}", entry.origin.display()),
            false => entry.role.clone(),
        };
        [&entry.id, &entry.owner, &role, &since, &until, &path]
            .map(|text| printable(text))
            .to_vec()
    };
    let header = ["ID", "OWNER", "WHAT", "SINCE (UTC)", "EXPIRES", "PATH"];
    table::print(&header, entries.iter().map(row))?;
    for (unit, absence) in fenced {
        let (host, time) = (printable(&absence.host), date(absence.time));
        writeln!(
            io::stdout(),
            "{unit} moved to {host} at {time} UTC, and cannot start here"
        )?;
    }
    Ok(())
}
