// SPDX-License-Identifier: GPL-2.0
//! Migrations that succeed or fail together: those of a pod, or of workloads that belong together. Any other is a group of one.
//!
//! Each is an ordinary migration on its own thread, and the destination knows the others only as [`siblings`]. They keep in step
//! by [`Group::agree`], and the source records all their decisions with one atomic write of its journal.

use crate::api::migrate::Migrated;
use crate::journal::Entry;
use crate::journal::Journal;
use crate::siblings;
use pmig_net::cancel::Cancel;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_proto::Owner;
use pmig_sys::sync::lock;
use std::panic;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::Condvar;
use std::sync::Mutex;
use std::sync::MutexGuard;
use std::sync::PoisonError;
use std::thread;
use std::time::Duration;

/// How often a member that waits looks whether it has been cancelled.
const TICK: Duration = Duration::from_millis(50);

/// A decision that could not be recorded.
#[derive(Clone)]
pub(crate) struct Unrecorded {
    pub(crate) failure: Failure,
    /// Whether the record may exist all the same.
    pub(crate) may_exist: bool,
}

#[derive(Default)]
struct State {
    /// The ID of the member that has joined first.
    first: Option<MigrationId>,
    /// The answers to the present question.
    votes: Vec<bool>,
    /// The outcome of each earlier one. The first is whether all are admitted.
    outcomes: Vec<bool>,
    /// The index of the member that has failed first.
    failure: Option<usize>,
    /// How many members the destination has created.
    prepared: usize,
    /// The records of the frozen members.
    captures: Vec<Arc<[u8]>>,
    decisions: Vec<(MigrationId, Entry)>,
    /// How many members wait for the record.
    decided: usize,
    recorded: Option<Result<(), Unrecorded>>,
    /// How many restored members run.
    thawed: usize,
}

/// The migrations of one attempt.
pub(crate) struct Group {
    tokens: Vec<Cancel>,
    state: Mutex<State>,
    changed: Condvar,
    surveying: Mutex<()>,
}

impl Group {
    /// Creates a group with a member for each of `tokens`.
    pub(crate) fn new(tokens: Vec<Cancel>) -> Self {
        Self {
            tokens,
            state: Mutex::default(),
            changed: Condvar::new(),
            surveying: Mutex::default(),
        }
    }

    /// Runs `migrate` for each of `tokens` at once, with its index. Returns their reports, or what has stopped them.
    pub(super) fn run(
        tokens: Vec<Cancel>,
        migrate: impl Fn(&Self, usize, &Cancel) -> Result<Migrated, Failure> + Sync,
    ) -> Result<Vec<Migrated>, Failure> {
        let group = Self::new(tokens);
        if let [token] = group.tokens.as_slice() {
            return Ok(vec![migrate(&group, 0, token)?]);
        }
        let results = group.each(|index, token| migrate(&group, index, token));
        let failed = group.first_failure();
        let Some(mut first) = failed.and_then(|index| results[index].clone().err()) else {
            return results.into_iter().collect();
        };
        // One may still be in doubt.
        let moved: Vec<String> = results
            .iter()
            .flatten()
            .map(|migrated| &migrated.report)
            .filter(|one| !one.dry_run)
            .map(|one| format!("{} as {}", one.pid, one.destination_pid))
            .collect();
        if !moved.is_empty() {
            first.message = format!(
                "{}; other members of the group run on the destination: process {}",
                first.message,
                moved.join(", ")
            );
            first.owner = Owner::Unknown;
        }
        let refusals = results
            .into_iter()
            .filter_map(Result::err)
            .flat_map(|failure| failure.obstacles);
        for one in refusals.filter(|one| one.refuses()) {
            if !first.obstacles.contains(&one) {
                first.obstacles.push(one);
            }
        }
        Err(first)
    }

    /// Runs `work` for all members at once, with the index and the token of each. Returns their results in order.
    pub(crate) fn each<T: Send>(
        &self,
        work: impl Fn(usize, &Cancel) -> Result<T, Failure> + Sync,
    ) -> Vec<Result<T, Failure>> {
        let panicked = |_| Failure::new(FailureCode::SystemError, "a thread has panicked");
        let member = |index, token| {
            let result = panic::catch_unwind(AssertUnwindSafe(|| work(index, token)));
            result
                .map_err(panicked)
                .and_then(|result| result)
                .inspect_err(|_| self.fail(index))
        };
        thread::scope(|scope| {
            let start = |(index, token)| {
                let started =
                    thread::Builder::new().spawn_scoped(scope, move || member(index, token));
                started
                    .map_err(pmig_proto::system_error("a thread"))
                    .inspect_err(|_| self.fail(index))
            };
            let threads: Vec<_> = self.tokens.iter().enumerate().map(start).collect();
            threads
                .into_iter()
                .map(|one| one?.join().map_err(panicked)?)
                .collect()
        })
    }

    /// Returns the index of the member that has failed first. The failures of the others may follow from that.
    pub(crate) fn first_failure(&self) -> Option<usize> {
        lock(&self.state).failure
    }

    /// Returns a random ID for a member.
    pub(crate) fn new_id(&self) -> Result<MigrationId, Failure> {
        let id = MigrationId::random().map_err(|error| {
            Failure::new(
                FailureCode::SystemError,
                format!("getrandom failed: {error}"),
            )
        })?;
        Ok(siblings::join(
            id,
            *lock(&self.state).first.get_or_insert(id),
        ))
    }

    /// Returns the number of its members.
    pub(super) fn size(&self) -> usize {
        self.tokens.len()
    }

    /// Runs one survey at a time. Each new thread looks like a fork to the others, which would freeze their processes to be sure.
    pub(crate) fn survey<T>(&self, survey: impl FnOnce() -> T) -> T {
        let _turn = lock(&self.surveying);
        survey()
    }

    /// Waits until `count` members have called [`Self::end_turn`].
    pub(crate) fn wait_for_turn(&self, count: usize, cancel: &Cancel) -> Result<(), Failure> {
        let mut state = lock(&self.state);
        while state.prepared < count {
            cancel.check()?;
            state = self.sleep(state);
        }
        Ok(())
    }

    pub(crate) fn end_turn(&self) {
        lock(&self.state).prepared += 1;
        self.changed.notify_all();
    }

    /// For a restored member that runs: waits at most `limit` until the others do, unless one has failed.
    pub(crate) fn await_thaws(&self, limit: Duration) {
        let mut state = lock(&self.state);
        state.thawed += 1;
        self.changed.notify_all();
        let is_frozen = |state: &mut State| state.thawed < self.size() && state.failure.is_none();
        drop(self.changed.wait_timeout_while(state, limit, is_frozen));
    }

    /// Returns the `records` of all members, once each has passed its own.
    pub(super) fn exchange(
        &self,
        records: &[u8],
        cancel: &Cancel,
    ) -> Result<Vec<Arc<[u8]>>, Failure> {
        lock(&self.state).captures.push(records.into());
        self.agree(true, cancel)?;
        Ok(lock(&self.state).captures.clone())
    }

    /// Stops the other members, since that at `index` is about to return a failure.
    pub(crate) fn fail(&self, index: usize) {
        let mut state = lock(&self.state);
        let first = *state.failure.get_or_insert(index);
        // Until then the others go on, so that all refusals are found at once.
        if !state.outcomes.is_empty() {
            // The first may still be waiting for the cause of its failure.
            for (_, token) in self
                .tokens
                .iter()
                .enumerate()
                .filter(|(other, _)| *other != first)
            {
                token.trip(abandoned());
            }
        }
        self.changed.notify_all();
    }

    fn sleep<'a>(&self, state: MutexGuard<'a, State>) -> MutexGuard<'a, State> {
        self.changed
            .wait_timeout(state, TICK)
            .unwrap_or_else(PoisonError::into_inner)
            .0
    }

    /// Waits until all members have got here, and returns whether all say yes. Fails if one of them has failed, or `cancel` is
    /// tripped.
    pub(crate) fn agree(&self, vote: bool, cancel: &Cancel) -> Result<bool, Failure> {
        if self.size() == 1 {
            return Ok(vote);
        }
        let mut state = lock(&self.state);
        let question = state.outcomes.len();
        state.votes.push(vote);
        if state.votes.len() == self.size() {
            let outcome = std::mem::take(&mut state.votes)
                .into_iter()
                .all(|vote| vote);
            state.outcomes.push(outcome);
            self.changed.notify_all();
        }
        loop {
            cancel.check()?;
            match (&state.failure, state.outcomes.get(question)) {
                (Some(_), _) => return Err(abandoned()),
                (None, Some(outcome)) => return Ok(*outcome),
                (None, None) => state = self.sleep(state),
            }
        }
    }

    /// Waits until all members have got here, and the one at `index` 0 has done `work`.
    pub(crate) fn lead(
        &self,
        index: usize,
        cancel: &Cancel,
        work: impl FnOnce() -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        self.agree(true, cancel)?;
        if index == 0 {
            work()?;
        }
        self.agree(true, cancel).map(drop)
    }

    /// Records a decision together with those of all other members, or not at all. The module has committed its session.
    pub(super) fn record(
        &self,
        journal: &Journal,
        decision: (MigrationId, Entry),
    ) -> Result<(), Unrecorded> {
        lock(&self.state).decisions.push(decision);
        self.record_with(|decisions| {
            journal.write_all(decisions).map_err(|error| Unrecorded {
                failure: error.into(),
                may_exist: journal.is_broken(),
            })
        })
    }

    /// Has the last member that gets here `write` the record for all, unless one has failed.
    pub(crate) fn record_with(
        &self,
        write: impl FnOnce(&[(MigrationId, Entry)]) -> Result<(), Unrecorded>,
    ) -> Result<(), Unrecorded> {
        let mut state = lock(&self.state);
        state.decided += 1;
        if state.decided == self.size() && state.failure.is_none() {
            state.recorded = Some(write(&state.decisions));
            self.changed.notify_all();
        }
        loop {
            match (&state.recorded, &state.failure) {
                (Some(recorded), _) => return recorded.clone(),
                (None, Some(_)) => {
                    return Err(Unrecorded {
                        failure: abandoned(),
                        may_exist: false,
                    })
                }
                (None, None) => state = self.sleep(state),
            }
        }
    }
}

fn abandoned() -> Failure {
    Failure::new(
        FailureCode::Cancelled,
        "another member of the group has not moved",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_core::commit::State;
    use pmig_net::transport::address::PeerAddress;
    use pmig_proto::MigrationReport;
    use pmig_proto::Role;

    /// Has three members decide, unless one `fails` first. Returns the result, and how many decisions the next agent finds.
    fn decide(fails: Option<usize>) -> (Result<usize, String>, usize) {
        let directory = tempfile::tempdir().expect("a directory");
        let journal = Journal::open(directory.path()).expect("a journal");
        let result = Group::run(
            Cancel::new().attempts(3).expect("tokens"),
            |group, index, cancel| {
                assert_eq!(
                    [group.agree(true, cancel)?, group.agree(index != 1, cancel)?],
                    [true, false]
                );
                if fails == Some(index) {
                    return Err(Failure::new(FailureCode::RestoreFailed, "the cause"));
                }
                let peer = PeerAddress {
                    host: "node2".to_owned(),
                    port: 7,
                };
                let entry = Entry {
                    role: Role::Source,
                    state: State::Committed,
                    pid: 5,
                    peer,
                    peer_journal: journal.id(),
                };
                let recorded = group.record(&journal, (group.new_id().expect("an ID"), entry));
                recorded
                    .map(|()| Migrated::default())
                    .map_err(|unrecorded| unrecorded.failure)
            },
        );
        let found = Journal::open(directory.path())
            .expect("a journal")
            .entries();
        assert!(found
            .iter()
            .all(|(id, _)| siblings::are_together(*id, found[0].0)));
        (
            result
                .map(|all| all.len())
                .map_err(|failure| failure.message),
            found.len(),
        )
    }

    #[test]
    fn all_decisions_are_recorded_or_none() {
        assert_eq!(decide(None), (Ok(3), 3));
        for index in 0..3 {
            assert_eq!(decide(Some(index)), (Err("the cause".to_owned()), 0));
        }
    }

    #[test]
    fn a_failure_tells_of_the_members_that_have_moved() {
        let result =
            Group::run(
                Cancel::new().attempts(2).expect("tokens"),
                |_, index, _| match index {
                    0 => Ok(Migrated {
                        report: MigrationReport {
                            pid: 5,
                            destination_pid: 7,
                            ..MigrationReport::default()
                        },
                        ..Migrated::default()
                    }),
                    _ => Err(Failure::new(FailureCode::RestoreFailed, "not thawed")
                        .owned_by(Owner::SourceRunning)),
                },
            );
        let failure = result.expect_err("a failure");
        assert_eq!(failure.owner, Owner::Unknown);
        assert!(failure.message.ends_with("process 5 as 7"), "{failure}");
    }
}
