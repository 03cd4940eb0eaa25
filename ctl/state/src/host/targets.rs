// SPDX-License-Identifier: GPL-2.0
//! Resolves the target of a command to the PIDs at the roots of its process trees.

use crate::host::process::ProcessFacts;
use crate::host::process_tree::is_below;
use crate::runtime::podman::container;
use pmig_proto::Target;
use std::io;

/// Resolves a container name to the PID of its init process, so that podman need not be queried again. Other targets
/// are unchanged.
pub fn settled(target: &Target) -> Target {
    let found = match target {
        // An error comes again when the roots are looked up.
        Target::Container(name) => container::find_init(name).ok().flatten(),
        _ => None,
    };
    found.map_or_else(|| target.clone(), Target::Process)
}

/// Returns the PIDs that `target` selects. A single PID is returned even if it does not exist.
pub fn roots(target: &Target) -> io::Result<Vec<u32>> {
    let fits = |facts: &ProcessFacts| match target {
        Target::Process(pid) => facts.pid == *pid,
        Target::Session(session) => facts.session == *session,
        Target::Cgroup(path) => is_below(&facts.cgroup, path),
        Target::Unit(name) => facts.cgroup.split('/').any(|part| part == name),
        Target::Container(_) => false,
    };
    match target {
        Target::Process(pid) => return Ok(vec![*pid]),
        Target::Container(name) => return Ok(container::find_init(name)?.into_iter().collect()),
        _ => {}
    }
    let all = ProcessFacts::all()?;
    Ok(all
        .iter()
        .filter(|facts| fits(facts) && !facts.is_keeper())
        .map(|facts| facts.pid)
        .collect())
}
