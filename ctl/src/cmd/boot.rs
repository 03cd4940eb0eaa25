// SPDX-License-Identifier: GPL-2.0

//! `pmigctl boot`, which the units of the boot after `pmigctl reboot` run.

use crate::cli::reboot::BootStep;
use crate::cmd::context::Context;
use pmig_agent::client::Client;
use pmig_agent::reboot::boot;
use pmig_proto::ExitStatus;
use pmig_proto::Failure;
use pmig_runtime::systemd::boot::await_start;
use pmig_runtime::systemd::scope::AGENT_UNIT;

fn resume(context: &Context) -> anyhow::Result<()> {
    await_start(AGENT_UNIT)?;
    let resumed: Result<(), Failure> = Client::connect(&context.socket)?.resume();
    // If it has died, the next one thaws or kills what is frozen. Only then is it known which services run.
    await_start(AGENT_UNIT)?;
    Ok(resumed?)
}

/// Takes one step. The last one fails unless all the work runs on.
pub(super) fn run(context: &Context, step: BootStep) -> anyhow::Result<ExitStatus> {
    match step {
        BootStep::Begin => boot::begin()?,
        BootStep::Resume if boot::is_resumable()? => resume(context)?,
        BootStep::Resume => {}
        BootStep::Finish => {
            let outcome = boot::finish(
                "the restore has failed: see `journalctl -b -u pmig-guard -u pmig-resume`",
            )?;
            let outcome = outcome.unwrap_or_default();
            print!("{outcome}");
            if !outcome.is_whole() {
                return Ok(ExitStatus::Failure);
            }
        }
    }
    Ok(ExitStatus::Success)
}
