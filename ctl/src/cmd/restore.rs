// SPDX-License-Identifier: GPL-2.0
//! `pmigctl restore`

use crate::cli::obstacles;
use crate::cli::output;
use crate::cli::progress::Progress;
use crate::cli::RestoreArgs;
use crate::cmd::checkpoint::patiently;
use crate::cmd::context::Context;
use crate::cmd::foreground;
use crate::cmd::input::Input;
use crate::cmd::migrate::milliseconds;
use crate::cmd::migrate::write_phases;
use anyhow::Context as _;
use pmig_agent::api::checkpoint::claim_file;
use pmig_agent::api::checkpoint::RestoreReport;
use pmig_agent::api::checkpoint::RestoreRequest;
use pmig_agent::client::Client;
use pmig_checkpoint::series;
use pmig_checkpoint::series::Member;
use pmig_core::obstacle::destination::FILE_APPENDED;
use pmig_core::obstacle::destination::FILE_KEPT;
use pmig_core::obstacle::destination::FILE_REWOUND;
use pmig_core::obstacle::destination::FILE_UNSAVED;
use pmig_proto::ExitStatus;
use pmig_proto::Failure;
use pmig_resources::ties::checkpoint::CallerSetup;
use pmig_sys::exit_watch::ExitWatch;
use pmig_sys::process;
use serde_json::json;
use std::fs;
use std::io;
use std::io::Write;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;

/// Names a file that gets the PID of a requeued job, in native byte order.
pub(super) const RESTORED_VARIABLE: &str = "PMIG_RESTORED";

const TOO_LATE: &str = "the restored job has ended before its exit status could be read";

/// Asks the local agent to restore a checkpoint. In the foreground this does not return.
pub(super) fn run(
    context: &Context,
    arguments: &RestoreArgs,
    verbose: bool,
) -> anyhow::Result<ExitStatus> {
    if arguments.all {
        return run_all(context, arguments, verbose);
    }
    let path = &arguments.input.path;
    let attempt = || {
        let input = Input::open(path, &arguments.input.identities)?;
        restore(context, arguments, path, &input, verbose)
    };
    let (client, mut report, setup) = if arguments.requeued {
        patiently(attempt)
    } else {
        attempt()
    }?;
    let pidfd = (arguments.requeued && !arguments.detach && !context.json && setup.is_none())
        .then(|| ExitWatch::new(report.pid, process::pidfd_open(report.pid)?));
    if let Some(path) = std::env::var_os(RESTORED_VARIABLE).filter(|_| arguments.requeued) {
        fs::write(path, report.pid.to_ne_bytes())?;
    }
    if let Some(pidfd) = pidfd {
        return await_detached(&pidfd.context(TOO_LATE)?);
    }
    let Some(setup) = setup else {
        match context.json {
            true => output::print_json("restore", report)?,
            false => print(&mut io::stdout(), &report, verbose)?,
        }
        return Ok(ExitStatus::Success);
    };
    // The output is the job's now, so only what may change its result is said.
    let mut codes = vec![FILE_UNSAVED.code, FILE_APPENDED.code, FILE_KEPT.code];
    codes.extend((!arguments.requeued).then_some(FILE_REWOUND.code));
    report
        .obstacles
        .retain(|one| verbose || codes.contains(&one.code.as_str()));
    // The job runs whether or not this can be written.
    let _ = match verbose {
        true => print(&mut io::stderr(), &report, true),
        false => obstacles::write_obstacles(&mut io::stderr(), &report.obstacles, &[]),
    };
    let Err(error) = foreground::become_deputy(setup, client.deputy_files()?);
    Err(error).with_context(|| format!("the job runs as {}, but not in the foreground", report.pid))
}

/// Exits as a job does that cannot have a deputy.
fn await_detached(job: &ExitWatch) -> anyhow::Result<ExitStatus> {
    job.wait_until_reaped()?;
    let status = job.status()?.context(TOO_LATE)?;
    status
        .signal()
        .inspect(|signal| pmig_sys::job::suffer(*signal, false));
    std::process::exit(status.code().unwrap_or(1))
}

fn restore(
    context: &Context,
    arguments: &RestoreArgs,
    path: &Path,
    input: &Input,
    verbose: bool,
) -> Result<(Client, RestoreReport, Option<CallerSetup>), Failure> {
    let is_detached = arguments.detach || arguments.all || context.json;
    let request = RestoreRequest {
        has_directory: input.directory.is_some(),
        is_series: input.is_series,
        owner: input.owner,
        clones: arguments.clone,
        is_requeued: arguments.requeued,
        overwrites: arguments.overwrite,
        keeps_logs: arguments.keep_logs,
        accepted: arguments.risks.accept.clone(),
        caller: (!is_detached).then(foreground::own_files),
    };
    let files: Vec<_> = input
        .chain
        .iter()
        .chain(&input.directory)
        .map(AsFd::as_fd)
        .collect();
    let mut client = Client::connect(&context.socket)?;
    let progress = Progress::new(&path.display().to_string(), context.json);
    let result = client.restore(&request, &files, |event| progress.show(event));
    progress.finish();
    let (mut report, setup) = result?;
    report
        .obstacles
        .retain(|one| context.json || verbose || !obstacles::is_routine(one));
    Ok((client, report, setup))
}

fn run_all(
    context: &Context,
    arguments: &RestoreArgs,
    verbose: bool,
) -> anyhow::Result<ExitStatus> {
    let directory = &arguments.input.path;
    let entries =
        fs::read_dir(directory).with_context(|| format!("cannot list {}", directory.display()))?;
    let mut names = entries
        .map(|entry| entry.map(|own| own.file_name()))
        .collect::<io::Result<Vec<_>>>()?;
    names.retain(|name| {
        name.as_bytes().ends_with(series::SUFFIX.as_bytes()) && Member::named(name).is_none()
    });
    names.sort();
    let (mut restored, mut failed) = (Vec::new(), Vec::new());
    for path in names.iter().map(|name| directory.join(name)) {
        let named = |failure: Failure| Failure {
            message: format!("{}: {failure}", path.display()),
            ..failure
        };
        let input = Input::open(&path, &arguments.input.identities);
        match input
            .and_then(|input| restore(context, arguments, &path, &input, verbose).map_err(named))
        {
            Ok((_, report, _)) => {
                // If the file stays, so does its claim.
                let _ = fs::remove_file(&path)
                    .and_then(|()| fs::remove_file(directory.join(claim_file(report.checkpoint))));
                restored.push(report);
            }
            Err(failure) => failed.push(failure),
        }
    }
    if context.json {
        output::print_json("restore", json!({ "restored": restored, "failed": failed }))?;
    } else {
        restored
            .iter()
            .try_for_each(|report| print(&mut io::stdout(), report, verbose))?;
        failed
            .iter()
            .try_for_each(|failure| output::print_failure("restore", failure, false))?;
    }
    Ok(failed
        .first()
        .map_or(ExitStatus::Success, Failure::exit_status))
}

fn print(out: &mut dyn Write, report: &RestoreReport, verbose: bool) -> io::Result<()> {
    writeln!(
        out,
        "{} runs again, after {}",
        report.pid,
        milliseconds(report.start_us)
    )?;
    if verbose {
        write_phases(out, &report.phases)?;
    }
    obstacles::write_obstacles(out, &report.obstacles, &report.notes)
}
