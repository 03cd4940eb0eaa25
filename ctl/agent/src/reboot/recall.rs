// SPDX-License-Identifier: GPL-2.0

//! The server's side of the way back: settles who has the work, merges the twin's changes, and restores it.

use crate::agent::Agent;
use crate::api::reboot::ReturnRequest;
use crate::cordon::Maintenance;
use crate::migrate::phases::Observer;
use crate::reboot::away::Away;
use crate::reboot::away::Stage;
use crate::reboot::away::BOUNCE_UNIT;
use crate::reboot::boot;
use crate::reboot::calls;
use crate::reboot::calls::failed;
use crate::reboot::calls::Call;
use crate::reboot::calls::Fate;
use crate::reboot::fetch;
use crate::reboot::local_clients;
use crate::reboot::outcome::Outcome;
use crate::reboot::record::DIRECTORY;
use crate::reboot::save;
use crate::reboot::trial;
use pmig_host::addresses::interface_index;
use pmig_net::cancel::Cancel;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::Progress;
use pmig_runtime::systemd::fence;
use pmig_runtime::systemd::fence::Fence;
use pmig_runtime::systemd::fence::FENCES;
use pmig_runtime::systemd::manager::properties;
use pmig_runtime::systemd::manager::word;
use pmig_runtime::systemd::manager::Manager;
use pmig_sys::kernel::netlink::Netlink;
use pmig_sys::kernel::Device;
use pmig_twin::file_systems::STATE;
use pmig_twin::merge::Merge;
use pmig_twin::segment;
use std::io;
use std::path::Path;
use std::sync::Mutex;
use std::sync::MutexGuard;
use std::sync::TryLockError;
use std::thread;
use std::time::Duration;

/// Restores the saved work, and starts what it cannot restore even if the agent dies.
const RESUME_UNIT: &str = "pmig-resume.service";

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

/// Lets this host's programs reach the work, if that is away.
pub(crate) fn serve_local_clients(agent: &Agent) {
    let serve = || {
        let away = Away::read().map_err(failed)?;
        if let Some(away) = away.filter(|away| away.stage == Stage::Away) {
            for fault in local_clients::open(agent, away.peer()?, away.trip, &away.listeners) {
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

/// How a recall has ended that has fetched the work.
pub(super) enum Return {
    /// The trip is over.
    Done,
    /// The work is saved on this host, which cannot restore all of it, as the outcome says.
    Declined(Box<Away>, Outcome),
}

/// Brings the work home. After a failure, it goes on in the twin.
pub(super) fn run(
    agent: &Agent,
    request: &ReturnRequest,
    cancel: &Cancel,
    observer: Observer<'_>,
) -> Result<Return, Failure> {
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
    let (address, settle) = (away.peer()?, Call::Settle(away.trip));
    let mut is_lost = false;
    if matches!(away.stage, Stage::Away | Stage::Staged(_)) {
        let next = match (calls::ask(agent, &address, &settle), away.stage.clone()) {
            (Ok(Fate::Declined(_)), _) => Stage::Home,
            (Ok(Fate::Returned), Stage::Staged(steps)) => Stage::Back(steps),
            (Ok(Fate::InTwin(_)), _) if !request.takes_back => {
                match fetch::run(agent, &mut away, request, (cancel, observer)) {
                    Ok(steps) => Stage::Back(steps),
                    Err(failure) => {
                        match (calls::ask(agent, &address, &settle), away.stage.clone()) {
                            (Ok(Fate::Returned), Stage::Staged(steps)) => Stage::Back(steps),
                            (Ok(Fate::InTwin(cause)), _) => {
                                away.advance(Stage::Away).map_err(failed)?;
                                away.merges()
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
    let mut set_aside = Vec::new();
    if let Stage::Back(steps) = &away.stage {
        tracing::info!("the spare has given the work up");
        observer(Progress::Phase("merging the files".into()));
        let mut merge = || {
            away.server
                .plumbing
                .iter()
                .try_for_each(|logger| Manager::System.stop(logger))?;
            for (tree, steps) in away.merges()?.iter().zip(steps) {
                set_aside.extend(tree.apply(steps)?);
            }
            Ok(())
        };
        merge().map_err(failed)?;
        if is_lost {
            boot::give_up_saved_work().map_err(failed)?;
        }
        away.has_returned = true;
        away.advance(Stage::Home).map_err(failed)?;
    }
    tracing::info!("the files are merged");
    observer(Progress::Phase("restoring the work".into()));
    // An earlier agent may have begun it.
    await_resume().map_err(failed)?;
    let has_returned = away.has_returned;
    let is_on_trial = has_returned && !request.forces && save::is_committed().map_err(failed)?;
    trial::set(is_on_trial).map_err(failed)?;
    let is_saved = restore(&away, has_returned).map_err(failed)?;
    if trial::is_on().map_err(failed)? {
        trial::set(false).map_err(failed)?;
        let outcome = Outcome::read().map_err(failed)?.unwrap_or_default();
        return Ok(Return::Declined(
            Box::new(away),
            Outcome {
                set_aside,
                ..outcome
            },
        ));
    }
    let mut outcome = Outcome {
        set_aside,
        ..end_trip(agent, &away, is_saved).map_err(failed)?
    };
    // After a failure, the next attempt reuses the files.
    if has_returned {
        discard_twin(agent, &away, &mut outcome);
    }
    outcome.publish().map(|()| Return::Done).map_err(failed)
}

/// Has the spare delete the twin of a trip that is over, unless that is to be kept.
pub(super) fn discard_twin(agent: &Agent, away: &Away, outcome: &mut Outcome) {
    let discard = || calls::ask::<()>(agent, &away.peer()?, &Call::Discard(away.trip));
    if !away.keeps_twin
        && let Err(failure) = discard()
    {
        outcome.add_fault(away.leftover(failure));
    }
}

/// Lets the work run here that the twin has not taken, and ends the trip.
pub(super) fn resume(agent: &Agent, away: &Away) -> Result<Outcome, Failure> {
    let resumed = restore(away, false).and_then(|is_saved| end_trip(agent, away, is_saved));
    resumed.map_err(failed)
}

/// Restores the saved work, and returns whether there was any. `has_returned` says that it was saved in the twin.
fn restore(away: &Away, has_returned: bool) -> io::Result<bool> {
    if let Err(error) = local_clients::close() {
        tracing::error!(%error, "a port of the work may stay in use");
    }
    Manager::System.stop(BOUNCE_UNIT)?;
    for unit in &away.paused {
        let fence = Fence::new(FENCES.as_ref(), unit)?;
        match Manager::of(unit) {
            Manager::System => fence.remove()?,
            // The restore may start that manager, and with it the timer.
            Manager::User(_) => fence.reserve()?,
        }
    }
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
        await_resume()?;
    }
    Ok(is_saved)
}

fn await_resume() -> io::Result<()> {
    while !matches!(
        word(
            &properties(Some(RESUME_UNIT), "ActiveState")?,
            "ActiveState"
        ),
        "inactive" | "failed"
    ) {
        thread::sleep(Duration::from_millis(200));
    }
    Ok(())
}

/// Gives this host its ports back, and starts the units that were not saved.
fn end_trip(agent: &Agent, away: &Away, is_saved: bool) -> io::Result<Outcome> {
    let lifted = Netlink.open().and_then(|mut kernel| kernel.lift_guard());
    lifted.map_err(io::Error::other)?;
    Away::reclaim_ports()?;
    away.with_fences(Fence::remove)?;
    let mut outcome = Outcome::read()?.filter(|_| is_saved).unwrap_or_default();
    if is_saved && outcome.kept.is_empty() && outcome.lost.is_empty() {
        outcome.add_fault(format!(
            "The restore has left no result: see `journalctl -u {RESUME_UNIT}`."
        ));
    }
    // A twin that was down has saved nothing.
    let units = if is_saved {
        &away.paused
    } else {
        &away.server.work
    };
    boot::start_paused(units.iter().map(String::as_str), &mut outcome);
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
}
