// SPDX-License-Identifier: GPL-2.0

//! One process of a session: its parked threads, and the state that is kept between requests.

use crate::freeze::Parks;
use crate::kx::fault;
use crate::kx::netlink::Failure;
use crate::kx::park::TaskRequest;
use crate::kx::prelude::*;
use crate::kx::signal::SignalSummary;
use crate::kx::task::Task;
use crate::kx::usage;
use crate::resources::apparmor::Labels;
use crate::resources::seccomp::Filters;
use crate::resources::vessel::Index;
use pmig_core::validate::Span;

/// One process of a session.
pub(crate) struct Member {
    /// The thread-group leader.
    pub(crate) leader: Task,
    /// Empty while the process runs.
    pub(crate) parks: Parks,
    /// Addresses of a vessel's stub; none for a source.
    pub(crate) stub: Option<Span>,
    /// Its pending signals, stop state and tracers at the time of the capture.
    pub(crate) captured: Option<SignalSummary>,
    /// Maps a vessel's TIDs to its parks.
    pub(crate) index: Index,
    /// Seccomp filters of a vessel, until they are installed in its threads.
    pub(crate) filters: Filters,
    /// AppArmor labels of a vessel, until they are set on its threads.
    pub(crate) labels: Labels,
}

impl Member {
    /// Creates a member with nothing captured or restored yet.
    pub(super) fn new(leader: Task, parks: Parks, stub: Option<Span>) -> Self {
        Self {
            leader,
            parks,
            stub,
            captured: None,
            index: Index::new(),
            filters: Filters::default(),
            labels: Labels::default(),
        }
    }

    /// Whether all of it is frozen.
    pub(super) fn is_frozen(&self) -> bool {
        !self.parks.is_empty()
    }

    /// Returns its pending signals, stop state and tracers. Fails if it was killed while it was frozen.
    pub(crate) fn signal_summary(&self) -> Result<SignalSummary, Failure> {
        let mut signal_summary = SignalSummary::default();
        for park in self.parks.iter() {
            let held = park.hold().map_err(|errno| {
                Failure::new(
                    errno,
                    format_args!("the process was killed while it was frozen"),
                )
            })?;
            signal_summary.add(&held);
        }
        Ok(signal_summary)
    }

    /// Fails if the process has changed since the capture, so that the change would be lost on the destination.
    pub(super) fn is_as_captured(&self) -> Result<(), Failure> {
        let now = self.signal_summary()?;
        match self.captured {
            Some(then) if then != now => Err(Failure::new(
                EAGAIN,
                format_args!(
                    "the process was sent a signal, continued or traced while it was frozen"
                ),
            )),
            _ => Ok(()),
        }
    }

    /// Runs the last steps before a vessel resumes as the restored process.
    pub(super) fn prepare_restored(&self) -> Result<(), Failure> {
        let (Some(first), Some(stub)) = (self.parks.first(), self.stub) else {
            return Err(Failure::new(EBUSY, format_args!("a vessel is not frozen")));
        };
        for park in self.parks.iter() {
            park.mark_restored();
        }
        fault::point(format_args!("unmapping a stub"))?;
        // This wake-up must not be charged to the program.
        let unmap = || first.run_in_task(TaskRequest::Unmap(stub.start, stub.end));
        usage::unaccounted(first, unmap).map_err(|errno| {
            Failure::new(errno, format_args!("the vessel's stub cannot be unmapped"))
        })
    }
}
