// SPDX-License-Identifier: GPL-2.0
//! Resolves the target of a command to the PIDs at the roots of its process trees.

use crate::container::image::EngineKind;
use crate::podman::unit;
use crate::systemd::service;
use pmig_host::process;
use pmig_proto::Target;
use std::io;

/// Resolves the name of a container, or of the service that it is, to the PID of its init process, so that its engine need not be queried again. Other targets
/// are unchanged.
pub fn try_settled(target: &Target) -> io::Result<Target> {
    let found = match target {
        // An error comes again when the roots are looked up.
        Target::Container(name) => find_init(name).ok().flatten(),
        Target::Unit(name) if name.ends_with(".service") && service::is_managed() => {
            unit::init_of(name)?
        }
        _ => None,
    };
    Ok(found.map_or_else(|| target.clone(), Target::Process))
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
    match &containers(name)?[..] {
        [] => Ok(None),
        [(_, pid)] => Ok(Some(*pid)),
        several => Err(io::Error::other(ambiguity(name, several))),
    }
}

/// Returns each engine that runs a container `name`, with the PID of its init. `ENGINE/NAME` asks only that engine.
pub fn containers(name: &str) -> io::Result<Vec<(EngineKind, u32)>> {
    let qualified = name
        .split_once('/')
        .and_then(|(engine, name)| Some((EngineKind::named(engine)?, name)));
    let (kinds, name) = qualified.map_or((EngineKind::ALL.to_vec(), name), |(kind, name)| {
        (vec![kind], name)
    });
    let find = |kind: EngineKind| Ok(kind.engine().init_of(name)?.map(|pid| (kind, pid)));
    kinds
        .into_iter()
        .map(find)
        .filter_map(Result::transpose)
        .collect()
}

/// Asks which of `several` [`containers`] is meant.
pub fn ambiguity(name: &str, several: &[(EngineKind, u32)]) -> String {
    let all: Vec<_> = several
        .iter()
        .map(|(kind, _)| format!("container:{}/{name}", kind.name()))
        .collect();
    format!(
        "several engines run a container {name}: do you mean {}?",
        all.join(" or ")
    )
}
