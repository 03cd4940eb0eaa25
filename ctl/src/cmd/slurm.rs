// SPDX-License-Identifier: GPL-2.0
//! `pmigctl slurm`: runs the program of a batch job, or restores it, and saves it when Slurm ends the allocation.
//!
//! `proctrack/cgroup` sends `SIGTERM` only to the batch script's own process, which this replaces, and `SIGKILL` to all after
//! `KillWait`. Slurm never runs a job twice at a time, so no checkpoint is claimed.

use crate::cli::output;
use crate::cli::ExitStatus;
use crate::cli::Progress;
use crate::cli::SlurmArgs;
use crate::cmd::checkpoint;
use crate::cmd::context::Context;
use crate::cmd::migrate::in_milliseconds;
use anyhow::ensure;
use anyhow::Context as _;
use pmig_agent::checkpoint::api::CheckpointRequest;
use pmig_agent::checkpoint::api::Place;
use pmig_agent::checkpoint::api::Settings;
use pmig_agent::checkpoint::api::JOB_FILE;
use pmig_agent::client::Client;
use pmig_checkpoint::series;
use pmig_proto::Target;
use pmig_sys::job;
use pmig_sys::procfs::stat::Stat;
use signal_hook::consts::SIGCHLD;
use signal_hook::consts::SIGHUP;
use signal_hook::consts::SIGINT;
use signal_hook::consts::SIGTERM;
use signal_hook::consts::SIGUSR1;
use signal_hook::consts::SIGUSR2;
use signal_hook::iterator::Signals;
use std::fs;
use std::os::unix::process::parent_id;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process;
use std::process::Child;
use std::process::Command;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;
use std::time::Instant;

/// Runs the job until it ends or is saved, and exits as it has.
pub(super) fn run(context: &Context, arguments: &SlurmArgs) -> anyhow::Result<ExitStatus> {
    let id = std::env::var("SLURM_JOB_ID").ok().context(
        "this is no job of Slurm: put `exec pmigctl slurm PROGRAM` into an sbatch script",
    )?;
    let is_script = Stat::read(parent_id()).map_or(true, |own| own.comm() == Some(b"slurmstepd"));
    ensure!(
        is_script,
        "Slurm would not warn this process: write `exec` before `pmigctl slurm`"
    );
    let directory = arguments
        .dir
        .clone()
        .unwrap_or_else(|| format!("pmig-{id}").into());
    // Better now than after hours of work.
    Client::connect(&context.socket)?.schedules(None)?;
    checkpoint::make_directory(&directory)?;
    let (mut signals, (sender, caught)) = (
        Signals::new([SIGTERM, SIGCHLD, SIGHUP, SIGINT, SIGUSR1, SIGUSR2])?,
        mpsc::channel(),
    );
    thread::spawn(move || signals.forever().try_for_each(|signal| sender.send(signal)));
    let mut child = start(context, arguments, &directory)?;
    let pid = child.id();
    let save = |stops| {
        let settings = Settings {
            severs: arguments.sever,
            every_ms: Some(in_milliseconds(arguments.every)),
            keep: Some(1),
            ..Settings::default()
        };
        let request = CheckpointRequest {
            target: Target::Process(pid),
            place: Place::Series,
            settings,
            stops,
            forces: false,
            timeout_ms: None,
        };
        let saved = checkpoint::patiently(|| {
            checkpoint::save(
                &context.socket,
                &request,
                &directory,
                &Progress::new("", true),
            )
        });
        saved
            .inspect_err(|failure| drop(output::print_failure("slurm", failure, false)))
            .is_ok()
    };
    // The agent takes the periodic checkpoints after the first.
    let (mut unscheduled_since, mut is_ending) = (Some(Instant::now()), false);
    let status = loop {
        if let Some(status) = child.try_wait()? {
            break status;
        }
        let pause = unscheduled_since.map_or(Duration::MAX, |since| {
            arguments.every.saturating_sub(since.elapsed())
        });
        match caught.recv_timeout(pause) {
            Err(_) => unscheduled_since = (!save(false)).then(Instant::now),
            Ok(SIGCHLD) => {}
            Ok(SIGTERM) if save(true) => {
                child.wait()?;
                requeue(&id)?;
                break process::ExitStatus::from_raw(SIGTERM);
            }
            Ok(signal) => {
                is_ending |= signal == SIGTERM;
                job::kill(pid as i32, signal)?;
            }
        }
    };
    if status.success() && !is_ending {
        series::prune(&directory, 0)?;
        // There is none without a checkpoint.
        let _ = fs::remove_file(directory.join(JOB_FILE));
    }
    // Only if it is empty.
    let _ = fs::remove_dir(&directory);
    status
        .signal()
        .inspect(|signal| job::suffer(*signal, false));
    process::exit(status.code().unwrap_or(1))
}

fn start(context: &Context, arguments: &SlurmArgs, directory: &Path) -> anyhow::Result<Child> {
    let (program, words) = arguments
        .command
        .split_first()
        .context("no program is given")?;
    if series::list(directory)?.is_empty() {
        return Command::new(program)
            .args(words)
            .spawn()
            .with_context(|| format!("cannot start {}", program.to_string_lossy()));
    }
    // Slurm has truncated the output, and the lines of the script before this one may have written to it.
    let mut restore = Command::new(std::env::current_exe()?);
    Ok(restore
        .args(["restore", "--requeued", "--overwrite", "--socket"])
        .arg(&context.socket)
        .arg("--")
        .arg(directory)
        .spawn()?)
}

/// Requeues a job that has reached its time limit, or was warned of it by `--signal`. Slurm requeues a preempted one itself, and
/// a cancelled one stays so.
fn requeue(id: &str) -> anyhow::Result<()> {
    // The ID of an array's last task also names the whole array.
    let task = ["SLURM_ARRAY_JOB_ID", "SLURM_ARRAY_TASK_ID"].map(std::env::var);
    let id = match task {
        [Ok(array), Ok(index)] => format!("{array}_{index}"),
        _ => id.to_owned(),
    };
    let state = slurm(
        "squeue",
        &[
            "--noheader",
            "--states=all",
            "--format=%T %r",
            "--jobs",
            &id,
        ],
    )?;
    if state.starts_with("RUNNING") || state.contains("TimeLimit") {
        slurm("scontrol", &["requeue", &id])?;
    }
    Ok(())
}

/// Runs a program of Slurm, and returns its output.
fn slurm(program: &str, words: &[&str]) -> anyhow::Result<String> {
    let output = Command::new(program)
        .args(words)
        .output()
        .with_context(|| format!("cannot start {program}"))?;
    ensure!(
        output.status.success(),
        "the job is saved, but {program} says: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
