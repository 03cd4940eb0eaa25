// SPDX-License-Identifier: GPL-2.0
//! Settles which container a command means.

use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::Target;
use pmig_runtime::targets;
use std::io;
use std::io::IsTerminal;

/// Like [`targets::try_settled`]. If several engines have the name, it asks on a terminal, and fails elsewhere.
pub(super) fn settle(target: &Target) -> anyhow::Result<Target> {
    let Target::Container(name) = target else {
        return Ok(targets::try_settled(target)?);
    };
    // An error comes again when the agent looks the name up.
    let all = targets::containers(name).unwrap_or_default();
    if all.len() < 2 {
        return Ok(all
            .first()
            .map_or_else(|| target.clone(), |(_, pid)| Target::Process(*pid)));
    }
    let (question, mut answer) = (targets::ambiguity(name, &all), String::new());
    if io::stdin().is_terminal() && io::stderr().is_terminal() {
        let engines: Vec<_> = all.iter().map(|(engine, _)| engine.name()).collect();
        eprint!("{question} [{}] ", engines.join("/"));
        io::stdin().read_line(&mut answer)?;
    }
    let chosen = all
        .iter()
        .find(|(engine, _)| engine.name() == answer.trim());
    let (_, pid) = chosen.ok_or_else(|| Failure::new(FailureCode::AmbiguousName, question))?;
    Ok(Target::Process(*pid))
}
