// SPDX-License-Identifier: GPL-2.0
//! `pmigctl inspect`

use crate::cli::obstacles;
use crate::cli::output;
use crate::cli::InputArgs;
use crate::cmd::context::Context;
use crate::cmd::input::Input;
use crate::cmd::table;
use pmig_agent::checkpoint::saved::Saved;
use pmig_checkpoint::format;
use pmig_checkpoint::format::Object;
use pmig_core::obstacle::source::TIE_SEVERED;
use pmig_image::process::Image;
use pmig_proto::printable;
use pmig_proto::ExitStatus;
use pmig_proto::Failure;
use pmig_proto::MigrationId;
use pmig_proto::ObstacleReport;
use pmig_resources::ties;
use serde::Serialize;
use std::collections::BTreeMap;
use std::collections::HashSet;
use std::io;
use std::io::Write;
use std::time::Duration;
use std::time::UNIX_EPOCH;

/// How much of a command line is shown, and how many saved files without `-v`.
const MAX_COMMAND: u64 = 4096;
const MAX_FILES: usize = 20;

#[derive(Serialize)]
struct Contents {
    checkpoint: MigrationId,
    format: u32,
    release: String,
    time: String,
    host: String,
    kernel: String,
    stopped: bool,
    /// The size of the full checkpoint, and of each increment.
    chain_bytes: Vec<u64>,
    shared_bytes: u64,
    service: Option<String>,
    container: Option<String>,
    processes: Vec<Process>,
    files: Vec<NamedFile>,
    obstacles: Vec<ObstacleReport>,
}

#[derive(Serialize)]
struct Process {
    pid: u32,
    parent: u32,
    uid: u32,
    threads: usize,
    memory_bytes: u64,
    command: String,
}

#[derive(Serialize)]
struct NamedFile {
    path: String,
    bytes: u64,
    /// Otherwise the restoring host must have it.
    saved: bool,
}

/// Verifies a checkpoint, and prints what is in it. It needs no agent.
pub(super) fn run(
    context: &Context,
    arguments: &InputArgs,
    verbose: bool,
) -> anyhow::Result<ExitStatus> {
    let saved = Saved::open(Input::open(&arguments.path, &arguments.identities)?.chain)
        .map_err(Failure::from)?;
    saved
        .checkpoint
        .for_each(|_, _, _| {})
        .map_err(Failure::from)?;
    match context.json {
        true => output::print_json("inspect", contents(&saved))?,
        false => print(&contents(&saved), verbose)?,
    }
    Ok(ExitStatus::Success)
}

fn process(saved: &Saved, image: &Image) -> Process {
    let (start, end) = (image.memory.arg_start.get(), image.memory.arg_end.get());
    let line = saved.checkpoint.read(
        Object::memory(image.host_pid()),
        &(start..end.min(start.saturating_add(MAX_COMMAND))),
    );
    // A forked child may share that page with its parent.
    let line = line.unwrap_or_else(|_| {
        image
            .threads
            .first()
            .map(|one| one.thread.comm.to_vec())
            .unwrap_or_default()
    });
    Process {
        pid: image.pid(),
        parent: image.process.parent_pid.get(),
        uid: image.file_user().0,
        threads: image.threads.len(),
        memory_bytes: saved.memory_of(image),
        command: String::from_utf8_lossy(&line)
            .replace(['\0', '\n'], " ")
            .trim()
            .to_owned(),
    }
}

fn contents(saved: &Saved) -> Contents {
    let Saved {
        checkpoint,
        summary,
        tree,
    } = saved;
    let offered: HashSet<_> = tree
        .offered()
        .iter()
        .map(|offer| offer.first.display())
        .collect();
    let named = tree.files.iter().filter(|of| of.can_be_offered());
    let sizes: BTreeMap<_, _> = named.map(|of| (of.display(), of.file.size.get())).collect();
    let time = UNIX_EPOCH + Duration::from_nanos(summary.frozen_at_ns.unsigned_abs());
    Contents {
        checkpoint: checkpoint.id(),
        format: format::VERSION,
        release: summary.release.clone(),
        time: humantime::format_rfc3339_seconds(time).to_string(),
        host: summary.host.hostname.clone(),
        kernel: summary.host.release.clone(),
        stopped: summary.stopped,
        chain_bytes: checkpoint.sizes().to_vec(),
        shared_bytes: saved.shared_bytes(),
        service: tree.service().map(|own| own.name.clone()),
        container: tree.container.as_ref().map(|own| own.name.clone()),
        processes: tree
            .processes
            .iter()
            .map(|image| process(saved, image))
            .collect(),
        files: sizes
            .into_iter()
            .map(|(path, bytes)| NamedFile {
                saved: offered.contains(&path),
                path,
                bytes,
            })
            .collect(),
        obstacles: ties::checkpoint::unsaved(tree, &TIE_SEVERED)
            .iter()
            .map(|one| one.report())
            .collect(),
    }
}

/// Returns one row for each process, below its parent.
fn tree_rows(all: &[Process]) -> Vec<Vec<String>> {
    let pids: HashSet<u32> = all.iter().map(|one| one.pid).collect();
    let mut children: BTreeMap<Option<u32>, Vec<&Process>> = BTreeMap::new();
    for one in all.iter().rev() {
        children
            .entry(pids.get(&one.parent).copied())
            .or_default()
            .push(one);
    }
    let mut below = |pid, depth| {
        children
            .remove(&pid)
            .unwrap_or_default()
            .into_iter()
            .map(move |one| (one, depth))
    };
    let mut rest: Vec<(&Process, usize)> = below(None, 0).collect();
    let mut rows = vec![["  PID", "UID", "THREADS", "MEMORY", "COMMAND"]
        .map(String::from)
        .to_vec()];
    while let Some((one, depth)) = rest.pop() {
        let branch = depth
            .checked_sub(1)
            .map(|above| "   ".repeat(above.min(20)) + "└─ ")
            .unwrap_or_default();
        let command = branch + &table::shortened(&printable(&one.command), 60);
        rows.push(vec![
            format!("  {}", one.pid),
            one.uid.to_string(),
            one.threads.to_string(),
            table::size(one.memory_bytes),
            command,
        ]);
        rest.extend(below(Some(one.pid), depth + 1));
    }
    rows
}

fn print(own: &Contents, verbose: bool) -> io::Result<()> {
    let mut out = io::stdout().lock();
    writeln!(out, "Checkpoint {} is intact", own.checkpoint)?;
    let size = match (
        table::size(own.chain_bytes.iter().sum()),
        own.chain_bytes.len(),
    ) {
        (size, 1) => size,
        (size, count) => format!("{size} in {count} files"),
    };
    for (key, value) in [
        (
            "taken",
            Some(format!(
                "{} on {}{}",
                own.time,
                own.host,
                if own.stopped { ", with --stop" } else { "" }
            )),
        ),
        ("kernel", Some(own.kernel.clone())),
        (
            "format",
            Some(format!("{}, by pmig {}", own.format, own.release)),
        ),
        ("size", Some(size)),
        (
            "shared",
            (own.shared_bytes != 0)
                .then(|| table::size(own.shared_bytes) + " of shared memory and deleted files"),
        ),
        ("service", own.service.clone()),
        ("container", own.container.clone()),
    ] {
        value.map_or(Ok(()), |text| {
            writeln!(out, "  {key:<9} {}", printable(&text))
        })?;
    }
    writeln!(out, "Processes:")?;
    table::write_rows(&mut out, &tree_rows(&own.processes))?;
    for (title, saved) in [
        ("Saved files:", true),
        ("Files that the host must have:", false),
    ] {
        let files = own.files.iter().filter(|one| one.saved == saved);
        let mut rows: Vec<_> = files
            .map(|one| {
                vec![
                    format!("  {}", table::size(one.bytes)),
                    printable(&one.path),
                ]
            })
            .collect();
        if rows.len() > MAX_FILES && !verbose {
            let more = rows.split_off(MAX_FILES).len();
            rows.push(vec![
                String::new(),
                format!("and {more} more, which -v shows"),
            ]);
        }
        if !rows.is_empty() {
            writeln!(out, "{title}")?;
            table::write_rows(&mut out, &rows)?;
        }
    }
    obstacles::write_obstacles(&mut out, &own.obstacles, &[])
}
