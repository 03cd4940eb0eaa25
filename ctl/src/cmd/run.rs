// SPDX-License-Identifier: GPL-2.0
//! `pmigctl run`: starts a program stopped, has the agent place it, and waits for it as time(1) would.

use std::io;
use std::os::unix::process::CommandExt;
use std::process;
use std::process::Command;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::thread;

use nix::sys::resource::setrlimit;
use nix::sys::resource::Resource;
use nix::sys::signal::kill;
use nix::sys::signal::raise;
use nix::sys::signal::SigSet;
use nix::sys::signal::SigmaskHow;
use nix::sys::signal::Signal;
use nix::sys::signalfd::SfdFlags;
use nix::sys::signalfd::SignalFd;
use nix::sys::wait::waitpid;
use nix::sys::wait::WaitPidFlag;
use nix::sys::wait::WaitStatus;
use nix::unistd::getpid;
use nix::unistd::getsid;
use nix::unistd::Pid;
use pmig_agent::api::cluster::Placement;
use pmig_agent::api::migrate::MigrateRequest;
use pmig_agent::client::Client;
use pmig_proto::ExitStatus;
use pmig_proto::Failure;
use pmig_proto::Owner;
use pmig_proto::Target;
use pmig_sys::spawn_stopped::spawn_stopped;

use super::context::Context;
use super::run_streams::Streams;
use crate::cli::RunArgs;

/// The signals that are passed on.
const FORWARDED: [Signal; 8] = [
    Signal::SIGHUP,
    Signal::SIGINT,
    Signal::SIGQUIT,
    Signal::SIGTERM,
    Signal::SIGUSR1,
    Signal::SIGUSR2,
    Signal::SIGALRM,
    Signal::SIGCONT,
];

fn command(arguments: &RunArgs) -> Command {
    let mut command = Command::new(&arguments.words[0]);
    command.args(&arguments.words[1..]);
    command
}

/// Exits as a shell does for a command that cannot be executed.
fn cannot_execute(arguments: &RunArgs, error: &io::Error) -> ! {
    eprintln!(
        "pmigctl: cannot run {}: {error}",
        arguments.words[0].to_string_lossy()
    );
    process::exit(if error.kind() == io::ErrorKind::NotFound {
        127
    } else {
        126
    })
}

pub(super) fn run(context: &Context, arguments: &RunArgs) -> anyhow::Result<ExitStatus> {
    let may_stay = arguments.on.is_none() && arguments.among.labels.is_empty();
    let signals: SigSet = FORWARDED.into_iter().chain([Signal::SIGCHLD]).collect();
    let mask = signals.thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
    let signals = SignalFd::with_flags(&signals, SfdFlags::SFD_CLOEXEC)?;
    // An inherited `SIG_IGN` would discard the exit status.
    signal_hook::flag::register(libc::SIGCHLD, Arc::default())?;
    let mut new = command(arguments);
    let streams = Streams::new(&mut new)?;
    let child = match spawn_stopped(new, mask) {
        Ok(child) => child,
        Err(error) if may_stay && error.kind() != io::ErrorKind::NotFound => {
            eprintln!("pmigctl: running here: cannot start the program stopped: {error}");
            mask.thread_set_mask()?;
            cannot_execute(arguments, &command(arguments).exec())
        }
        Err(error) => cannot_execute(arguments, &error),
    };
    let (copies, has_ended) = (streams.start(), AtomicBool::new(false));
    let (placed, status) = thread::scope(|scope| {
        let waiter = scope
            .spawn(|| wait(child, &signals).inspect(|_| has_ended.store(true, Ordering::Release)));
        let placed = place(context, arguments, child).or_else(|failure| {
            match may_stay || failure.owner != Owner::SourceRunning {
                true => {
                    report(&failure);
                    Ok(())
                }
                false => Err(failure),
            }
        });
        if !has_ended.load(Ordering::Acquire) {
            // A deputy passes it on, in case the destination's agent has died first.
            let _ = kill(
                child,
                if placed.is_ok() {
                    Signal::SIGCONT
                } else {
                    Signal::SIGKILL
                },
            );
        }
        (
            placed,
            waiter
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
        )
    });
    placed?;
    copies.finish()?;
    match status? {
        Ok(code) => process::exit(code),
        Err(signal) => {
            setrlimit(Resource::RLIMIT_CORE, 0, 0)?;
            drop(signal_hook::low_level::emulate_default_handler(
                signal as i32,
            ));
            process::exit(128 + signal as i32)
        }
    }
}

fn place(context: &Context, arguments: &RunArgs, child: Pid) -> Result<(), Failure> {
    let request = MigrateRequest {
        host: arguments.on.clone().unwrap_or_default(),
        placement: Some(Placement {
            labels: arguments.among.labels.clone(),
            is_new: true,
        }),
        ..MigrateRequest::of(Target::Process(child.as_raw() as u32))
    };
    match Client::connect(&context.socket)?.place(&request, drop)? {
        Some(migrated) => {
            tracing::info!("running on {}", migrated.report.destination);
            for note in migrated.relay_notes() {
                eprintln!("pmigctl: {note}");
            }
        }
        None => tracing::info!("running here"),
    }
    Ok(())
}

/// Says why a program was not placed.
fn report(failure: &Failure) {
    let refusal = failure.obstacles.iter().find(|one| one.refuses());
    let (text, code) = refusal.map_or((&failure.message, failure.code.name()), |one| {
        (&one.message, &one.code)
    });
    match failure.owner {
        Owner::SourceRunning => eprintln!("pmigctl: running here: {text} [{code}]"),
        _ => eprintln!("pmigctl: {text} [{code}]"),
    }
}

/// Passes signals on until the child ends. Returns its exit code, or the signal that killed it.
fn wait(child: Pid, signals: &SignalFd) -> nix::Result<Result<i32, Signal>> {
    loop {
        let Some(info) = signals.read_signal()? else {
            continue;
        };
        let signal = Signal::try_from(info.ssi_signo as i32)?;
        if signal != Signal::SIGCHLD {
            // The terminal signals the whole process group, except for the hangup of a session leader.
            if info.ssi_code != libc::SI_KERNEL
                || signal == Signal::SIGALRM
                || signal == Signal::SIGHUP && getsid(None) == Ok(getpid())
            {
                let _ = kill(child, signal);
            }
            continue;
        }
        match waitpid(child, Some(WaitPidFlag::WNOHANG | WaitPidFlag::WUNTRACED))? {
            WaitStatus::Exited(_, code) => return Ok(Ok(code)),
            WaitStatus::Signaled(_, signal, _) => return Ok(Err(signal)),
            // It has suspended itself, as an editor does.
            WaitStatus::Stopped(_, signal) if signal != Signal::SIGSTOP => raise(signal)?,
            _ => {}
        }
    }
}
