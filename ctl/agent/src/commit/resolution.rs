// SPDX-License-Identifier: GPL-2.0
//! Resolves in-doubt migrations: queries the peer, answers its queries, and applies an administrator's decision.

use crate::agent::Agent;
use crate::commit::recovery;
use crate::journal::Entry;
use crate::peer;
use crate::peer::ANSWER_LIMIT;
use crate::peer::CONNECT_LIMIT;
use crate::shared::doubt::Asked;
use crate::shared::doubt::Doubt;
use crate::shared::doubt::Outcome;
use crate::shared::doubt::SharedDoubt;
use crate::siblings;
use pmig_core::commit;
use pmig_core::commit::Answer;
use pmig_core::commit::Deed;
use pmig_core::commit::State;
use pmig_core::commit::Vessel;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::Connection;
use pmig_proto::read_body;
use pmig_proto::write_body;
use pmig_proto::Asker;
use pmig_proto::Decision;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::FrameError;
use pmig_proto::JournalId;
use pmig_proto::MigrationId;
use pmig_proto::Owner;
use pmig_proto::Purpose;
use pmig_proto::Query;
use pmig_proto::Released;
use pmig_proto::Role;
use pmig_sys::kernel::SessionInfo;
use pmig_sys::sync::lock;
use pmig_wire::netlink::SessionState;
use std::sync::Mutex;
use std::time::Duration;
use std::time::Instant;

/// How often a running agent looks for frozen processes without an owner.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Queries the peers of all in-doubt migrations repeatedly, until the agent stops.
pub(crate) fn settle_all(agent: &Agent) {
    let mut swept = Instant::now();
    while !agent.is_ended() {
        if swept.elapsed() >= SWEEP_INTERVAL {
            swept = Instant::now();
            if let Err(failure) = recovery::adopt_orphans(agent) {
                tracing::debug!(%failure, "cannot list the module's sessions");
            }
        }
        for doubt in agent.doubts.due() {
            if !agent.is_ended() {
                attempt(agent, &doubt, |migration, entry| {
                    ask(agent, migration, entry)
                });
            }
        }
        agent.doubts.sleep(|has_doubts| match has_doubts {
            _ if agent.is_ended() => Duration::ZERO,
            true => agent
                .options
                .doubt_first_delay
                .min(Duration::from_millis(200)),
            false => SWEEP_INTERVAL.saturating_sub(swept.elapsed()),
        });
    }
}

/// Queries all in-doubt migrations from the agent with `journal`, on the connection that it opened for that.
pub(crate) fn ask_caller(agent: &Agent, journal: JournalId, connection: &mut dyn Connection) {
    let all: Vec<_> = lock(&agent.doubts.list).values().cloned().collect();
    let is_its = |doubt: &&SharedDoubt| {
        let entry = &lock(doubt).entry;
        (entry.role, entry.peer_journal) == (Role::Destination, journal)
    };
    for doubt in all.iter().filter(is_its) {
        attempt(agent, doubt, |migration, _| {
            write_body(
                connection,
                &Query {
                    migration,
                    asker: Asker::Destination,
                    journal,
                },
            )?;
            Ok((read_body(connection)?, None))
        });
    }
}

fn attempt(
    agent: &Agent,
    shared: &Mutex<Doubt>,
    ask: impl FnOnce(MigrationId, &Entry) -> Result<Asked, Failure>,
) {
    let (migration, entry) = {
        let doubt = lock(shared);
        (doubt.migration, doubt.entry.clone())
    };
    let is_running_sibling = |(id, state): &(MigrationId, State)| {
        *id != migration && matches!(state, State::Running | State::Released)
    };
    let asked = match agent
        .journal
        .group(migration, &entry)
        .iter()
        .any(is_running_sibling)
    {
        // The source has committed all of them at once.
        true if entry.role == Role::Destination => Ok((Answer::Committed, None)),
        // Unlocked: the peer may be querying this host about the same migration.
        _ => ask(migration, &entry),
    };
    let mut doubt = lock(shared);
    if doubt.outcome.is_some() || agent.is_ended() {
        return;
    }
    doubt.attempts = doubt.attempts.saturating_add(1);
    let result = asked.and_then(|(answer, connection)| {
        let outcome = apply(agent, &mut doubt, answer)?;
        if (outcome, doubt.entry.role) == (Outcome::OnDestination, Role::Source) {
            // If this is lost, the peer only keeps its journal entry for longer than necessary.
            drop(connection.map(|mut connection| write_body(connection.as_mut(), &Released)));
        }
        Ok(outcome)
    });
    match result {
        Ok(outcome) => agent.doubts.settled(&mut doubt, outcome),
        Err(failure) => {
            tracing::debug!(migration = %doubt.migration, %failure, "still in doubt");
            doubt.last_error = failure.message;
            doubt.next_attempt = Instant::now() + doubt.delay;
            doubt.delay = (doubt.delay * 2).min(agent.options.doubt_last_delay);
        }
    }
}

fn ask(agent: &Agent, migration: MigrationId, entry: &Entry) -> Result<Asked, Failure> {
    if entry.peer.port == 0 {
        return Err(in_doubt(
            "the source cannot be reached from here: it answers when it next connects over ssh",
        ));
    }
    let asker = match entry.role {
        Role::Source => Asker::Source,
        Role::Destination => Asker::Destination,
    };
    let query = Query {
        migration,
        asker,
        journal: entry.peer_journal,
    };
    let (answer, connection) = peer::query(agent, &entry.peer, &query)?;
    Ok((answer, Some(connection)))
}

/// Acts on the peer's answer.
fn apply(agent: &Agent, doubt: &mut Doubt, answer: Answer) -> Result<Outcome, Failure> {
    match commit::hears(doubt.entry.role.into(), answer) {
        Deed::LetGo => doubt.is_running_there(agent),
        Deed::TakeBack => doubt.never_ran_there(agent),
        Deed::Run => doubt.run_here(agent),
        Deed::GiveUp => doubt.give_up_here(agent),
        Deed::Supply => {
            doubt.serve(agent)?;
            Err(in_doubt("the process runs on the destination, and post-copy still needs memory from here"))
        }
        Deed::Ask => Err(in_doubt(match answer {
            Answer::Undecided => "the other host does not know the outcome yet either",
            Answer::Unknown => "the other host has lost its journal: decide with `pmigctl resolve`, after making sure what runs there",
            _ => "the other host's answer is invalid",
        })),
    }
}

fn in_doubt(message: &str) -> Failure {
    Failure::new(FailureCode::InDoubt, message).owned_by(Owner::Unknown)
}

/// Answers a peer's query about a migration.
pub(crate) fn answer(agent: &Agent, query: &Query) -> Result<Answer, Failure> {
    if query.journal != agent.journal.id() {
        return Ok(Answer::Unknown);
    }
    let noted = |role| {
        let entry = agent.journal.entry(query.migration, role);
        entry.map(|entry| entry.state)
    };
    match query.asker {
        Asker::Destination => {
            // The order matters: a migration that ends between the two reads has already journaled its decision.
            let is_active = agent.registry.is_active(query.migration, Role::Source);
            Ok(commit::source_answers(noted(Role::Source), is_active))
        }
        Asker::Source => {
            let is_active = agent.registry.is_active(query.migration, Role::Destination);
            if let Some(doubt) = agent.doubts.get(query.migration, Role::Destination) {
                let mut doubt = lock(&doubt);
                if doubt.outcome.is_none() {
                    match doubt.run_here(agent) {
                        // `resolve` takes a peer that fails to answer for unreachable.
                        Err(failure) if failure.code == FailureCode::InDoubt => {
                            doubt.last_error = failure.message;
                            return Ok(Answer::Undecided);
                        }
                        outcome => agent.doubts.settled(&mut doubt, outcome?),
                    }
                }
            }
            // The order matters: a copy that is no longer parked was journaled as running or aborted before.
            let is_parked = is_parked_here(agent, query.migration)?;
            let noted = noted(Role::Destination);
            let vessel = match agent.postcopy_table.has(query.migration) {
                true => Vessel::Supplied,
                false if is_active || is_parked => Vessel::Waits,
                false => Vessel::Settled,
            };
            Ok(commit::destination_answers(noted, vessel))
        }
    }
}

/// Returns whether the destination's copy is still parked or in post-copy, possibly waiting for an agent to adopt it.
fn is_parked_here(agent: &Agent, migration: MigrationId) -> Result<bool, Failure> {
    let is_it = |one: &SessionInfo| {
        (one.migration, Role::from(one.role)) == (migration, Role::Destination)
            && matches!(one.state, SessionState::Committed | SessionState::Supplied)
    };
    Ok(agent.machine.sessions()?.iter().any(is_it))
}

/// Fails if the peer's `answer` contradicts the administrator's `decision`.
fn contradict(role: Role, decision: Decision, answer: &Answer) -> Result<(), Failure> {
    let (message, owner) = match (role, decision, answer) {
        (Role::Source, Decision::KillHere, Answer::Supplied) => (
            "the process runs on the destination, and still needs memory from here",
            Owner::DestinationRunning,
        ),
        (Role::Source, Decision::RunHere, Answer::Running | Answer::Supplied) => (
            "the process runs on the destination",
            Owner::DestinationRunning,
        ),
        (Role::Source, Decision::KillHere, Answer::NeverRan) => (
            "the process never ran on the destination: this is the only copy",
            Owner::Unknown,
        ),
        (Role::Destination, Decision::RunHere, Answer::Aborted) => {
            ("the source has kept the process", Owner::SourceRunning)
        }
        (Role::Destination, Decision::KillHere, Answer::Committed) => (
            "the source has committed the migration: this is the only copy",
            Owner::Unknown,
        ),
        (_, _, Answer::Undecided) => (
            "the other host is still determining the outcome: see `pmigctl status`",
            Owner::Unknown,
        ),
        _ => return Ok(()),
    };
    Err(Failure::new(FailureCode::NotResolvable, message).owned_by(owner))
}

/// Applies an administrator's decision to the copy on this host, and to the other containers of its pod.
pub(crate) fn resolve(
    agent: &Agent,
    name: &str,
    decision: Decision,
) -> Result<MigrationId, Failure> {
    let found: Vec<_> = lock(&agent.doubts.list)
        .iter()
        .filter(|((migration, _), _)| !name.is_empty() && migration.to_string().starts_with(name))
        .map(|(_, doubt)| doubt.clone())
        .collect();
    let [shared] = found.as_slice() else {
        let message = match found.len() {
            0 => format!("no migration `{name}` is in doubt on this host"),
            many => format!("`{name}` matches {many} migrations in doubt"),
        };
        return Err(Failure::new(FailureCode::NoSuchMigration, message));
    };
    let (migration, entry) = {
        let doubt = lock(shared);
        (doubt.migration, doubt.entry.clone())
    };
    let group: Vec<_> = lock(&agent.doubts.list)
        .iter()
        .filter(|((id, role), _)| *role == entry.role && siblings::are_together(*id, migration))
        .map(|((id, _), doubt)| (*id, doubt.clone()))
        .collect();
    // A peer chooses its IDs, and must not have its processes decided with another's.
    let group: Vec<_> = group
        .into_iter()
        .filter(|(_, doubt)| lock(doubt).entry.peer == entry.peer)
        .collect();
    // Exactly one copy must run, so check with the peer. An unreachable peer is ignored: that is what `resolve` is for.
    for (id, doubt) in &group {
        // Only this splits a group: the source resumes its copy of a member that cannot be thawed.
        if decision == Decision::KillHere && lock(doubt).is_stuck {
            continue;
        }
        if let Ok((answer, _)) = ask(agent, *id, &entry) {
            contradict(entry.role, decision, &answer)?;
        }
    }
    let mut results: Vec<_> = group
        .iter()
        .map(|(_, doubt)| decide(agent, doubt, decision))
        .collect();
    // No member runs before the last is prepared.
    for ((_, doubt), result) in group.iter().zip(&mut results) {
        if matches!(result, Err(failure) if failure.code == FailureCode::InDoubt) {
            *result = decide(agent, doubt, decision);
        }
    }
    results.into_iter().collect::<Result<(), _>>()?;
    Ok(migration)
}

fn decide(agent: &Agent, shared: &Mutex<Doubt>, decision: Decision) -> Result<(), Failure> {
    let mut doubt = lock(shared);
    if doubt.outcome.is_some() {
        return Ok(());
    }
    let (migration, entry) = (doubt.migration, doubt.entry.clone());
    tracing::warn!(%migration, role = %entry.role, ?decision, "an administrator decides");
    let outcome = match (entry.role, decision) {
        (Role::Source, Decision::RunHere) => doubt.never_ran_there(agent)?,
        (Role::Destination, Decision::RunHere) => doubt.run_here(agent)?,
        (Role::Destination, Decision::KillHere) => doubt.give_up_here(agent)?,
        (Role::Source, Decision::KillHere) => {
            // The journal stays at `committed`: a destination that waits for the decision must still get it.
            doubt.kill(agent)?;
            doubt.parked = None;
            return Ok(());
        }
    };
    agent.doubts.settled(&mut doubt, outcome);
    if (entry.role, decision, outcome) == (Role::Destination, Decision::RunHere, Outcome::OnSource)
    {
        let message =
            "the copy here could not be thawed and was killed: the one on the source may run";
        return Err(Failure::new(FailureCode::RestoreFailed, message).owned_by(Owner::Unknown));
    }
    Ok(())
}

/// Lets the agent at `address`, which cannot connect to this one, query its in-doubt migrations.
pub(crate) fn answer_queries(agent: &Agent, address: &PeerAddress) -> Result<(), Failure> {
    let mut connection = agent.transport.connect(address, CONNECT_LIMIT)?;
    peer::greet(
        connection.as_mut(),
        &peer::hello(agent, Purpose::Doubts),
        ANSWER_LIMIT,
    )?;
    loop {
        match read_body(connection.as_mut()) {
            Err(FrameError::Closed) => return Ok(()),
            query => write_body(connection.as_mut(), &answer(agent, &query?)?)?,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolve_is_refused_on_the_source_during_postcopy() {
        for decision in [Decision::RunHere, Decision::KillHere] {
            let refused = contradict(Role::Source, decision, &Answer::Supplied);
            let owner = refused.expect_err("two copies, or none").owner;
            assert_eq!(owner, Owner::DestinationRunning);
        }
        assert!(contradict(Role::Source, Decision::KillHere, &Answer::Running).is_ok());
    }
}
