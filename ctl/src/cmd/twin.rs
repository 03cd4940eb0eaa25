// SPDX-License-Identifier: GPL-2.0

//! `pmigctl reboot --recall`, and `pmigctl twin`, which the units of a twin run.

use crate::cli::output;
use crate::cli::progress::Progress;
use crate::cli::reboot::Prefer;
use crate::cli::reboot::RebootArgs;
use crate::cli::reboot::TwinStep;
use crate::cmd::context::Context;
use crate::cmd::interrupt;
use anyhow::Context as _;
use humantime::format_duration;
use pmig_agent::api::reboot::ReturnRequest;
use pmig_agent::client::Client;
use pmig_agent::reboot::away;
use pmig_agent::reboot::away::Away;
use pmig_agent::reboot::boot;
use pmig_agent::reboot::outcome::Outcome;
use pmig_proto::ExitStatus;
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

/// Takes one step.
pub(super) fn step(step: TwinStep) -> anyhow::Result<ExitStatus> {
    // systemd ends a unit that never gets ready.
    let ready = || drop(sd_notify::notify(&[NotifyState::Ready]));
    match step {
        TwinStep::Switch { name } => switch::run(&Twin::of(&name)?, ready)?,
        TwinStep::Disconnect { name } => segment::disconnect(&Twin::of(&name)?)?,
        TwinStep::Boot { name } => Twin::of(&name)?.boot()?,
        TwinStep::Enter => boot::enter_twin()?,
        TwinStep::Bounce => away::pass_packets_on(ready)?,
    }
    Ok(ExitStatus::Success)
}
