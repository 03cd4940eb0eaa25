// SPDX-License-Identifier: GPL-2.0
//! `pmigctl undrain`

use crate::cli::obstacles;
use crate::cli::output;
use crate::cmd::context::Context;
use anyhow::Context as _;
use pmig_agent::api::Recalled;
use pmig_agent::client::Client;
use pmig_agent::drain::cordon::Cordon;
use pmig_proto::ExitStatus;
use serde_json::json;
use std::io;
use std::io::Write;

/// Lets this host accept migrations again, and perhaps `recalls` its jobs.
pub(super) fn run(context: &Context, recalls: bool) -> anyhow::Result<ExitStatus> {
    let lifted = Cordon::of(&context.socket).lift();
    let was_drained = lifted.context("cannot undrain this host")?;
    let recall = || Client::connect(&context.socket)?.recall();
    let recalled = recalls.then(recall).transpose()?.unwrap_or_default();
    if context.json {
        let row = |one: &Recalled| {
            let (home_pid, failure) = (one.result.as_ref().ok(), one.result.as_ref().err());
            json!({ "pid": one.pid, "host": one.host, "home_pid": home_pid, "failure": failure })
        };
        let mut result = json!({ "was_drained": was_drained });
        if recalls {
            result["recalled"] = recalled.iter().map(row).collect();
        }
        output::print_json("undrain", result)?;
    } else {
        print(was_drained, &recalled)?;
    }
    Ok(match recalled.iter().all(|one| one.result.is_ok()) {
        true => ExitStatus::Success,
        false => ExitStatus::Stayed,
    })
}

fn print(was_drained: bool, recalled: &[Recalled]) -> io::Result<()> {
    let mut out = io::stdout().lock();
    match was_drained {
        true => writeln!(out, "this host accepts migrations again")?,
        false => writeln!(out, "this host was not drained")?,
    }
    for Recalled { pid, host, result } in recalled {
        match result {
            Ok(now) => writeln!(out, "{pid} is back from {host}, as {now}")?,
            Err(failure) => {
                writeln!(
                    out,
                    "{pid} stays on {host}: {} [{}]",
                    output::headline(failure),
                    failure.code
                )?;
                for refusal in obstacles::refusals(&failure.obstacles) {
                    refusal.write(&mut out)?;
                }
            }
        }
    }
    Ok(())
}
