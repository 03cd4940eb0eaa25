// SPDX-License-Identifier: GPL-2.0
//! Crash recovery: reconciles the module's sessions with the journal when an agent starts.
//!
//! | session in the module | journal | action |
//! |---|---|---|
//! | source, committed | committed | queries the destination |
//! | source, committed | nothing | thaws: the previous agent died before it decided |
//! | source, committed | a checkpoint with `--stop` is published | kills. Waits if that cannot be told |
//! | none | source committed | queries the destination, so that it learns the decision |
//! | destination, committed | ready | queries the source |
//! | destination, committed | running | thaws, or else kills and journals that: the previous agent died between the journal write and the thaw |
//! | destination, committed | running, as one of a group | thaws, and retries that: the others may run |
//! | destination, committed | aborted, or nothing | kills: the source has kept its copy |
//! | destination, supplied | running | resumes post-copy |
//! | none | destination ready | journals that the process never ran here |
//! | none, after a reboot | a workload is ready, and another of its group running | journals that it runs here too, and starts it |

use std::collections::HashSet;
use std::path::Path;

use pmig_core::commit;
use pmig_core::commit::Deed;
use pmig_core::commit::State;
use pmig_proto::Failure;
use pmig_proto::MigrationId;
use pmig_proto::Role;
use pmig_switchover::Workloads;
use pmig_sys::kernel::SessionInfo;
use pmig_wire::netlink::SessionState;

use crate::agent::Agent;
use crate::commit::switchover;
use crate::journal::Entry;
use crate::journal::Journal;
use crate::loading;
use crate::machine::Parked;
use crate::shared::doubt::Doubt;

/// Keeps a group of workloads on one host if this one has crashed between the thaws of its members. It precedes the replay of the
/// undo logs.
pub fn complete_groups(journal: &Journal, state_directory: &Path) -> Result<(), Failure> {
    let workloads = Workloads::new(state_directory);
    let has_run =
        |(_, state): &(MigrationId, State)| matches!(state, State::Running | State::Released);
    for (migration, entry) in journal.entries() {
        if entry.state == State::Ready
            && journal.group(migration, &entry).iter().any(has_run)
            && workloads
                .has_rebooted(migration, entry.role)
                .map_err(pmig_proto::system_error("the record of the switchover"))?
        {
            journal.write(
                migration,
                Entry {
                    state: State::Running,
                    ..entry
                },
            )?;
        }
    }
    Ok(())
}

/// Recovers the migrations that the previous agent left unfinished.
pub(crate) fn recover(agent: &Agent) -> Result<(), Failure> {
    for (migration, remains) in agent.machine.take_remains() {
        agent.remember_remains(migration, &remains);
    }
    let mut seen = adopt_orphans(agent)?;
    for (migration, entry) in agent.journal.entries() {
        if !seen.contains(&(migration, entry.role)) {
            recover_entry(agent, migration, entry)?;
        }
    }
    // A process in post-copy has been thawed.
    seen.retain(|(migration, _)| !agent.postcopy_table.has(*migration));
    if let Err(error) = switchover::recover(agent, &seen) {
        tracing::error!(%error, "cannot read the records of switchovers; their services stay fenced");
    }
    Ok(())
}

/// Adopts every committed session that has no owner. Returns all committed sessions. A running agent also calls this
/// periodically, because a step that fails after the commit point may orphan one.
pub(crate) fn adopt_orphans(agent: &Agent) -> Result<HashSet<(MigrationId, Role)>, Failure> {
    let mut seen = HashSet::new();
    for session in agent.machine.sessions()? {
        if session.state == SessionState::Supplied {
            seen.insert((session.migration, session.role.into()));
            if !session.owned {
                match agent.machine.resume(&session) {
                    Ok(supply) => {
                        agent.postcopy_table.add(session.migration, supply);
                        loading::resume(agent, session.migration, session.pid);
                    }
                    Err(failure) => {
                        tracing::error!(pid = session.pid, %failure, "cannot resume post-copy; a process waits for its missing pages");
                    }
                }
            }
            continue;
        }
        if session.state != SessionState::Committed {
            continue;
        }
        seen.insert((session.migration, session.role.into()));
        if session.owned {
            // Its owner decides. It still counts as seen, or its journal entry would appear to have no process.
            continue;
        }
        let adopted = agent.machine.adopt(&session);
        if let Err(failure) = adopted.and_then(|parked| recover_session(agent, &session, parked)) {
            tracing::warn!(session = session.session, %failure, "cannot recover a frozen process; will retry");
        }
    }
    Ok(seen)
}

fn recover_session(
    agent: &Agent,
    session: &SessionInfo,
    mut parked: Box<dyn Parked>,
) -> Result<(), Failure> {
    let role = Role::from(session.role);
    let migration = session.migration;
    let mut entry = agent.journal.entry(migration, role);
    // `ready` is journaled before the processes have their PIDs, and another member may have made that `running`.
    if let Some(entry) = entry.as_mut().filter(|_| role == Role::Destination) {
        entry.pid = parked.pid();
    }
    tracing::warn!(%migration, %role, pid = session.pid, state = ?entry.as_ref().map(|entry| entry.state),
        "the previous agent left a frozen process behind");
    let noted = match (role, &entry) {
        (Role::Source, None) => {
            let has_stopped = agent.checkpoints.has_stopped(migration);
            has_stopped
                .map_err(pmig_proto::system_error("its checkpoint"))?
                .then_some(State::Done)
        }
        _ => entry.as_ref().map(|entry| entry.state),
    };
    let deed = commit::recovers(session.role, noted);
    match (deed, entry) {
        (Deed::Ask, Some(entry)) => add(agent, migration, entry, Some(parked)),
        (Deed::Run, Some(entry)) => {
            let first = agent.options.doubt_first_delay;
            let mut doubt = Doubt::new(migration, entry, Some(parked), first);
            if let Err(failure) = doubt.run_here(agent) {
                // The source must not be told that it runs.
                doubt.last_error = failure.message;
                agent.doubts.add(doubt);
            }
        }
        (Deed::LetGo, _) => {
            if let Some(remains) = parked.kill()? {
                agent.remember_remains(migration, &remains);
            }
            agent.checkpoints.end_stop(migration);
        }
        (Deed::TakeBack, _) => parked
            .thaw(&|_| {})
            .map(|_| agent.checkpoints.end_stop(migration))?,
        _ => {
            parked.kill()?;
            agent.checkpoints.make_void(migration);
        }
    }
    Ok(())
}

fn recover_entry(agent: &Agent, migration: MigrationId, entry: Entry) -> Result<(), Failure> {
    match commit::recovers_note(entry.state) {
        Some(Deed::GiveUp) => {
            tracing::warn!(%migration, "a process that was arriving is gone, and never ran here");
            agent.journal.write(
                migration,
                Entry {
                    state: State::Aborted,
                    ..entry
                },
            )?;
        }
        Some(_) => add(agent, migration, entry, None),
        None => {}
    }
    Ok(())
}

fn add(agent: &Agent, migration: MigrationId, entry: Entry, parked: Option<Box<dyn Parked>>) {
    agent.doubts.add(Doubt::new(
        migration,
        entry,
        parked,
        agent.options.doubt_first_delay,
    ));
}
