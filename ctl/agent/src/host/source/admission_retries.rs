// SPDX-License-Identifier: GPL-2.0
//! Retry policy for admission checks, which race with the running processes.

use std::thread;
use std::time::Duration;
use std::time::Instant;

/// The maximum number of surveys.
const MAX_SURVEYS: usize = 100;
/// After this many surveys, or this much time, the processes are frozen for the next ones: a server that forks for each
/// client is never quiescent.
const RUNNING_SURVEYS: usize = 10;
const RUNNING_TIME: Duration = Duration::from_secs(2);
/// How many quick surveys are made of processes that appear unmigratable.
const QUICK_SURVEYS: usize = 5;
/// The time limit for all surveys together. It does not apply to the first few, or a slow host would take an artefact for
/// a refusal.
const TIME_LIMIT: Duration = Duration::from_secs(10);
const MIN_SURVEYS: usize = QUICK_SURVEYS + 3;
/// How many failed freezes are tolerated.
const MAX_FAILED_FREEZES: usize = 2;

/// The retry state of a survey. An obstacle may be only an artefact of reading the processes one after another.
pub(crate) struct SurveyRetries {
    begin: Instant,
    count: usize,
    last: Vec<String>,
    /// Whether they were frozen for the last survey.
    was_frozen: bool,
    /// How often a freeze has failed.
    failures: usize,
}

impl SurveyRetries {
    pub(crate) fn new() -> Self {
        Self {
            begin: Instant::now(),
            count: 0,
            last: Vec::new(),
            was_frozen: false,
            failures: 0,
        }
    }

    /// Counts a survey. Returns whether another may follow.
    pub(crate) fn next(&mut self) -> bool {
        if self.count != 0 {
            thread::sleep(Duration::from_millis(1));
        }
        self.count += 1;
        let has_time = self.count < MIN_SURVEYS || self.begin.elapsed() < TIME_LIMIT;
        self.count < MAX_SURVEYS && has_time
    }

    /// Returns whether so few surveys were made that a retry is better than a full check of an apparent obstacle.
    pub(crate) fn is_quick(&self) -> bool {
        self.count < QUICK_SURVEYS
    }

    /// Returns whether the next survey is one of the first, for which the processes are not frozen.
    pub(crate) fn is_early(&self) -> bool {
        self.count <= RUNNING_SURVEYS && self.begin.elapsed() < RUNNING_TIME
    }

    /// Freezes the processes for the next survey, if there have been many already.
    pub(crate) fn stop<T>(&mut self, freeze: impl FnOnce() -> Option<T>) -> Option<T> {
        if self.is_early() || self.failures >= MAX_FAILED_FREEZES {
            return None;
        }
        let frozen = freeze();
        self.failures += usize::from(frozen.is_none());
        frozen
    }

    /// Counts a freeze as failed because exiting processes still held resources of the frozen ones.
    pub(crate) fn count_failed_freeze(&mut self) {
        self.failures += 1;
    }

    /// Returns whether the refusals `found` by a full check are final: there are none, or one recurs after several
    /// surveys while no process forks or exits. A result for running processes does not confirm one for frozen
    /// processes.
    pub(crate) fn prove(
        &mut self,
        found: Vec<String>,
        is_in_motion: bool,
        are_frozen: bool,
    ) -> bool {
        let is_same = std::mem::replace(&mut self.was_frozen, are_frozen) == are_frozen;
        let is_old = is_same && found.iter().any(|one| self.last.contains(one));
        let is_at_rest = are_frozen || (!is_in_motion && !self.is_quick());
        let is_proof = found.is_empty() || (is_old && is_at_rest);
        self.last = found;
        is_proof
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_surveys_go_on_until_a_refusal_can_be_confirmed() {
        let mut looks = SurveyRetries::new();
        looks.begin -= TIME_LIMIT;
        while looks.is_quick() {
            assert!(looks.next());
        }
        assert!(!looks.prove(vec!["a".to_owned()], false, false));
        assert!(looks.next());
        while looks.next() {}
        assert_eq!(looks.count, MIN_SURVEYS);
    }

    #[test]
    fn a_refusal_is_final_when_it_recurs_in_a_quiescent_tree() {
        let found = |what: &str| vec![what.to_owned()];
        let mut looks = SurveyRetries::new();
        assert!(looks.next() && looks.is_quick());
        assert!(!looks.prove(found("a"), false, false));
        assert!(!looks.prove(found("a"), false, false));
        while looks.is_quick() {
            assert!(looks.next());
        }
        assert!(!looks.prove(found("b"), false, false));
        assert!(!looks.prove(found("b"), true, false));
        assert!(looks.prove(found("b"), false, false));
        assert!(looks.prove(Vec::new(), true, false));
        assert_eq!(looks.stop(|| Some(1)), None);
        while looks.next() {}
        assert!(!looks.is_quick() && looks.count == MAX_SURVEYS);
        assert_eq!(looks.stop(|| Some(1)), Some(1));
        assert!(!looks.prove(found("b"), false, false));
        assert!(!looks.prove(found("b"), false, true));
        assert!(looks.prove(found("b"), false, true));
        for _ in 0..MAX_FAILED_FREEZES {
            assert_eq!(looks.stop(|| None::<u32>), None);
        }
        assert_eq!(looks.stop(|| Some(1)), None);
    }
}
