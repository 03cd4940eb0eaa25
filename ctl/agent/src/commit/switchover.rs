// SPDX-License-Identifier: GPL-2.0
//! Settles the data and fences of workloads that have no parked processes, as after a reboot.

use crate::agent::Agent;
use pmig_core::commit;
use pmig_core::commit::State;
use pmig_image::tree::Tree;
use pmig_proto::Failure;
use pmig_proto::MigrationId;
use pmig_proto::Role;
use pmig_switchover::DepartureGuard;
use pmig_switchover::Outcome;
use pmig_switchover::Workloads;
use std::collections::HashSet;
use std::io;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

const RETRY_INTERVAL: Duration = Duration::from_secs(2);

pub(super) fn workloads(agent: &Agent) -> Option<Workloads> {
    agent.machine.state_directory().map(Workloads::new)
}

fn report(agent: &Agent, migration: MigrationId, result: io::Result<()>) {
    if let (Err(error), Some(table)) = (result, agent.machine.ties()) {
        table.failures.report(
            migration,
            0,
            &format!("the switchover is not finished: {error}"),
        );
    }
}

/// Prepares the fence of the service that `tree` is, whose processes go to `place` without its data.
pub(crate) fn suspend(
    agent: &Agent,
    migration: MigrationId,
    tree: &Tree,
    place: &str,
) -> Result<Option<DepartureGuard>, Failure> {
    match (workloads(agent), tree.service(), &tree.container) {
        (Some(workloads), Some(service), None) => workloads
            .suspend(migration, &service.name, place)
            .map_err(pmig_proto::system_error("the fence")),
        _ => Ok(None),
    }
}

/// Settles the source's side. Fails if the outcome cannot be recorded, so that the journal keeps it.
pub(super) fn settle_source(
    agent: &Agent,
    migration: MigrationId,
    outcome: Outcome,
) -> Result<(), Failure> {
    if let Some(workloads) = workloads(agent) {
        workloads
            .decide(migration, Role::Source, outcome)
            .map_err(pmig_proto::system_error("the record of the switchover"))?;
        report(agent, migration, workloads.recover(migration, Role::Source));
    }
    Ok(())
}

/// Journals on the destination that the source has killed its copy. The journal may then forget the outcome, so the switchover must have it.
pub(crate) fn release(agent: &Agent, migration: MigrationId) -> Result<(), Failure> {
    let entry = agent.journal.entry(migration, Role::Destination);
    if let Some(workloads) =
        workloads(agent).filter(|_| entry.is_some_and(|entry| entry.state == State::Running))
    {
        let decided = workloads.decide(migration, Role::Destination, Outcome::Committed);
        decided.map_err(pmig_proto::system_error("the record of the switchover"))?;
    }
    Ok(agent.journal.write_released(migration)?)
}

/// See [`Workloads::end_arrival`].
pub(crate) fn end_arrival(agent: &Agent, migration: MigrationId) {
    if let Some(workloads) = workloads(agent) {
        report(agent, migration, workloads.end_arrival(migration));
    }
}

/// Settles what the previous agent has left, except for the migrations that are `parked`.
pub(super) fn recover(agent: &Agent, parked: &HashSet<(MigrationId, Role)>) -> io::Result<()> {
    let Some(workloads) = workloads(agent) else {
        return Ok(());
    };
    for (migration, role) in workloads.unsettled()? {
        let settle = || {
            let noted = match agent.journal.entry(migration, role) {
                None if role == Role::Source && agent.checkpoints.has_stopped(migration)? => {
                    Some(State::Done)
                }
                entry => entry.map(|entry| entry.state),
            };
            let outcome = match commit::owner(noted).map(Role::from) {
                None => return Ok(()),
                Some(Role::Destination) => Outcome::Committed,
                Some(Role::Source) => Outcome::Aborted,
            };
            workloads.decide(migration, role, outcome)?;
            workloads.recover(migration, role)
        };
        if !parked.contains(&(migration, role)) {
            report(agent, migration, settle());
        }
    }
    for (migration, entry) in agent.journal.entries() {
        if entry.state == State::Running {
            end_arrival(agent, migration);
        }
    }
    Ok(())
}

/// Starts a thread that calls `work` at once, and then at each `interval`. A failure that lasts is logged once.
pub(super) fn repeat(
    agent: &Arc<Agent>,
    (name, interval): (&'static str, Duration),
    mut work: impl FnMut(&Agent, &Workloads) -> io::Result<()> + Send + 'static,
) -> io::Result<()> {
    let Some(workloads) = workloads(agent) else {
        return Ok(());
    };
    let (agent, mut logged) = (Arc::downgrade(agent), None);
    let run = move || {
        while let Some(agent) = agent.upgrade().filter(|agent| !agent.is_ended()) {
            let failure = work(&agent, &workloads)
                .err()
                .map(|error| error.to_string());
            if let Some(error) = failure.as_ref().filter(|_| failure != logged) {
                tracing::error!(
                    error,
                    task = name,
                    "a periodic task has failed, and is retried"
                );
            }
            logged = failure;
            drop(agent);
            thread::sleep(interval);
        }
    };
    thread::Builder::new()
        .name(name.into())
        .spawn(run)
        .map(drop)
}

/// Starts the thread that finishes the switchovers which have failed, as on a full disk.
pub(crate) fn retry(agent: &Arc<Agent>) -> io::Result<()> {
    let mut earlier = Vec::new();
    repeat(
        agent,
        ("switchovers", RETRY_INTERVAL),
        move |agent, workloads| {
            let mut unfinished = workloads.unfinished()?;
            unfinished.retain(|(migration, role)| !agent.registry.is_active(*migration, *role));
            // Whoever has just decided one is about to finish it.
            let mut due = std::mem::replace(&mut earlier, unfinished);
            due.retain(|key| earlier.contains(key));
            let recover = |(migration, role)| workloads.recover(migration, role);
            Vec::from_iter(due.into_iter().map(recover))
                .into_iter()
                .collect()
        },
    )
}
