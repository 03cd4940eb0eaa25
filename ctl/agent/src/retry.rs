// SPDX-License-Identifier: GPL-2.0
//! The retry policy of a source. Running processes pass through states that cannot move, so a failure that such a state may have
//! caused repeats the smallest [`Step`] that looks at them again.

use pmig_core::obstacle::destination;
use pmig_core::obstacle::source;
use pmig_core::phase::Phase;
use pmig_host::found::Found;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::ObstacleReport;
use pmig_proto::Owner;
use pmig_proto::Side;
use std::thread;
use std::time::Duration;
use std::time::Instant;

/// How long processes run after the first refused freeze. The pause doubles three times.
const PAUSE: Duration = Duration::from_millis(10);
/// How many more freezes may find a process in the middle of a listing. Some programs are there much of the time.
const LISTING_RETRIES: u32 = 16;
/// How long a source then waits for the end of a long listing, and how long if the processes would end with their host.
pub(crate) const LISTING_LIMIT: Duration = Duration::from_secs(10);
pub(crate) const DRAIN_LISTING_LIMIT: Duration = Duration::from_secs(120);
/// How long they run between the freezes of that wait.
const LISTING_PAUSE: Duration = Duration::from_millis(500);
/// The obstacles that short-lived files cause, or a signal handler or a busy share, and those that an offer with digests may settle.
const TRANSIENT_OBSTACLES: [&str; 11] = [
    destination::FILE_KEPT.code,
    destination::FILE_UNVERIFIED.code,
    destination::SQLITE_INODE.code,
    destination::DIRECTORY_ORDER.code,
    destination::SHARE_DIFFERS.code,
    destination::FILE_NEWER.code,
    destination::VDSO_BUSY.code,
    destination::BUILD_DIFFERS.code,
    destination::FILE_MISSING.code,
    destination::FILE_DIFFERS.code,
    destination::FILE_KIND_DIFFERS.code,
];

/// What is repeated.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    /// The survey and its offer: the destination lacks a file that the processes may have closed since.
    Offer,
    /// The freeze and the capture: a process was reading a procfs file, say, or had an exiting child.
    Freeze,
    /// The whole migration: a file or PID was available at the survey, but not at the freeze; or a visitor has another user.
    Migration,
}

/// Counts the retries of one step.
#[derive(Debug)]
pub(crate) struct Retries {
    step: Step,
    count: u32,
    /// How many of them were for a listing, and do not count against the limit.
    listings: u32,
    /// Until when the freeze is repeated for a listing.
    listing_deadline: Instant,
}

impl Retries {
    pub(crate) fn of(step: Step) -> Self {
        Self {
            step,
            count: 0,
            listings: 0,
            listing_deadline: Instant::now(),
        }
    }

    /// Counts the retries of a freeze that waits up to `listing_limit` for the end of a listing.
    pub(crate) fn of_freeze(listing_limit: Duration) -> Self {
        Self {
            listing_deadline: Instant::now() + listing_limit,
            ..Self::of(Step::Freeze)
        }
    }

    /// Returns whether the step is repeated after `failure`.
    pub(crate) fn allow(&mut self, failure: &Failure) -> bool {
        let is_refusal = failure.code == FailureCode::NotMovable;
        let is_listing =
            |obstacle: &ObstacleReport| obstacle.code == source::DIRECTORY_HALF_READ.code;
        if matches!(self.step, Step::Freeze) && failure.obstacles.iter().any(is_listing) {
            self.listings += 1;
            let mut refusals = failure
                .obstacles
                .iter()
                .filter(|obstacle| obstacle.refuses());
            return self.listings <= LISTING_RETRIES
                || refusals.all(is_listing) && Instant::now() < self.listing_deadline;
        }
        let (limit, may_pass) = match self.step {
            Step::Offer => (5, is_refusal && are_transient(&failure.obstacles)),
            Step::Freeze => (4, is_refusal),
            // Only a container is refused this late for its survey, and each attempt copies its files.
            Step::Migration if is_refusal && failure.phase == Phase::Prepare.name() => {
                (1, is_transient(failure))
            }
            Step::Migration => (4, is_transient(failure)),
        };
        may_pass && self.count < limit + self.listings
    }

    /// Counts a retry, and waits until it is due. The processes must be running.
    pub(crate) fn back_off(&mut self) {
        if self.listings > LISTING_RETRIES {
            thread::sleep(LISTING_PAUSE);
        } else if matches!(self.step, Step::Freeze) {
            thread::sleep(PAUSE * (1 << self.count.min(3)));
        }
        self.count += 1;
    }
}

/// Returns whether all refusals are the destination's, about what a running process may since have left: a file or the vDSO.
fn are_transient(obstacles: &[ObstacleReport]) -> bool {
    obstacles
        .iter()
        .filter(|obstacle| obstacle.refuses())
        .all(|obstacle| {
            obstacle.side == Side::Destination
                && TRANSIENT_OBSTACLES.contains(&obstacle.code.as_str())
        })
}

/// Returns the failure for a visitor whose file server and client were started for another user than it has now.
pub(crate) fn user_changed() -> Failure {
    let note = Found::new(
        &source::VISIT_IMPOSSIBLE,
        "the process (its user or groups keep changing)",
    )
    .report();
    Failure {
        obstacles: vec![note.clone()],
        ..Failure::new(FailureCode::CaptureFailed, note.message)
    }
}

/// Returns whether a migration failed because of something that has changed since its survey.
fn is_transient(failure: &Failure) -> bool {
    let was_admitted =
        ![Phase::Negotiate.name(), Phase::Admit.name()].contains(&failure.phase.as_str());
    let has = |code| {
        failure
            .obstacles
            .iter()
            .any(|obstacle| obstacle.code == code)
    };
    let may_pass = match failure.code {
        FailureCode::NotMovable => are_transient(&failure.obstacles),
        FailureCode::RestoreFailed => has(destination::PID_TAKEN.code),
        FailureCode::CaptureFailed => has(source::VISIT_IMPOSSIBLE.code),
        _ => false,
    };
    may_pass && was_admitted && failure.owner == Owner::SourceRunning
}

/// Returns whether `code` means that nothing can be migrated to this destination.
pub fn concerns_destination(code: FailureCode) -> bool {
    matches!(
        code,
        FailureCode::UnknownHost
            | FailureCode::CannotConnect
            | FailureCode::PeerVersion
            | FailureCode::CertificateMissing
            | FailureCode::CertificateRevoked
            | FailureCode::CertificateUnknown
            | FailureCode::NotEncrypted
            | FailureCode::Drained
            | FailureCode::Forbidden
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_listing_is_waited_for_until_the_limit() {
        let listing = Found::new(&source::DIRECTORY_HALF_READ, "/srv").report();
        let other = Found::process(&source::SOCKET).report();
        for (limit, obstacles, expected) in [
            (DRAIN_LISTING_LIMIT, vec![listing.clone()], 100),
            (DRAIN_LISTING_LIMIT, vec![listing.clone(), other], 16),
            (Duration::ZERO, vec![listing], 16),
        ] {
            let (mut retries, failure) =
                (Retries::of_freeze(limit), Failure::not_movable(obstacles));
            assert_eq!(
                (0..100).take_while(|_| retries.allow(&failure)).count(),
                expected
            );
        }
    }
}
