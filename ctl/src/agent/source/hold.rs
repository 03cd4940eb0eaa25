// SPDX-License-Identifier: GPL-2.0
//! Freezing processes in a state that can be moved.

use super::refusal;
use super::SourceRun;
use crate::agent::machine::Captured;
use crate::agent::machine::Source;
use crate::agent::peer;
use crate::agent::system_error;
use crate::agent::Cancel;
use crate::proto::Failure;
use crate::proto::FailureCode;
use crate::proto::ObstacleReport;
use pmig_core::phase::Phase;
use std::sync::mpsc;
use std::sync::mpsc::RecvTimeoutError;
use std::sync::mpsc::Sender;
use std::thread;
use std::time::Duration;

/// How often processes are frozen that are caught at something that cannot be moved, and could when they were surveyed: they
/// read a file of the kernel's, or a child of theirs is just ending.
const ATTEMPTS: u32 = 5;
/// How long they go on after the first attempt, and then twice as long each time.
const PAUSE: Duration = Duration::from_millis(10);

/// Processes that are frozen.
pub(super) struct Held {
    pub(super) captured: Captured,
    /// When they were (CLOCK_REALTIME, nanoseconds).
    pub(super) frozen_at: i64,
    /// Until when the decision has to be made, if the user wants them to stand still for a certain time at most.
    pub(super) limit: Option<Limit>,
}

/// Calls a migration off after some time, unless this is dropped before.
#[derive(Debug)]
pub(super) struct Limit {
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
                    format!("the process would stand still for longer than {downtime:?}"),
                ));
            }
        };
        let thread = thread::Builder::new().name("downtime".into()).spawn(watch);
        thread.map_err(system_error("a thread"))?;
        Ok(Self { _end: end })
    }
}

/// How much of a downtime may pass before the decision: a tenth is for what comes after it.
fn until_decision(downtime: Duration) -> Duration {
    downtime / 10 * 9
}

impl SourceRun<'_> {
    /// How long the processes may stand still, if the user has said that.
    pub(super) fn downtime(&self) -> Option<Duration> {
        self.request.max_downtime_ms.map(Duration::from_millis)
    }

    /// How long it may take to freeze them.
    pub(super) fn freeze_deadline(&self) -> Duration {
        let usual = self.agent.options.freeze_deadline;
        let wanted = self.downtime().map(until_decision);
        wanted.map_or(usual, |wanted| usual.min(wanted))
    }

    /// Freezes the processes and describes them, for the host with these `facts`.
    pub(super) fn hold(&mut self, source: &mut dyn Source, facts: &[u8]) -> Result<Held, Failure> {
        let mut attempt = 1;
        loop {
            let frozen_at = peer::realtime_ns();
            let limit = self.downtime();
            let limit = limit.map(|downtime| Limit::new(self.cancel, downtime));
            let limit = limit.transpose()?;
            self.freeze(source)?;
            match self.capture(source, facts) {
                Ok(captured) => {
                    return Ok(Held {
                        captured,
                        frozen_at,
                        limit,
                    })
                }
                Err(failure) if failure.code == FailureCode::NotMovable && attempt < ATTEMPTS => {}
                Err(failure) => return Err(failure),
            }
            drop(limit);
            source.thaw()?;
            thread::sleep(PAUSE * (1 << attempt) / 2);
            attempt += 1;
        }
    }

    fn freeze(&mut self, source: &mut dyn Source) -> Result<(), Failure> {
        let (deadline, cancel) = (self.freeze_deadline(), self.cancel);
        self.phases.run(Phase::Freeze, |_| {
            let frozen = source.freeze(deadline);
            frozen.map_err(|failure| cancel.check().err().unwrap_or(failure))
        })
    }

    fn capture(&mut self, source: &mut dyn Source, facts: &[u8]) -> Result<Captured, Failure> {
        let (machine, least) = (&self.agent.machine, self.strategy.leaves_behind);
        let user = self.request.user.as_ref();
        self.phases.run(Phase::Capture, |_| {
            let captured = source.capture(least)?;
            // Things may have changed between the survey and the freeze.
            let mut obstacles = machine.admit(&captured.records)?;
            obstacles.extend(machine.fit(facts, &captured.records)?);
            if let Some(user) = user {
                obstacles.extend(user.judge(&captured.records)?);
            }
            if obstacles.iter().any(ObstacleReport::refuses) {
                return Err(refusal(obstacles));
            }
            Ok(captured)
        })
    }
}
