// SPDX-License-Identifier: GPL-2.0
//! `pmigctl checkpoint`

use crate::cli::directories::copy_mode;
use crate::cli::obstacles;
use crate::cli::output;
use crate::cli::progress::Progress;
use crate::cli::CheckpointArgs;
use crate::cmd::context::Context;
use crate::cmd::interrupt;
use crate::cmd::migrate::in_milliseconds;
use crate::cmd::migrate::milliseconds;
use crate::cmd::migrate::write_phases;
use crate::cmd::squashed;
use crate::cmd::table;
use nix::poll::poll;
use nix::poll::PollFd;
use nix::poll::PollFlags;
use pmig_agent::api::checkpoint::CheckpointReport;
use pmig_agent::api::checkpoint::CheckpointRequest;
use pmig_agent::api::checkpoint::Place;
use pmig_agent::api::checkpoint::Settings;
use pmig_agent::client::Client;
use pmig_checkpoint::encryption;
use pmig_proto::ExitStatus;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_sys::file;
use std::fs::DirBuilder;
use std::fs::File;
use std::io;
use std::io::Write;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::fs::FileTypeExt;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

/// Asks the local agent to save the target, and prints the report.
pub(super) fn run(
    context: &Context,
    arguments: &CheckpointArgs,
    verbose: bool,
) -> anyhow::Result<ExitStatus> {
    encryption::check(&arguments.recipients)?;
    let path = arguments.path.as_path();
    let is_series = arguments.every.is_some()
        || arguments.keep.is_some()
        || path.is_dir()
        || path.as_os_str().as_bytes().ends_with(b"/");
    let (place, directory) = match path.file_name() {
        _ if path == Path::new("-") => (Place::Stream, path),
        Some(name) if !is_series => (Place::File(name.into()), parent_of(path)),
        _ => (Place::Series, path),
    };
    let request = CheckpointRequest {
        target: crate::cmd::target::settle(&arguments.target)?,
        place,
        settings: Settings {
            copies: copy_mode(arguments.copy_files, &arguments.copy_dirs),
            copy_dirs: arguments.copy_dirs.clone(),
            severs: arguments.sever,
            recipients: arguments.recipients.clone(),
            every_ms: arguments.every.map(in_milliseconds),
            keep: arguments.keep,
        },
        stops: arguments.stop,
        forces: arguments.force,
        timeout_ms: arguments.timeout.map(in_milliseconds),
        with_data: arguments.with_data,
        accepted: arguments.risks.accept.clone(),
    };
    let progress = Progress::new(
        &format!("{} → {}", arguments.target, path.display()),
        context.json,
    );
    interrupt::catch()?;
    let result = save(&context.socket, &request, directory, &progress);
    progress.finish();
    let report = result?;
    match request.place {
        _ if context.json => output::print_json("checkpoint", report)?,
        Place::Stream => print(&mut io::stderr(), &report, verbose)?,
        _ => print(&mut io::stdout(), &report, verbose)?,
    }
    Ok(ExitStatus::Success)
}

/// Repeats a request while the agent is at its limit: Slurm ends and starts all jobs of a node at once.
pub(super) fn patiently<T>(request: impl Fn() -> Result<T, Failure>) -> Result<T, Failure> {
    loop {
        match request() {
            Err(failure) if failure.code == FailureCode::Busy => {
                thread::sleep(Duration::from_millis(200))
            }
            result => return result,
        }
    }
}

pub(super) fn parent_of(path: &Path) -> &Path {
    path.parent()
        .filter(|own| !own.as_os_str().is_empty())
        .unwrap_or(Path::new("."))
}

pub(super) fn unwritable(path: &Path) -> impl Fn(io::Error) -> Failure + '_ {
    move |error| {
        Failure::new(
            FailureCode::CheckpointUnwritable,
            format!("cannot write to {}: {error}", path.display()),
        )
    }
}

pub(super) fn make_directory(path: &Path) -> Result<(), Failure> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .map_err(unwritable(path))
}

/// Has the agent at `socket` take a checkpoint to `directory`, or to standard output.
pub(super) fn save(
    socket: &Path,
    request: &CheckpointRequest,
    directory: &Path,
    progress: &Progress,
) -> Result<CheckpointReport, Failure> {
    let user =
        (request.place != Place::Stream).then(|| squashed::writer(directory, &request.target));
    let Some(user) = user.flatten() else {
        return ask(socket, request, directory, progress);
    };
    let saved = user.impersonate(|| Ok(ask(socket, request, directory, progress)));
    saved
        .map_err(unwritable(directory))?
        .map_err(|failure| Failure {
            message: format!(
                "{failure} (as {}, because the file server squashes root)",
                user.name
            ),
            ..failure
        })
}

fn ask(
    socket: &Path,
    request: &CheckpointRequest,
    directory: &Path,
    progress: &Progress,
) -> Result<CheckpointReport, Failure> {
    let (client, show) = (Client::connect(socket)?, |event| progress.show(event));
    let _guard = interrupt::guard(&client)?;
    if request.place == Place::Series {
        make_directory(directory)?;
    }
    if request.place != Place::Stream {
        let opened = File::options()
            .read(true)
            .custom_flags(libc::O_DIRECTORY)
            .open(directory);
        return client.checkpoint(
            request,
            opened.map_err(unwritable(directory))?.as_fd(),
            show,
        );
    }
    let failed = unwritable(Path::new("standard output"));
    let ((own, theirs), (done, outcome)) = (UnixStream::pair().map_err(&failed)?, mpsc::channel());
    thread::spawn(move || done.send(copy_out(&own).map(|()| drop((&own).write_all(&[0])))));
    let result = client.checkpoint(request, theirs.as_fd(), show);
    result.map_err(|failure| {
        outcome
            .try_recv()
            .ok()
            .and_then(Result::err)
            .map_or(failure, failed)
    })
}

/// Copies a checkpoint to standard output, and waits until it is on storage or the next program has read all.
fn copy_out(mut from: &UnixStream) -> io::Result<()> {
    let mut out = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    io::copy(&mut from, &mut out)?;
    let kind = out.metadata()?.file_type();
    let mut is_closed = false;
    while kind.is_fifo() && file::pipe_queued_bytes(out.as_fd())? != 0 {
        if is_closed {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        is_closed = poll(&mut [PollFd::new(out.as_fd(), PollFlags::empty())], 10u8)? != 0;
    }
    if kind.is_file() {
        out.sync_data()
    } else {
        Ok(())
    }
}

fn print(out: &mut dyn Write, report: &CheckpointReport, verbose: bool) -> io::Result<()> {
    let fate = if report.stopped {
        "has ended"
    } else {
        "goes on"
    };
    writeln!(out, "{} is saved to {} and {fate}", report.pid, report.path)?;
    writeln!(out, "  size      {}", table::size(report.bytes))?;
    if !report.stopped {
        writeln!(out, "  downtime  {}", milliseconds(report.downtime_us))?;
    }
    writeln!(out, "  total     {}", milliseconds(report.total_us))?;
    if verbose {
        write_phases(out, &report.phases)?;
    }
    obstacles::write_obstacles(out, &report.obstacles, &[])
}
