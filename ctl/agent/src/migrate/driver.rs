// SPDX-License-Identifier: GPL-2.0
//! The freeze loop and the commit point of a source, whether its processes go to a host or to a checkpoint.

use crate::clock::realtime_ns;
use crate::machine::Captured;
use crate::machine::Parked;
use crate::machine::Source;
use crate::migrate::group::Group;
use crate::migrate::group::Unrecorded;
use crate::migrate::phases::Phases;
use crate::retry::Retries;
use pmig_core::phase::Phase;
use pmig_net::cancel::Cancel;
use pmig_proto::Failure;
use std::time::Duration;

/// How processes are frozen and captured.
pub(crate) struct Freeze<'a> {
    pub(crate) deadline: Duration,
    /// How long the freeze is repeated while a process is in the middle of listing a directory.
    pub(crate) listing_limit: Duration,
    pub(crate) cancel: &'a Cancel,
    /// See [`Source::capture`].
    pub(crate) leaves_behind: Option<u64>,
    /// Refuses the frozen processes, whose state may have changed since the survey.
    pub(crate) judge: &'a dyn Fn(&Captured) -> Result<(), Failure>,
    /// The migrations whose processes are frozen, captured and thawed together with these.
    pub(crate) group: &'a Group,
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
        let mut retries = Retries::of_freeze(self.listing_limit);
        loop {
            source.wait_until_idle()?;
            // No member is frozen while another still gets ready.
            self.agree(true)?;
            let (frozen_at, limit) = (realtime_ns(), limit()?);
            phases.run(Phase::Freeze, |_| {
                let frozen = source.freeze(self.deadline);
                frozen.map_err(|failure| self.cancel.check().err().unwrap_or(failure))
            })?;
            self.agree(true)?;
            let captured = phases.run(Phase::Capture, |_| {
                let captured = source.capture(self.leaves_behind)?;
                (self.judge)(&captured).map(|()| captured)
            });
            let has_failed = captured.is_err();
            match captured {
                Ok(captured) if self.agree(true)? => {
                    return Ok(Held {
                        captured,
                        frozen_at,
                        _limit: limit,
                    })
                }
                // The other fails at its last attempt.
                Ok(_) => {}
                Err(failure) if retries.allow(&failure) => {
                    self.agree(false)?;
                }
                Err(failure) => return Err(failure),
            }
            drop(limit);
            source.thaw()?;
            // The other members wait for that while they run, and keep their retries.
            if has_failed {
                retries.back_off();
            }
            self.agree(true)?;
        }
    }

    fn agree(&self, vote: bool) -> Result<bool, Failure> {
        self.group.agree(vote, self.cancel)
    }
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
    let recorded = record();
    if matches!(
        recorded,
        Err(Unrecorded {
            may_exist: false,
            ..
        })
    ) {
        copy.thaw(&|_| {})?;
        *parked = None;
    } else {
        copy.confirm();
    }
    recorded.map_err(|unrecorded| unrecorded.failure)
}
