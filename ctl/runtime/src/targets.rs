// SPDX-License-Identifier: GPL-2.0
//! Resolves the target of a command to the PIDs at the roots of its process trees.

use crate::bwrap;
use crate::container::account::Account;
use crate::container::image::EngineKind;
use crate::engines::Dispatch;
use crate::podman::cli::Podman;
use crate::podman::rootless;
use crate::podman::unit;
use crate::systemd::manager::is_shutting_down;
use crate::systemd::manager::Manager;
use crate::systemd::service;
use nix::unistd::geteuid;
use pmig_core::obstacle::unit::NO_SUCH_UNIT;
use pmig_host::found::Found;
use pmig_host::process;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::Target;
use pmig_sys::command;
use std::io;

/// Resolves the name of a container, or of the service that it is, or the monitor of a sandbox, to the PID of its init process, so that its engine need not be queried again. Other targets
/// are unchanged.
pub fn try_settled(target: &Target) -> io::Result<Target> {
    let found = match target {
        // An error comes again when the roots are looked up.
        Target::Container(name) => find_init(name).ok().flatten(),
        // Only root can ask the managers, and only root moves a service that is a container.
        Target::Unit(name)
            if name.ends_with(".service")
                && geteuid().is_root()
                && service::is_managed()
                && Manager::of(name).is_running() =>
        {
            unit::init_of(name)?
        }
        Target::Process(pid) => bwrap::engine::init_below(*pid)?,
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

/// Returns the [`roots`] of a target of `--except`. A misspelt unit is an error, unless a shutdown cannot wait for its correction.
pub fn excepted(target: &Target) -> Result<Vec<u32>, Failure> {
    let failed = pmig_proto::system_error("--except");
    let pids = roots(target).map_err(&failed)?;
    match pids.is_empty().then(|| no_processes(target)) {
        Some(failure)
            if !failure.obstacles.is_empty() && !is_shutting_down().map_err(&failed)? =>
        {
            Err(failure)
        }
        _ => Ok(pids),
    }
}

/// Returns the failure for a `target` that selects no process.
pub fn no_processes(target: &Target) -> Failure {
    let failure = |text| Failure::new(FailureCode::NoSuchProcess, text);
    let state = match target {
        // Unlike the manager's private socket, it serves every user.
        Target::Unit(name) if service::is_managed() && Manager::of(name) == Manager::System => {
            command::run(&[
                "systemctl",
                "show",
                "--value",
                "--property=LoadState",
                "--",
                name,
            ])
            .map(|state| (name, state))
        }
        Target::Process(pid) => return failure(format!("there is no process {pid}")),
        _ => return failure(format!("{target} has no processes")),
    };
    match state {
        Ok((name, state)) if state.trim() == "not-found" => {
            let obstacle = Found::new(&NO_SUCH_UNIT, name).report();
            Failure {
                obstacles: vec![obstacle.clone()],
                ..failure(obstacle.message)
            }
        }
        Ok(_) => failure(format!("{target} has no processes")),
        Err(error) => failure(format!("{target} has no processes ({error})")),
    }
}

fn find_init(name: &str) -> io::Result<Option<u32>> {
    match &containers(name)?[..] {
        [] => Ok(None),
        [(_, pid)] => Ok(Some(*pid)),
        several => Err(io::Error::other(ambiguity(name, several))),
    }
}

/// Returns each engine that runs a container `name`, with the PID of its init. `ENGINE/NAME` asks only that engine. Root's engines
/// come before those of the users, even with a stopped container, and a user has only his own.
pub fn containers(name: &str) -> io::Result<Vec<(EngineKind, u32)>> {
    let find = |kinds: &mut dyn Iterator<Item = EngineKind>, name: &str| -> io::Result<Vec<_>> {
        let each = kinds.map(|kind| Ok(kind.engine().init_of(name)?.map(|pid| (kind, pid))));
        each.filter_map(Result::transpose).collect()
    };
    if let Some((engine, name)) = name.split_once('/')
        && let Some(kind) = engine_named(engine)?
    {
        return find(&mut [kind].into_iter(), name);
    }
    if !geteuid().is_root() {
        return find(
            &mut [EngineKind::Rootless(geteuid().as_raw())].into_iter(),
            name,
        );
    }
    let of_root = find(&mut EngineKind::ALL.into_iter(), name)?;
    if !of_root.is_empty() {
        return Ok(of_root);
    }
    let of_users = find(
        &mut rootless::users()?.into_iter().map(EngineKind::Rootless),
        name,
    )?;
    if let Some((kind, _)) = of_users.first() {
        for engine in EngineKind::ALL
            .iter()
            .filter_map(|kind| kind.engine().foreground())
        {
            if engine.exists(name)? {
                return Err(io::Error::other(format!(
                    "root's container {name} does not run; that of a user is container:{}/{name}",
                    kind.label()
                )));
            }
        }
    }
    Ok(of_users)
}

/// Like [`EngineKind::named`], and also takes `podman@NAME`. A user's `podman` is his own.
fn engine_named(label: &str) -> io::Result<Option<EngineKind>> {
    let caller = geteuid().as_raw();
    let uid = match label.strip_prefix("podman@") {
        Some(user) => Account::of(user)?.uid,
        None if label == EngineKind::Podman.name() => caller,
        None => return Ok(EngineKind::named(label)),
    };
    match caller == 0 || caller == uid {
        true => Ok(Some(Podman::of(uid).engine_kind())),
        false => Err(io::Error::other("that is the podman of another user")),
    }
}

/// Asks which of `several` [`containers`] is meant.
pub fn ambiguity(name: &str, several: &[(EngineKind, u32)]) -> String {
    let all: Vec<_> = several
        .iter()
        .map(|(kind, _)| format!("container:{}/{name}", kind.label()))
        .collect();
    format!(
        "several engines run a container {name}: do you mean {}?",
        all.join(" or ")
    )
}
