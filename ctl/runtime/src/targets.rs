// SPDX-License-Identifier: GPL-2.0
//! Resolves the target of a command to the PIDs at the roots of its process trees.

use crate::runtime::RUNTIMES;
use pmig_host::process;
use pmig_proto::Target;
use std::io;

/// Resolves a container name to the PID of its init process, so that its engine need not be queried again. Other targets
/// are unchanged.
pub fn settled(target: &Target) -> Target {
    let found = match target {
        // An error comes again when the roots are looked up.
        Target::Container(name) => find_init(name).ok().flatten(),
        _ => None,
    };
    found.map_or_else(|| target.clone(), Target::Process)
}

/// Returns the PIDs that `target` selects. A single PID is returned even if it does not exist.
pub fn roots(target: &Target) -> io::Result<Vec<u32>> {
    match target {
        Target::Process(pid) => Ok(vec![*pid]),
        Target::Container(name) => Ok(find_init(name)?.into_iter().collect()),
        _ => process::selected(target),
    }
}

fn find_init(name: &str) -> io::Result<Option<u32>> {
    let mut found = RUNTIMES
        .iter()
        .filter_map(|runtime| runtime.find_init(name).transpose());
    found.next().transpose()
}
