// SPDX-License-Identifier: GPL-2.0
//! Cancellation of a migration from other threads, up to the commit point.

use crate::transport::Connection;
use pmig_proto::Failure;
use pmig_sys::sync::lock;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::MutexGuard;

/// A cancellation token, shared by the client, the timeout, the control link and agent shutdown. The first to trip it
/// supplies the reason. After [`Cancel::seal`] it cannot be tripped.
#[derive(Clone, Debug, Default)]
pub struct Cancel {
    inner: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    reason: Option<Failure>,
    sealed: bool,
    next: u64,
    streams: Vec<(u64, Box<dyn Connection>)>,
    attempts: Vec<Cancel>,
}

impl Cancel {
    /// Creates a token that is not tripped.
    pub fn new() -> Self {
        Self::default()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.inner)
    }

    /// Returns a child token for the next attempt. Tripping this token trips the child, but not the other way round.
    /// Fails if the migration was cancelled.
    pub fn attempt(&self) -> Result<Cancel, Failure> {
        Ok(self.attempts(1)?.pop().unwrap_or_default())
    }

    /// Like [`Self::attempt`], for `count` migrations that run together.
    pub fn attempts(&self, count: usize) -> Result<Vec<Cancel>, Failure> {
        let mut state = self.state();
        if let Some(reason) = &state.reason {
            return Err(reason.clone());
        }
        state.attempts = (0..count).map(|_| Cancel::new()).collect();
        Ok(state.attempts.clone())
    }

    /// Cancels the migration, and shuts down every guarded connection to wake the threads blocked on it. Returns
    /// `false` if the token is sealed.
    pub fn trip(&self, reason: Failure) -> bool {
        let mut state = self.state();
        let is_too_late = |attempt: &Cancel| !attempt.trip(reason.clone());
        if state.sealed || state.attempts.iter().filter(|one| is_too_late(one)).count() != 0 {
            return false;
        }
        if state.reason.is_none() {
            state.reason = Some(reason);
        }
        for (_, stream) in &state.streams {
            stream.shutdown();
        }
        true
    }

    /// Fails with the reason if the token is tripped.
    pub fn check(&self) -> Result<(), Failure> {
        self.state().reason.clone().map_or(Ok(()), Err)
    }

    /// Marks the commit point, after which the migration cannot be cancelled. Fails if it already was.
    pub fn seal(&self) -> Result<(), Failure> {
        let mut state = self.state();
        if let Some(reason) = &state.reason {
            return Err(reason.clone());
        }
        state.sealed = true;
        Ok(())
    }

    /// Has `connection` shut down on cancellation, until the guard is dropped.
    pub fn guard(&self, connection: &dyn Connection) -> std::io::Result<CancelGuard> {
        let handle = connection.try_clone()?;
        let mut state = self.state();
        if state.reason.is_some() {
            handle.shutdown();
        }
        let name = state.next;
        state.next = name.wrapping_add(1);
        state.streams.push((name, handle));
        Ok(CancelGuard {
            cancel: self.clone(),
            name,
        })
    }
}

/// Keeps a connection registered with a [`Cancel`], which shuts it down when tripped.
#[derive(Debug)]
pub struct CancelGuard {
    cancel: Cancel,
    name: u64,
}

impl Drop for CancelGuard {
    fn drop(&mut self) {
        self.cancel
            .state()
            .streams
            .retain(|(name, _)| *name != self.name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_proto::FailureCode;

    #[test]
    fn the_first_reason_wins_and_a_sealed_token_cannot_be_tripped() {
        let cancel = Cancel::new();
        assert_eq!(cancel.check(), Ok(()));
        let reason = Failure::new(FailureCode::Cancelled, "first");
        assert!(cancel.trip(reason.clone()));
        assert!(cancel.trip(Failure::new(FailureCode::Timeout, "second")));
        assert_eq!(cancel.check(), Err(reason.clone()));
        assert_eq!(cancel.seal(), Err(reason));

        let cancel = Cancel::new();
        assert_eq!(cancel.seal(), Ok(()));
        assert!(!cancel.trip(Failure::new(FailureCode::Cancelled, "too late")));
        assert_eq!(cancel.check(), Ok(()));
    }

    #[test]
    fn an_attempt_ends_alone_or_with_all() {
        let cancel = Cancel::new();
        let reason = Failure::new(FailureCode::NotMovable, "this time");
        assert!(cancel.attempt().expect("the first").trip(reason));
        let second = cancel.attempt().expect("the second");
        assert_eq!(second.check(), Ok(()));
        let reason = Failure::new(FailureCode::Cancelled, "for good");
        assert!(cancel.trip(reason.clone()));
        assert_eq!(second.check(), Err(reason.clone()));
        assert_eq!(cancel.attempt().expect_err("no third"), reason);

        let cancel = Cancel::new();
        let attempt = cancel.attempt().expect("an attempt");
        assert_eq!(attempt.seal(), Ok(()));
        assert!(!cancel.trip(Failure::new(FailureCode::Cancelled, "too late")));
    }
}
