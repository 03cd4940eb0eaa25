// SPDX-License-Identifier: GPL-2.0

//! The server's side of the way back: fetches what the twin has changed, merges it, and restores the work.

use crate::agent::Agent;
use crate::api::reboot::ReturnRequest;
use crate::cordon::Maintenance;
use crate::migrate::data::replication_failure;
use crate::migrate::phases::Observer;
use crate::reboot::away::Away;
use crate::reboot::away::Stage;
use crate::reboot::away::BOUNCE_UNIT;
use crate::reboot::boot;
use crate::reboot::calls;
use crate::reboot::calls::failed;
use crate::reboot::calls::Call;
use crate::reboot::calls::Fate;
use crate::reboot::local_clients;
use crate::reboot::outcome::Outcome;
use crate::reboot::record::DIRECTORY;
use pmig_core::obstacle::surroundings::TWIN_CONFLICT;
use pmig_host::addresses::interface_index;
use pmig_host::found::Found;
use pmig_net::cancel::Cancel;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::address::DEFAULT_PORT;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::Progress;
use pmig_replica::Receiver;
use pmig_runtime::systemd::fence;
use pmig_runtime::systemd::fence::Fence;
use pmig_runtime::systemd::manager::properties;
use pmig_runtime::systemd::manager::word;
use pmig_runtime::systemd::manager::Manager;
use pmig_sys::kernel::netlink::Netlink;
use pmig_sys::kernel::Device;
use pmig_twin::file_systems::STATE;
use pmig_twin::merge::Merge;
use pmig_twin::merge::Side;
use pmig_twin::merge::Step;
use pmig_twin::segment;
use pmig_twin::snapshot::Change;
use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Mutex;
use std::sync::MutexGuard;
use std::sync::TryLockError;
use std::thread;
use std::time::Duration;

/// Restores the saved work, and starts what it cannot restore even if the agent dies.
const RESUME_UNIT: &str = "pmig-resume.service";
/// So many conflicts are named.
const MAX_CONFLICTS: usize = 20;

/// Lets one request at a time move the work.
pub(super) fn turn() -> Result<MutexGuard<'static, ()>, Failure> {
    static TURN: Mutex<()> = Mutex::new(());
    match TURN.try_lock() {
        Ok(turn) => Ok(turn),
        Err(TryLockError::Poisoned(poisoned)) => Ok(poisoned.into_inner()),
        Err(TryLockError::WouldBlock) => Err(Failure::new(
            FailureCode::Busy,
            "the work is on its way to or from a twin: see `journalctl -u pmig-return -u pmig-agent`",
        )),
    }
}

pub(super) fn address_of(away: &Away) -> Result<PeerAddress, Failure> {
    PeerAddress::parse(&away.address, DEFAULT_PORT).map_err(|error| failed(io::Error::other(error)))
}

/// Opens the trees that the twin can have written.
fn merges(away: &Away) -> io::Result<Vec<Merge>> {
    let trees = away.server.file_systems.writable();
    trees
        .map(|tree| Ok(Merge::of_marked(tree, away.trip)?.within(&away.server.file_systems)))
        .collect()
}

/// Lets this host's programs reach the work, if that is away.
pub(crate) fn serve_local_clients(agent: &Agent) {
    let serve = || {
        let away = Away::read().map_err(failed)?;
        if let Some(away) = away.filter(|away| away.stage == Stage::Away) {
            for fault in local_clients::open(agent, address_of(&away)?, away.trip, &away.listeners)
            {
                let mut outcome = Outcome::read().map_err(failed)?.unwrap_or_default();
                outcome.add_fault(fault);
                outcome.write().map_err(failed)?;
            }
        }
        Ok::<(), Failure>(())
    };
    if let Err(failure) = serve() {
        tracing::error!(%failure, "local clients do not reach the twin");
    }
}

/// Fails if the twin answers on the network, although the spare's agent does not.
fn require_silence(away: &Away) -> Result<(), Failure> {
    for link in &away.server.links {
        if let Some(index) = interface_index(link.name.as_bytes()).map_err(failed)?
            && segment::has_twin(link, index).map_err(failed)?
        {
            let text = format!(
                "{} is not lost, since the twin answers on {}: start pmig-agent there, and run `pmigctl reboot --recall`",
                away.spare, link.name
            );
            return Err(Failure::new(FailureCode::Busy, text));
        }
    }
    Ok(())
}

/// Brings the work home. After a failure, it goes on in the twin.
pub(super) fn run(
    agent: &Agent,
    request: &ReturnRequest,
    cancel: &Cancel,
    observer: Observer<'_>,
) -> Result<(), Failure> {
    let _turn = turn()?;
    bring_back(agent, request, cancel, observer).inspect_err(|_| serve_local_clients(agent))
}

fn bring_back(
    agent: &Agent,
    request: &ReturnRequest,
    cancel: &Cancel,
    observer: Observer<'_>,
) -> Result<(), Failure> {
    let Some(mut away) = Away::read().map_err(failed)? else {
        return Err(Failure::new(
            FailureCode::NoSuchProcess,
            "this host's work is not in a twin",
        ));
    };
    away.accepted.extend_from_slice(&request.accepted);
    // Its run at the boot has left the saved work alone.
    if away.stage != Stage::Home {
        Manager::System.stop(RESUME_UNIT).map_err(failed)?;
        // The boot has lacked the module.
        if !Away::has_guard().map_err(failed)? {
            away.yield_ports().map_err(failed)?;
        }
    }
    let (address, settle) = (address_of(&away)?, Call::Settle(away.trip));
    let mut is_lost = false;
    if matches!(away.stage, Stage::Away | Stage::Staged(_)) {
        let next = match (calls::ask(agent, &address, &settle), away.stage.clone()) {
            (Ok(Fate::Declined(_)), _) => Stage::Home,
            (Ok(Fate::Returned), Stage::Staged(steps)) => Stage::Back(steps),
            (Ok(Fate::InTwin(_)), _) if !request.takes_back => {
                match fetch(agent, &mut away, request.winner, (cancel, observer)) {
                    Ok(steps) => Stage::Back(steps),
                    Err(failure) => {
                        match (calls::ask(agent, &address, &settle), away.stage.clone()) {
                            (Ok(Fate::Returned), Stage::Staged(steps)) => Stage::Back(steps),
                            (Ok(Fate::InTwin(cause)), _) => {
                                away.advance(Stage::Away).map_err(failed)?;
                                merges(&away)
                                    .and_then(|all| all.iter().try_for_each(Merge::discard))
                                    .map_err(failed)?;
                                let is_vague = [FailureCode::LinkLost, FailureCode::Cancelled]
                                    .contains(&failure.code);
                                return Err(cause
                                    .err()
                                    .filter(|_| is_vague && cancel.check().is_ok())
                                    .unwrap_or(failure));
                            }
                            _ => return Err(failure),
                        }
                    }
                }
            }
            (Ok(_), _) => {
                let text = format!(
                    "{} is not lost, and has the work: run `pmigctl reboot --recall`",
                    away.spare
                );
                return Err(Failure::new(FailureCode::Busy, text));
            }
            (Err(failure), _) if !request.takes_back || failure.code == FailureCode::Busy => {
                return Err(failure)
            }
            (Err(_), stage) => {
                require_silence(&away)?;
                is_lost = true;
                away.keeps_twin = true;
                match stage {
                    Stage::Staged(steps) => Stage::Back(steps),
                    _ => Stage::Home,
                }
            }
        };
        // The peers have seen what the saved work has not, so no boot may restore it.
        if is_lost {
            boot::give_up_saved_work().map_err(failed)?;
        }
        away.advance(next).map_err(failed)?;
    }
    let (mut set_aside, has_returned) = (Vec::new(), matches!(away.stage, Stage::Back(_)));
    if let Stage::Back(steps) = &away.stage {
        observer(Progress::Phase("merging the files".into()));
        let mut merge = || {
            away.server
                .plumbing
                .iter()
                .try_for_each(|logger| Manager::System.stop(logger))?;
            for (tree, steps) in merges(&away)?.iter().zip(steps) {
                set_aside.extend(tree.apply(steps)?);
            }
            Ok(())
        };
        merge().map_err(failed)?;
        if is_lost {
            boot::give_up_saved_work().map_err(failed)?;
        }
        away.advance(Stage::Home).map_err(failed)?;
    }
    observer(Progress::Phase("restoring the work".into()));
    let mut outcome = resume(agent, &away, has_returned)?;
    outcome.set_aside = set_aside;
    outcome.publish().map_err(failed)
}

/// Returns the steps for each tree, or refuses the conflicts.
fn plan(
    away: &Away,
    trees: &[Merge],
    changes: &[Vec<Change>],
    (winner, units): (Option<Side>, &[BTreeSet<Vec<u8>>]),
) -> Result<Vec<Vec<Step>>, Failure> {
    let (mut steps, mut conflicts) = (Vec::new(), Vec::new());
    for ((tree, changes), units) in trees.iter().zip(changes).zip(units) {
        let plan = tree
            .plan(changes, away.departed_ns, (winner, units))
            .map_err(failed)?;
        steps.push(plan.steps);
        conflicts.extend(plan.conflicts);
    }
    let named = conflicts
        .iter()
        .take(MAX_CONFLICTS)
        .map(|path| Found::at(&TWIN_CONFLICT, path, "").report());
    match conflicts.len() {
        0 => Ok(steps),
        count => Err(Failure {
            message: format!(
                "the work stays on {}, since both hosts have changed {count} of the files",
                away.spare
            ),
            ..Failure::not_movable(named.collect())
        }),
    }
}

/// Has the twin's checkpoints contain the files in use that this host has replaced.
fn detach_upgraded(agent: &Agent, away: &Away, trees: &[Merge]) -> Result<(), Failure> {
    let mut connection = calls::open(agent, &address_of(away)?, &Call::Detach(away.trip))?;
    let mut upgraded = vec![Vec::new(); trees.len()];
    for (index, files) in calls::receive_changes(connection.as_mut(), trees.len())?
        .into_iter()
        .enumerate()
    {
        for file in files {
            if trees[index]
                .has_changed(&file, away.departed_ns)
                .map_err(failed)?
            {
                upgraded[index].push(file);
            }
        }
    }
    calls::send_changes(connection.as_mut(), &upgraded)?;
    calls::receive(connection.as_mut())
}

/// Has the twin save the work, and stages all its changes. Once this succeeds, the spare has given the work up.
fn fetch(
    agent: &Agent,
    away: &mut Away,
    winner: Option<Side>,
    (cancel, observer): (&Cancel, Observer<'_>),
) -> Result<Vec<Vec<Step>>, Failure> {
    away.advance(Stage::Away).map_err(failed)?;
    let (address, trees) = (address_of(away)?, merges(away).map_err(failed)?);
    observer(Progress::Phase("fetching the changes".into()));
    let so_far = calls::receive_changes(
        calls::open(agent, &address, &Call::Changes(away.trip))?.as_mut(),
        trees.len(),
    )?;
    let mut units = vec![BTreeSet::new(); trees.len()];
    if winner.is_some() {
        for ((tree, changes), units) in trees.iter().zip(&so_far).zip(&mut units) {
            let undecided = tree.plan(changes, away.departed_ns, (None, units));
            *units = undecided.map_err(failed)?.units;
        }
        Merge::join_units(&trees, &mut units).map_err(failed)?;
    }
    plan(away, &trees, &so_far, (winner, &units))?;
    detach_upgraded(agent, away, &trees)?;
    let stage = |(tree, changes): (&Merge, &Vec<Change>)| {
        tree.seed(changes).and_then(|()| tree.open_staged())
    };
    let staged = trees
        .iter()
        .zip(&so_far)
        .map(stage)
        .collect::<io::Result<_>>()
        .map_err(failed)?;
    // Their connections cannot be kept.
    local_clients::close().map_err(failed)?;
    let wanted = units.iter().filter(|_| winner == Some(Side::Twin)).cloned();
    let call = Call::Fetch(
        away.trip,
        agent.machine.facts()?,
        away.accepted.clone(),
        wanted.collect(),
    );
    let mut connection = calls::open(agent, &address, &call)?;
    let _guard = cancel.guard(connection.as_ref()).map_err(failed)?;
    away.has_restarted |= calls::receive::<bool>(connection.as_mut())?;
    let receiver =
        Receiver::run_private(connection.as_mut(), staged, None).map_err(replication_failure)?;
    receiver.sync().map_err(replication_failure)?;
    let changes = calls::receive_changes(connection.as_mut(), trees.len())?;
    trees
        .iter()
        .zip(&changes)
        .try_for_each(|(tree, changes)| tree.verify(changes))
        .map_err(failed)?;
    let steps = plan(away, &trees, &changes, (winner, &units))?;
    away.advance(Stage::Staged(steps.clone())).map_err(failed)?;
    calls::send(connection.as_mut(), ())?;
    calls::receive::<()>(connection.as_mut()).map(|()| steps)
}

/// Lets the work run here, and ends the trip. `has_returned` says that it was saved in the twin.
pub(super) fn resume(agent: &Agent, away: &Away, has_returned: bool) -> Result<Outcome, Failure> {
    let restore = || {
        if let Err(error) = local_clients::close() {
            tracing::error!(%error, "a port of the work may stay in use");
        }
        Manager::System.stop(BOUNCE_UNIT)?;
        away.with_fences(Fence::remove)?;
        let is_saved = Path::new(DIRECTORY).try_exists()?;
        if is_saved {
            boot::begin_while_running(has_returned)?;
        }
        let mut kernel = Netlink.open().map_err(io::Error::other)?;
        for link in &away.server.links {
            let index = interface_index(link.name.as_bytes())?;
            index
                .map_or(Ok(()), |index| kernel.announce(index))
                .map_err(io::Error::other)?;
        }
        away.server
            .plumbing
            .iter()
            .try_for_each(|logger| fence::queue_start(logger))?;
        if is_saved {
            Manager::System.start(RESUME_UNIT)?;
            while !matches!(
                word(
                    &properties(Some(RESUME_UNIT), "ActiveState")?,
                    "ActiveState"
                ),
                "inactive" | "failed"
            ) {
                thread::sleep(Duration::from_millis(200));
            }
        }
        kernel.lift_guard().map_err(io::Error::other)?;
        Away::reclaim_ports()?;
        let mut outcome = Outcome::read()?.filter(|_| is_saved).unwrap_or_default();
        if is_saved && outcome.kept.is_empty() && outcome.lost.is_empty() {
            outcome.add_fault(format!(
                "The restore has left no result: see `journalctl -u {RESUME_UNIT}`."
            ));
        }
        // A twin that was down has saved nothing.
        for unit in if is_saved {
            &away.paused
        } else {
            &away.server.work
        } {
            if let Err(error) = fence::refresh(unit).and_then(|()| fence::queue_start(unit)) {
                outcome.add_fault(format!("{unit} has not started: {error}"));
            }
        }
        if away.has_restarted {
            outcome.add_fault(format!(
                "The twin on {} has gone down meanwhile. Its jobs have ended, and only the system's services have started again.",
                away.spare
            ));
        }
        if away.is_drain {
            Maintenance::of(STATE.as_ref()).end()?;
        }
        away.forget()?;
        agent.options.cordon.lift()?;
        Ok(outcome)
    };
    let mut outcome = restore().map_err(failed)?;
    // After a failure, the next attempt reuses the files.
    if has_returned
        && !away.keeps_twin
        && let Err(failure) = calls::ask::<()>(agent, &address_of(away)?, &Call::Discard(away.trip))
    {
        outcome.add_fault(format!(
            "{} still has the twin's files in /var/lib/pmig/twins: {failure}",
            away.spare
        ));
    }
    Ok(outcome)
}
