// SPDX-License-Identifier: GPL-2.0
//! Settles which container a command means.

use nix::unistd::geteuid;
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
    let all = match targets::containers(name) {
        // The error comes again when the agent looks the name up, which it does only for root.
        Err(_) if geteuid().is_root() => Vec::new(),
        all => all?,
    };
    if all.is_empty() && !geteuid().is_root() {
        let text = format!("your podman runs no container {name}");
        return Err(Failure::new(FailureCode::NoSuchProcess, text).into());
    }
    if let [(engine, _)] = all[..]
        && engine.user().is_some()
        && geteuid().is_root()
        && !name.contains('/')
    {
        eprintln!(
            "pmigctl: root runs no container {name}, so this is container:{}/{name}",
            engine.label()
        );
    }
    if all.len() < 2 {
        return Ok(all
            .first()
            .map_or_else(|| target.clone(), |(_, pid)| Target::Process(*pid)));
    }
    let (question, mut answer) = (targets::ambiguity(name, &all), String::new());
    if io::stdin().is_terminal() && io::stderr().is_terminal() {
        let engines: Vec<_> = all.iter().map(|(engine, _)| engine.label()).collect();
        eprint!("{question} [{}] ", engines.join("/"));
        io::stdin().read_line(&mut answer)?;
    }
    let chosen = all
        .iter()
        .find(|(engine, _)| engine.label() == answer.trim());
    let (_, pid) = chosen.ok_or_else(|| Failure::new(FailureCode::AmbiguousName, question))?;
    Ok(Target::Process(*pid))
}
