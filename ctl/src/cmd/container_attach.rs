// SPDX-License-Identifier: GPL-2.0
//! The hidden subcommand that keeps the client of a container attached: see [`pmig_runtime::lifecycle::attach`].

use super::context::Context;
use nix::sys::signal::kill;
use nix::sys::signal::raise;
use nix::sys::signal::SigSet;
use nix::sys::signal::Signal;
use nix::sys::wait::waitpid;
use nix::sys::wait::WaitStatus;
use pmig_agent::api::migrate::MigrateRequest;
use pmig_agent::client::Client;
use pmig_proto::ExitStatus;
use pmig_proto::Target;
use pmig_runtime::container::foreground;
use pmig_runtime::lifecycle::attach;
use pmig_runtime::lifecycle::attach::Attachment;
use pmig_sys::net::rights;
use pmig_sys::spawn_stopped::spawn_stopped;
use pmig_sys::terminal;
use std::fs::File;
use std::io;
use std::io::IsTerminal;
use std::io::Read;
use std::io::Write;
use std::net::Shutdown;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process;
use std::process::Command;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::thread;

/// The signals that reach the container, unless one is its stop signal. Any other signal that would end a process only ends
/// the deputy: its host stops containers when it shuts down.
const FORWARDED: [Signal; 4] = [
    Signal::SIGINT,
    Signal::SIGQUIT,
    Signal::SIGUSR1,
    Signal::SIGUSR2,
];

pub(super) fn run(context: &Context, host: Option<&str>, id: &str) -> anyhow::Result<ExitStatus> {
    match host {
        Some(host) => attach::remove_after(id, |stop| at_home(context, host, id, stop))?,
        None if id == attach::RESERVATION => attach::hold_reservation()?,
        None => match as_client(id) {
            Ok(status) => process::exit(status.into()),
            Err(error) => {
                // Its stderr may be what has failed.
                let _ = writeln!(io::stderr(), "pmigctl: {error}\r");
                // Any exit status would pass for the container's.
                raise(Signal::SIGKILL)?;
            }
        },
    }
    Ok(ExitStatus::Success)
}

/// Runs the client on `host` with the streams of the deputy container. Stdin is the socket of its init. Returns whether
/// the container has exited.
fn at_home(context: &Context, host: &str, id: &str, stop: u8) -> io::Result<bool> {
    let mut init = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let (_, streams) = rights::receive(init.as_fd(), &mut [0])?;
    let [input, output, errors] =
        <[OwnedFd; 3]>::try_from(streams).map_err(|_| io::ErrorKind::UnexpectedEof)?;
    nix::unistd::setsid()?;
    if let Ok(termios) = terminal::termios(input.as_fd()) {
        terminal::take_control(input.as_fd())?;
        // The container's terminal on the destination does the editing.
        terminal::set_termios(input.as_fd(), termios.raw())?;
    }
    // pmigctl itself is never migrated.
    let (program, script) = (
        std::env::current_exe()?,
        r#"PATH=$PATH:${0%/*}; command -v pmigctl >/dev/null || kill -KILL $$; export PATH; exec pmigctl "$@""#,
    );
    let (mut client, mut user) = (Command::new("/bin/sh"), File::from(errors.try_clone()?));
    client
        .args(["-c", script])
        .arg(program)
        .args([foreground::VERB, id]);
    client.stdin(input).stdout(output).stderr(errors);
    let (pid, signals) = (spawn_stopped(client, SigSet::empty())?, init.try_clone()?);
    let request = MigrateRequest {
        host: host.to_owned(),
        without_view: true,
        ..MigrateRequest::of(Target::Process(pid.as_raw() as u32))
    };
    match Client::connect(&context.socket).and_then(|agent| agent.migrate(&request, drop)) {
        Ok(_) => kill(pid, Signal::SIGCONT)?,
        Err(failure) => {
            let _ = writeln!(
                user,
                "pmigctl: the container runs on {host}, and this client cannot stay attached: {}\r",
                failure.message
            );
            kill(pid, Signal::SIGKILL)?;
        }
    }
    let is_stopped = Arc::new(AtomicBool::new(false));
    let stops = is_stopped.clone();
    thread::spawn(move || {
        let numbers = io::BufReader::new(signals).bytes().map_while(Result::ok);
        for number in numbers {
            let _ = match Signal::try_from(i32::from(number)) {
                _ if number == stop || number == Signal::SIGTERM as u8 => {
                    stops.store(true, Ordering::SeqCst);
                    kill(pid, Signal::SIGTERM)
                }
                Ok(signal) if FORWARDED.contains(&signal) => kill(pid, signal),
                _ => Ok(()),
            };
        }
    });
    let ended = waitpid(pid, None)?;
    let status = match ended {
        WaitStatus::Exited(_, code) => code,
        WaitStatus::Signaled(_, signal, _) if is_stopped.load(Ordering::SeqCst) => {
            128 + signal as i32
        }
        _ => {
            let _ = writeln!(user, "pmigctl: the container may still run on {host}, so this client waits until {id} is stopped here\r");
            return init.shutdown(Shutdown::Both).map(|()| false);
        }
    };
    // The init may have been killed.
    let _ = init.write_all(&[status as u8]);
    Ok(matches!(ended, WaitStatus::Exited(..)))
}

/// Connects the standard streams to the container that had the ID `id` on its last host. Returns its exit status.
fn as_client(id: &str) -> io::Result<u8> {
    let own = Arc::new(match Attachment::reserved(id)? {
        Some(own) => own,
        None => {
            eprintln!("pmigctl: attached late; the log on the container's host has what it has written meanwhile");
            Attachment::late(id)?
        }
    });
    let signals: SigSet = FORWARDED.into_iter().chain([Signal::SIGWINCH]).collect();
    signals.thread_block()?;
    let [for_signals, for_input] = [own.clone(), own.clone()];
    // Errors of either thread mean that the container has ended.
    thread::spawn(move || {
        let mut signal = Signal::SIGWINCH;
        loop {
            let _ = match signal {
                Signal::SIGWINCH => {
                    terminal::window(io::stdin().as_fd()).and_then(|size| for_signals.resize(size))
                }
                _ => for_signals.kill(signal as i32),
            };
            signal = signals.wait().unwrap_or(Signal::SIGWINCH);
        }
    });
    thread::spawn(move || for_input.write(io::stdin()));
    let [output, errors] = [io::stdout().as_fd(), io::stderr().as_fd()]
        .map(|fd| fd.try_clone_to_owned().map(File::from));
    own.read(io::stdout().is_terminal(), [&mut output?, &mut errors?])?;
    own.wait()
}
