// SPDX-License-Identifier: GPL-2.0
//! Makes the members of a group run on the destination all or none.
//!
//! Each member that has heard of the commit takes every fallible step but the thaw, and waits here. The journal has the verdict,
//! also for the next agent: once one member is `running` all must run here, and if one is `aborted` before that, none may.

use pmig_core::commit::State;
use pmig_proto::Failure;
use pmig_proto::MigrationId;
use pmig_sys::sync::lock;
use std::collections::HashSet;
use std::sync::Condvar;
use std::sync::Mutex;
use std::time::Duration;

/// How long a member of a group that runs waits for the others, whose thaw may have failed.
pub(crate) const THAWS_LIMIT: Duration = Duration::from_secs(2);

/// What becomes of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Run,
    /// With the cause.
    GiveUp(String),
}

#[derive(Debug, Default)]
struct Votes {
    prepared: HashSet<MigrationId>,
    /// The member that has failed last, and why.
    failure: Option<(MigrationId, String)>,
    is_closed: bool,
}

#[derive(Debug, Default)]
pub(crate) struct ThawBarrier {
    votes: Mutex<Votes>,
    changed: Condvar,
}

impl ThawBarrier {
    /// Has `member` `prepare`, unless it has or the verdict is known, and waits at most `limit` for that. `group` reads the journal.
    pub(crate) fn pass(
        &self,
        member: MigrationId,
        group: impl Fn() -> Vec<(MigrationId, State)>,
        prepare: impl FnOnce() -> Result<(), Failure>,
        limit: Duration,
    ) -> Option<Verdict> {
        let mut votes = lock(&self.votes);
        if votes.verdict(&group()).is_none() && !votes.prepared.contains(&member) {
            drop(votes);
            let prepared = prepare();
            votes = lock(&self.votes);
            if let Err(failure) = prepared {
                votes.failure = Some((member, failure.message.clone()));
                return Some(Verdict::GiveUp(failure.message));
            }
            votes.prepared.insert(member);
            self.changed.notify_all();
        }
        let mut verdict = None;
        drop(self.changed.wait_timeout_while(votes, limit, |votes| {
            verdict = votes.verdict(&group());
            verdict.is_none() && !votes.is_closed
        }));
        verdict
    }

    /// Forgets the thawed `member`, and waits at most `limit` until the others of its `group` run too.
    pub(crate) fn await_thaws(
        &self,
        member: MigrationId,
        group: &[(MigrationId, State)],
        limit: Duration,
    ) {
        self.leave(member);
        let is_frozen = |votes: &mut Votes| {
            !votes.is_closed && group.iter().any(|(id, _)| votes.prepared.contains(id))
        };
        drop(
            self.changed
                .wait_timeout_while(lock(&self.votes), limit, is_frozen),
        );
    }

    /// Ends all waiting. The next agent goes on.
    pub(crate) fn close(&self) {
        lock(&self.votes).is_closed = true;
        self.changed.notify_all();
    }

    /// Forgets a member whose outcome has been journaled.
    pub(crate) fn leave(&self, member: MigrationId) {
        lock(&self.votes).prepared.remove(&member);
        self.changed.notify_all();
    }
}

impl Votes {
    fn verdict(&self, group: &[(MigrationId, State)]) -> Option<Verdict> {
        let has = |wanted| group.iter().any(|(_, state)| *state == wanted);
        if has(State::Running) || has(State::Released) {
            return Some(Verdict::Run);
        }
        if has(State::Aborted) {
            return Some(Verdict::GiveUp(match &self.failure {
                Some((id, cause)) if group.contains(&(*id, State::Aborted)) => cause.clone(),
                _ => "another member of the group cannot run here".to_owned(),
            }));
        }
        let are_prepared = group.iter().all(|(id, _)| self.prepared.contains(id));
        are_prepared.then_some(Verdict::Run)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::thread;

    #[test]
    fn a_thawed_member_waits_for_the_thaws_of_its_group_alone() {
        const FOR_GOOD: Duration = Duration::from_secs(3600);
        let [first, second, stranger] = [1, 2, 3].map(|byte| MigrationId::from_bytes([byte; 16]));
        let group = [(first, State::Running), (second, State::Ready)];
        let barrier = ThawBarrier::default();
        lock(&barrier.votes).prepared = [first, second, stranger].into();
        thread::scope(|scope| {
            let waiter = scope.spawn(|| {
                barrier.await_thaws(first, &group, FOR_GOOD);
                lock(&barrier.votes).prepared.clone()
            });
            let is_frozen = |votes: &mut Votes| votes.prepared.contains(&first);
            drop(barrier.changed.wait_while(lock(&barrier.votes), is_frozen));
            barrier.await_thaws(second, &group, FOR_GOOD);
            assert_eq!(waiter.join().expect("no panic"), [stranger].into());
        });
    }
}
