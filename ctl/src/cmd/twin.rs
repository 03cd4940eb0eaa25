// SPDX-License-Identifier: GPL-2.0

//! The commands that move the work to a twin and back besides `pmigctl reboot --via`, and `pmigctl twin`, which the units of a twin run.

use crate::cli::output;
use crate::cli::progress::Progress;
use crate::cli::reboot::Prefer;
use crate::cli::reboot::RebootArgs;
use crate::cli::reboot::TwinArgs;
use crate::cli::reboot::TwinStep;
use crate::cli::DrainArgs;
use crate::cmd::context::Context;
use crate::cmd::interrupt;
use crate::cmd::reboot;
use anyhow::Context as _;
use humantime::format_duration;
use pmig_agent::api::reboot::ReturnRequest;
use pmig_agent::client::Client;
use pmig_agent::reboot::away;
use pmig_agent::reboot::away::Away;
use pmig_agent::reboot::boot;
use pmig_agent::reboot::outcome::Outcome;
use pmig_net::transport::address::DEFAULT_PORT;
use pmig_proto::ExitStatus;
use pmig_runtime::systemd::manager;
use pmig_twin::merge::Side;
use pmig_twin::segment;
use pmig_twin::store::Twin;
use pmig_twin::switch;
use sd_notify::NotifyState;

/// Has the agent bring the work back.
pub(super) fn ask(context: &Context, request: ReturnRequest) -> anyhow::Result<Outcome> {
    let agent = Client::connect(&context.socket)?;
    interrupt::catch()?;
    let (_guard, progress) = (
        interrupt::guard(&agent)?,
        Progress::new("returning", context.json),
    );
    let returned = agent.bring_back(request, |event| progress.show(event));
    progress.finish();
    returned?;
    Outcome::read()?.context("the agent has left no result")
}

/// Brings the work back. It fails unless all of it runs on, or `--take-back` has started it.
pub(super) fn bring_back(context: &Context, arguments: &RebootArgs) -> anyhow::Result<ExitStatus> {
    let request = ReturnRequest {
        winner: arguments.twin.prefer.map(|prefer| match prefer {
            Prefer::Home => Side::Home,
            Prefer::Twin => Side::Twin,
        }),
        takes_back: arguments.twin.take_back,
        forces: arguments.twin.force,
        accepted: arguments.risks.accept.clone(),
    };
    // It reports a missing agent or missing privileges.
    Client::connect(&context.socket)?.status()?;
    let (away, outcome) = (Away::current()?, ask(context, request)?);
    match away {
        _ if context.json => output::print_json("reboot", &outcome)?,
        Some(away) if arguments.twin.take_back => {
            let (age, spare) = (format_duration(away.age()), &away.spare);
            println!(
                "The data is {age} old, and lacks what the work has written on {spare} since."
            );
            print!("{outcome}");
        }
        _ => print!("The work is back.\n{outcome}"),
    }
    let runs = outcome.lost.iter().all(|lost| lost.not_started.is_none());
    Ok(
        match outcome.is_whole() || arguments.twin.take_back && runs {
            true => ExitStatus::Success,
            false => ExitStatus::Failure,
        },
    )
}

/// Carries out `drain --temporary --system`.
pub(super) fn drain(
    context: &Context,
    drain: &DrainArgs,
    verbose: bool,
) -> anyhow::Result<ExitStatus> {
    let unfit = [
        ("--where", !drain.among.labels.is_empty()),
        ("--except-user", !drain.except_user.is_empty()),
        ("--copy-files", drain.copy_files.is_some()),
        ("--deadline", drain.deadline.is_some()),
        ("--timeout", drain.timeout.is_some()),
        ("--bandwidth", drain.rate.bandwidth.is_some()),
    ];
    if let Some((flag, _)) = unfit.iter().find(|(_, is_given)| *is_given) {
        anyhow::bail!("{flag} does not apply to a twin: leave it out, or add --no-twin");
    }
    let spare = match &context.nodes(&drain.to, drain.to_port)?[..] {
        [spare] if spare.port == DEFAULT_PORT && !spare.is_by_ssh() => spare.host.clone(),
        [spare] => spare.to_string(),
        _ => anyhow::bail!("a twin runs on one spare: name that with --to, or add --no-twin"),
    };
    let arguments = RebootArgs {
        dry_run: drain.dry_run,
        except: drain.except.clone(),
        kexec: false,
        kernel: None,
        twin: TwinArgs {
            via: Some(spare),
            leave_dir: drain.leave_dir.clone(),
            keep_twin: drain.keep_twin,
            no_reboot: true,
            is_drain: !drain.until_boot,
            ..TwinArgs::default()
        },
        at_shutdown: manager::is_shutting_down()?,
        drained: None,
        risks: drain.risks.clone(),
    };
    reboot::run(context, &arguments, verbose).map(|status| match status {
        ExitStatus::NotMovable => ExitStatus::Stayed,
        status => status,
    })
}

/// Takes one step.
pub(super) fn step(step: TwinStep) -> anyhow::Result<ExitStatus> {
    // systemd ends a unit that never gets ready.
    let ready = || drop(sd_notify::notify(&[NotifyState::Ready]));
    match step {
        TwinStep::Switch { name } => switch::run(&Twin::of(&name)?, ready)?,
        TwinStep::Disconnect { name } => segment::disconnect(&Twin::of(&name)?)?,
        TwinStep::Boot { name } => Twin::of(&name)?.boot()?,
        TwinStep::Enter => boot::enter_twin()?,
        TwinStep::IsDue if Away::is_due()? => {}
        TwinStep::IsDue => return Ok(ExitStatus::Failure),
        TwinStep::Bounce => away::pass_packets_on(ready)?,
    }
    Ok(ExitStatus::Success)
}
