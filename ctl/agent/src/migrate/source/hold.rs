// SPDX-License-Identifier: GPL-2.0
//! Freezes and captures the processes, retrying until they are in a migratable state.

use crate::cluster::unattended;
use crate::machine::Captured;
use crate::machine::Source;
use crate::migrate::source::admit::refusal;
use crate::migrate::source::SourceRun;
use crate::peer;
use indicatif::HumanBytes;
use pmig_core::phase::Phase;
use pmig_net::cancel::Cancel;
use pmig_proto::system_error;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::ObstacleReport;
use pmig_proto::Side;
use pmig_state::memory::strategy::POST_COPY;
use std::sync::mpsc;
use std::sync::mpsc::RecvTimeoutError;
use std::sync::mpsc::Sender;
use std::thread;
use std::time::Duration;

/// Freeze attempts for processes that passed the survey but are caught in a transient unmigratable state, such as
/// reading a procfs file or having an exiting child.
const ATTEMPTS: u32 = 5;
/// How long they run after the first attempt. The pause doubles each time.
const PAUSE: Duration = Duration::from_millis(10);

/// Returns the pause before each further attempt.
pub(crate) fn pauses() -> impl Iterator<Item = Duration> {
    (0..ATTEMPTS - 1).map(|number| PAUSE * (1 << number))
}

/// Frozen and captured processes.
pub(crate) struct Held {
    pub(crate) captured: Captured,
    /// When they were frozen, in nanoseconds of `CLOCK_REALTIME`.
    pub(crate) frozen_at: i64,
    /// The deadline for the commit, if the user has limited the downtime.
    pub(crate) limit: Option<Limit>,
}

/// Cancels the migration when the downtime limit is near, unless dropped before.
#[derive(Debug)]
pub(crate) struct Limit {
    _end: Sender<()>,
}

impl Limit {
    fn new(cancel: &Cancel, downtime: Duration) -> Result<Self, Failure> {
        let (end, is_over) = mpsc::channel();
        let cancel = cancel.clone();
        let watch = move || {
            let outcome = is_over.recv_timeout(until_decision(downtime));
            if outcome == Err(RecvTimeoutError::Timeout) {
                cancel.trip(Failure::new(
                    FailureCode::DowntimeExceeded,
                    format!("the downtime would exceed {downtime:?}"),
                ));
            }
        };
        let thread = thread::Builder::new().name("downtime".into()).spawn(watch);
        thread.map_err(system_error("a thread"))?;
        Ok(Self { _end: end })
    }
}

/// Returns how much of `downtime` may pass before the commit. A tenth is reserved for what follows it.
fn until_decision(downtime: Duration) -> Duration {
    downtime / 10 * 9
}

impl SourceRun<'_> {
    /// Returns the user's downtime limit, if any.
    pub(crate) fn downtime(&self) -> Option<Duration> {
        self.request.max_downtime_ms.map(Duration::from_millis)
    }

    /// Fails if the downtime so far, and the wait for all pages that are left to post-copy, exceed the user's limit.
    pub(crate) fn ensure_within_limit(
        &self,
        frozen_at: i64,
        captured: &Captured,
    ) -> Result<(), Failure> {
        let Some(limit) = self.downtime().filter(|_| captured.later_bytes != 0) else {
            return Ok(());
        };
        let rate = self.rate.or_else(|| self.agent.options.history.rate());
        let wait = POST_COPY.page_wait(captured.later_bytes, rate);
        let frozen = u64::try_from(peer::realtime_ns() - frozen_at).unwrap_or(0);
        if Duration::from_nanos(frozen) + wait <= until_decision(limit) {
            return Ok(());
        }
        let left = HumanBytes(captured.later_bytes);
        let text = format!("the downtime and up to {wait:?} of waiting for {left} by post-copy would exceed {limit:?}");
        Err(Failure::new(FailureCode::DowntimeExceeded, text)
            .in_phase(Phase::Capture.name())
            .on(Side::Source))
    }

    /// Returns how long the freeze may take.
    pub(crate) fn freeze_deadline(&self) -> Duration {
        let usual = self.agent.options.freeze_deadline;
        let wanted = self.downtime().map(until_decision);
        wanted.map_or(usual, |wanted| usual.min(wanted))
    }

    /// Freezes and captures the processes, and checks them against the destination's `facts`. `notes` are those of admission.
    pub(crate) fn hold(
        &mut self,
        source: &mut dyn Source,
        facts: &[u8],
        notes: &[ObstacleReport],
    ) -> Result<Held, Failure> {
        let mut pauses = pauses();
        loop {
            let frozen_at = peer::realtime_ns();
            let limit = self.downtime();
            let limit = limit.map(|downtime| Limit::new(self.cancel, downtime));
            let limit = limit.transpose()?;
            self.freeze(source)?;
            let pause = match self.capture(source, facts, notes) {
                Ok(captured) => {
                    return Ok(Held {
                        captured,
                        frozen_at,
                        limit,
                    })
                }
                Err(failure) if failure.code == FailureCode::NotMovable => {
                    pauses.next().ok_or(failure)?
                }
                Err(failure) => return Err(failure),
            };
            drop(limit);
            source.thaw()?;
            thread::sleep(pause);
        }
    }

    fn freeze(&mut self, source: &mut dyn Source) -> Result<(), Failure> {
        let (deadline, cancel) = (self.freeze_deadline(), self.cancel);
        self.phases.run(Phase::Freeze, |_| {
            let frozen = source.freeze(deadline);
            frozen.map_err(|failure| cancel.check().err().unwrap_or(failure))
        })
    }

    fn capture(
        &mut self,
        source: &mut dyn Source,
        facts: &[u8],
        notes: &[ObstacleReport],
    ) -> Result<Captured, Failure> {
        let (machine, least) = (&self.agent.machine, self.strategy.leaves_behind);
        let user = self.request.user.as_ref();
        self.phases.run(Phase::Capture, |_| {
            let captured = source.capture(least)?;
            // Their state may have changed between the survey and the freeze.
            let mut obstacles = machine.admit(&captured.records)?;
            obstacles.extend(machine.fit(facts, &captured.records)?);
            if let Some(user) = user {
                obstacles.extend(user.judge(&captured.records)?);
            }
            if self.options.is_unattended {
                // They say what is served from the home node.
                obstacles.extend_from_slice(notes);
                unattended::tighten(&mut obstacles);
            }
            if obstacles.iter().any(ObstacleReport::refuses) {
                return Err(refusal(obstacles));
            }
            Ok(captured)
        })
    }
}
