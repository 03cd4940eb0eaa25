// SPDX-License-Identifier: GPL-2.0
//! `pmigctl slurm`: runs the program of a batch job, or restores it, and saves it when Slurm ends the allocation.
//!
//! `proctrack/cgroup` sends `SIGTERM` only to the children of `slurmstepd`, one of which this is, and `SIGKILL` to all after
//! `KillWait`.

mod allocation;
mod job;
mod program;
mod spool;

use crate::cli::output;
use crate::cli::progress::Progress;
use crate::cli::SlurmArgs;
use crate::cmd::checkpoint;
use crate::cmd::context::Context;
use crate::cmd::migrate::in_milliseconds;
use allocation::Allocation;
use anyhow::ensure;
use anyhow::Context as _;
use job::Job;
use pmig_agent::api::checkpoint::CheckpointRequest;
use pmig_agent::api::checkpoint::Place;
use pmig_agent::api::checkpoint::Settings;
use pmig_agent::client::Client;
use pmig_core::obstacle::source::INPUT_UNSAVED;
use pmig_proto::ExitStatus;
use pmig_proto::Target;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::procfs::stat::Stat;
use program::Program;
use signal_hook::consts::SIGCHLD;
use signal_hook::consts::SIGHUP;
use signal_hook::consts::SIGINT;
use signal_hook::consts::SIGTERM;
use signal_hook::consts::SIGUSR1;
use signal_hook::consts::SIGUSR2;
use signal_hook::iterator::Signals;
use spool::Spool;
use std::fs;
use std::os::fd::AsFd;
use std::os::unix::process::parent_id;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process;
use std::process::Command;
use std::sync::mpsc;
use std::sync::mpsc::Receiver;
use std::thread;
use std::time::Duration;
use std::time::Instant;
use std::time::SystemTime;

/// When a new job is saved first, so that one that cannot be is told early.
const FIRST_SAVE: Duration = Duration::from_secs(20);
/// When a first checkpoint that has failed is repeated at the latest.
const RETRY: Duration = Duration::from_secs(300);
/// How long a program that is exiting may take for that.
const EXIT_DELAY: Duration = Duration::from_secs(1);
/// After this many allocations in a row without progress, the job is held.
const MAX_FAILURES: u32 = 3;

/// How an allocation ends.
enum End {
    /// The program has ended by itself, or by a signal that was passed on.
    Exited(process::ExitStatus),
    /// The program has been told to end, and is not saved.
    Terminated(process::ExitStatus),
    /// It is killed, and goes on from its last checkpoint.
    Stopped,
    /// This node cannot restore it.
    Refused,
    Superseded,
}

struct Batch<'a> {
    context: &'a Context,
    arguments: &'a SlurmArgs,
    job: Job,
    allocation: Allocation,
    spool: Option<Spool>,
}

/// Runs the job until it ends or is saved, and exits as it has.
pub(super) fn run(context: &Context, arguments: &SlurmArgs) -> anyhow::Result<ExitStatus> {
    let job = Job::from_environment()?;
    let is_task = Stat::read(parent_id()).map_or(true, |own| own.comm() == Some(b"slurmstepd"));
    ensure!(
        is_task,
        "Slurm would not warn this process: write `exec` before `pmigctl slurm`"
    );
    let is_srun = arguments
        .command
        .first()
        .is_some_and(|program| Path::new(program).ends_with("srun"));
    ensure!(
        !is_srun,
        "the program would run in another step: write `srun pmigctl slurm PROGRAM`"
    );
    let allocation = Allocation::begin(arguments.dir.as_deref(), &job, || job.is_current())?;
    let spool = job.step.as_ref().map(|_| Spool::new(&allocation.directory));
    let status = Batch {
        context,
        arguments,
        job,
        allocation,
        spool,
    }
    .run()?;
    status
        .signal()
        .inspect(|signal| pmig_sys::job::suffer(*signal, false));
    process::exit(status.code().unwrap_or(1))
}

/// Says something in the job's output, which `srun` may have closed.
fn tell(text: impl std::fmt::Display) {
    use std::io::Write;
    let _ = writeln!(std::io::stderr(), "pmigctl: {text}");
}

impl Batch<'_> {
    fn run(mut self) -> anyhow::Result<process::ExitStatus> {
        let (mut signals, (sender, caught)) = (
            Signals::new([SIGTERM, SIGCHLD, SIGHUP, SIGINT, SIGUSR1, SIGUSR2])?,
            mpsc::channel(),
        );
        thread::spawn(move || signals.forever().try_for_each(|signal| sender.send(signal)));
        let is_only_copy = self.take_over(&caught)?;
        let first = self.allocation.newest_checkpoint()?;
        let end = match (self.allocation.is_superseded(&self.job)?, first) {
            (true, _) => End::Superseded,
            _ if !is_only_copy => End::Stopped,
            (false, Some(_)) => {
                self.clear_output()?;
                let program = Program::restore(
                    &self.context.socket,
                    &self.allocation.directory,
                    &self.arguments.risks.accept,
                )?;
                self.watch(program, &caught, self.arguments.every)?
            }
            (false, None) => {
                let program = self
                    .start()
                    .inspect_err(|_| drop(self.allocation.remove()))?;
                self.watch(program, &caught, self.arguments.every.min(FIRST_SAVE))?
            }
        };
        let last = self.allocation.newest_checkpoint()?;
        let has_failed = matches!(end, End::Stopped | End::Refused) && last == first;
        let status = match end {
            End::Exited(status) | End::Terminated(status) => status,
            _ => process::ExitStatus::from_raw(SIGTERM),
        };
        // A job that Slurm has requeued meanwhile needs its checkpoint, or it would begin anew.
        let is_over = matches!(end, End::Exited(_)) && (status.success() || last.is_none());
        let is_current = || {
            self.job
                .is_current()
                .inspect_err(|error| tell(format_args!("the checkpoints stay: {error}")))
        };
        if is_over
            && !self.allocation.is_superseded(&self.job)?
            && (last.is_none() || is_current().unwrap_or(false))
        {
            return Ok(self.allocation.remove().map(|()| status)?);
        }
        let holds = self.allocation.end(has_failed)? >= MAX_FAILURES;
        if matches!(end, End::Stopped | End::Refused) {
            if holds {
                tell(format_args!("{MAX_FAILURES} allocations have made no progress, so the job is held; `scontrol release` goes on"));
            }
            self.job
                .requeue(holds)
                .context("the job is saved, but not requeued")?;
        }
        if matches!(end, End::Refused) {
            self.job.avoid_this_node()?;
        }
        Ok(status)
    }

    /// Waits until no earlier copy of the job can run. Returns false if this allocation ends first.
    fn take_over(&self, caught: &Receiver<i32>) -> anyhow::Result<bool> {
        let started = std::env::var("SLURM_JOB_START_TIME")
            .ok()
            .and_then(|seconds| seconds.parse().ok());
        let started = started.map_or(SystemTime::now(), |seconds| {
            SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)
        });
        let mut told = String::new();
        let has_killed = |node: &str, record: &Path| {
            let cause = match job::may_linger_on(node) {
                Ok(false) => return true,
                Ok(true) if node.is_empty() => "a node is down".to_owned(),
                Ok(true) => format!("{node} is down"),
                Err(error) => error.to_string(),
            };
            let text = format!("waiting for the previous copy of this job, which may still run ({cause}); if its node is switched off, remove {}", record.display());
            if std::mem::replace(&mut told, text) != told {
                tell(&told);
            }
            false
        };
        let pause = || {
            let is_ending = matches!(caught.recv_timeout(allocation::POLL), Ok(SIGTERM));
            Ok(!is_ending && !self.allocation.is_superseded(&self.job)?)
        };
        self.allocation
            .take_over(started, allocation::SILENCE, has_killed, pause)
    }

    fn start(&self) -> anyhow::Result<Program> {
        // Better now than after hours of work.
        checkpoint::patiently(|| Client::connect(&self.context.socket)?.schedules(None))?;
        let (program, words) = self
            .arguments
            .command
            .split_first()
            .context("no program is given")?;
        let mut command = Command::new(program);
        self.spool
            .iter()
            .try_for_each(|spool| spool.give(&mut command))?;
        Program::start(command.args(words))
            .with_context(|| format!("cannot start {}", program.to_string_lossy()))
    }

    /// Empties the output files that are this job's alone, so that the restore puts them back exactly.
    fn clear_output(&self) -> std::io::Result<()> {
        for link in [1, 2].map(procfs::path::own_fd) {
            if fs::metadata(&link)?.is_file() && self.job.names(&fs::read_link(&link)?) {
                fs::File::create(link)?;
            }
        }
        Ok(())
    }

    /// Returns whether it has succeeded. A failure is told, unless the program has ended meanwhile.
    fn save(&self, pid: u32, stops: bool) -> bool {
        let settings = Settings {
            severs: self.arguments.sever,
            every_ms: Some(in_milliseconds(self.arguments.every)),
            // The last may be that of a superseded copy.
            keep: Some(2),
            ..Settings::default()
        };
        let request = CheckpointRequest {
            target: Target::Process(pid),
            place: Place::Series,
            settings,
            stops,
            forces: false,
            timeout_ms: None,
            with_data: false,
            // `srun` gives each task a pipe, and a requeued job gets a new one.
            accepted: [
                &self.arguments.risks.accept[..],
                &[INPUT_UNSAVED.code.into()],
            ]
            .concat(),
        };
        let saved = checkpoint::patiently(|| {
            checkpoint::save(
                &self.context.socket,
                &request,
                &self.allocation.directory,
                &Progress::new("", true),
            )
        });
        let has_ended = || {
            let pidfd = pmig_sys::process::pidfd_open(pid).unless_gone();
            pidfd.is_ok_and(|own| {
                own.is_none_or(|own| pmig_sys::process::pidfd_wait(own.as_fd(), EXIT_DELAY))
            })
        };
        if let Some(failure) = saved.as_ref().err().filter(|_| !has_ended()) {
            drop(output::print_failure("slurm", failure, false));
        }
        saved.is_ok()
    }

    /// Saves and ends the program at Slurm's `SIGTERM`. Returns false if there is no checkpoint to go on from.
    fn stop(&self, program: &mut Program) -> anyhow::Result<bool> {
        let (has_checkpoint, job) = (self.allocation.newest_checkpoint()?.is_some(), &self.job);
        let pid = program.pid()?;
        let is_saved = thread::scope(|scope| {
            // `KillWait` may end before the checkpoint does. A failure here is repeated afterwards.
            scope.spawn(|| {
                has_checkpoint && job.has_timed_out().unwrap_or(false) && job.requeue(false).is_ok()
            });
            pid.is_some_and(|pid| self.save(pid, true))
        });
        match (is_saved, has_checkpoint) {
            (true, _) => drop(program.child.wait()?),
            // Its handler could remove or complete files that the checkpoint needs.
            (false, true) => program.kill()?,
            (false, false) => return Ok(false),
        }
        Ok(true)
    }

    /// Waits for the end of the program or of the allocation. The agent takes the periodic checkpoints after the first.
    fn watch(
        &mut self,
        mut program: Program,
        caught: &Receiver<i32>,
        first_save: Duration,
    ) -> anyhow::Result<End> {
        let (mut next_save, mut is_ending, mut last_error) =
            (Instant::now().checked_add(first_save), false, String::new());
        let mut signal = None;
        loop {
            let (status, pid) = (program.child.try_wait()?, program.pid()?);
            // The job must not die of a file server's or the controller's hiccup.
            let is_superseded = self.look_around(pid.is_some()).unwrap_or_else(|error| {
                if std::mem::replace(&mut last_error, error.to_string()) != last_error {
                    tell(&last_error);
                }
                false
            });
            match (status, signal, pid) {
                (Some(_), _, None) => return Ok(End::Refused),
                (Some(status), ..) if is_ending => return Ok(End::Terminated(status)),
                (Some(status), ..) => return Ok(End::Exited(status)),
                _ if is_superseded => return Ok(program.kill().map(|()| End::Superseded)?),
                (_, Some(SIGTERM), _) if self.stop(&mut program)? => return Ok(End::Stopped),
                (_, Some(signal), Some(pid)) if signal != SIGCHLD => {
                    is_ending |= signal == SIGTERM;
                    pmig_sys::job::kill(pid as i32, signal).unless_gone()?;
                }
                (_, _, Some(pid)) if next_save.is_some_and(|next| next <= Instant::now()) => {
                    next_save = (!self.save(pid, false))
                        .then(|| Instant::now() + self.arguments.every.min(RETRY));
                }
                _ => {}
            }
            signal = caught.recv_timeout(allocation::POLL).ok();
        }
    }

    /// Passes on the output of a program that runs, and returns whether this allocation is superseded.
    fn look_around(&mut self, is_running: bool) -> anyhow::Result<bool> {
        if self.allocation.is_superseded(&self.job)? {
            return Ok(true);
        }
        self.spool
            .iter_mut()
            .filter(|_| is_running)
            .try_for_each(Spool::forward)?;
        Ok(false)
    }
}
