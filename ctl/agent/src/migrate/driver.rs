// SPDX-License-Identifier: GPL-2.0
//! The freeze loop and the commit point of a source, whether its processes go to a host or to a checkpoint.

use crate::machine::Captured;
use crate::machine::Parked;
use crate::machine::Source;
use crate::migrate::phases::Phases;
use crate::migrate::source::group::Group;
use crate::peer::realtime_ns;
use pmig_core::phase::Phase;
use pmig_net::cancel::Cancel;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use std::thread;
use std::time::Duration;

/// Freeze attempts for processes that passed the survey but are caught in a transient unmigratable state, such as
/// reading a procfs file or having an exiting child.
const ATTEMPTS: u32 = 5;
/// How long they run after the first attempt. The pause doubles each time.
const PAUSE: Duration = Duration::from_millis(10);

/// How processes are frozen and captured.
pub(crate) struct Freeze<'a> {
    pub(crate) deadline: Duration,
    pub(crate) cancel: &'a Cancel,
    /// See [`Source::capture`].
    pub(crate) leaves_behind: Option<u64>,
    /// Refuses the records of the frozen processes, whose state may have changed since the survey.
    pub(crate) judge: &'a dyn Fn(&[u8]) -> Result<(), Failure>,
    /// The migrations whose processes are frozen, captured and thawed together with these.
    pub(crate) group: Option<&'a Group>,
}

/// Frozen and captured processes.
pub(crate) struct Held<T> {
    pub(crate) captured: Captured,
    /// When they were frozen, in nanoseconds of `CLOCK_REALTIME`.
    pub(crate) frozen_at: i64,
    /// Limits the downtime until it is dropped.
    _limit: T,
}

impl Freeze<'_> {
    /// Freezes and captures the processes, again if they are in a transient state. `limit` begins each attempt.
    pub(crate) fn run<T>(
        &self,
        source: &mut dyn Source,
        phases: &mut Phases<'_>,
        limit: impl Fn() -> Result<T, Failure>,
    ) -> Result<Held<T>, Failure> {
        let mut pauses = (0..ATTEMPTS - 1).map(|number| PAUSE * (1 << number));
        loop {
            let (frozen_at, limit) = (realtime_ns(), limit()?);
            phases.run(Phase::Freeze, |_| {
                let frozen = source.freeze(self.deadline);
                frozen.map_err(|failure| self.cancel.check().err().unwrap_or(failure))
            })?;
            self.agree(true)?;
            let captured = phases.run(Phase::Capture, |_| {
                let captured = source.capture(self.leaves_behind)?;
                (self.judge)(&captured.records).map(|()| captured)
            });
            let pause = match captured {
                Ok(captured) if self.agree(true)? => {
                    return Ok(Held {
                        captured,
                        frozen_at,
                        _limit: limit,
                    })
                }
                // The other fails at its last attempt.
                Ok(_) => pauses.next().unwrap_or(PAUSE),
                Err(failure) if failure.code == FailureCode::NotMovable => {
                    let pause = pauses.next().ok_or(failure)?;
                    self.agree(false).map(|_| pause)?
                }
                Err(failure) => return Err(failure),
            };
            drop(limit);
            source.thaw()?;
            self.agree(true)?;
            thread::sleep(pause);
        }
    }

    fn agree(&self, vote: bool) -> Result<bool, Failure> {
        self.group
            .map_or(Ok(vote), |group| group.agree(vote, self.cancel))
    }
}

/// A decision that could not be recorded.
#[derive(Clone)]
pub(crate) struct Unrecorded {
    pub(crate) failure: Failure,
    /// Whether the record may exist all the same.
    pub(crate) may_exist: bool,
}

/// Passes the commit point: `record` writes the journal, or publishes the checkpoint. The processes are in `parked`
/// afterwards, unless they run on here.
///
/// The module is told first. A record alone would leave a process that thaws when its agent dies, and runs elsewhere too.
/// In this order, the next agent thaws a committed session that has no record.
pub(crate) fn commit(
    source: Box<dyn Source>,
    parked: &mut Option<Box<dyn Parked>>,
    record: impl FnOnce() -> Result<(), Unrecorded>,
) -> Result<(), Failure> {
    let copy = parked.insert(source.commit()?);
    let Err(Unrecorded { failure, may_exist }) = record() else {
        return Ok(());
    };
    if !may_exist {
        copy.thaw()?;
        *parked = None;
    }
    Err(failure)
}
