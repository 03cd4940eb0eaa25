// SPDX-License-Identifier: GPL-2.0
//! The freeze of a migration: its checks, and the limit of the downtime.

use crate::clock::realtime_ns;
use crate::machine::Captured;
use crate::machine::Source;
use crate::migrate::driver::Freeze;
use crate::migrate::driver::Held;
use crate::migrate::source::admit::refusal;
use crate::migrate::source::SourceRun;
use crate::migrate::source::Tuning;
use crate::plan::Plan;
use crate::retry;
use crate::risks;
use indicatif::HumanBytes;
use pmig_core::phase::Phase;
use pmig_memory::strategy::POST_COPY;
use pmig_net::cancel::Cancel;
use pmig_proto::system_error;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::ObstacleReport;
use pmig_proto::Side;
use std::sync::mpsc;
use std::sync::mpsc::RecvTimeoutError;
use std::sync::mpsc::Sender;
use std::thread;
use std::time::Duration;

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
    /// Fails if the downtime so far, and the wait for all pages that are left to post-copy, exceed the user's limit.
    pub(super) fn ensure_within_limit(
        &self,
        plan: &Plan,
        tuning: Tuning,
        Held {
            frozen_at,
            captured,
            ..
        }: &Held<Option<Limit>>,
    ) -> Result<(), Failure> {
        let Some(limit) = plan
            .request
            .max_downtime
            .filter(|_| captured.later_bytes != 0)
        else {
            return Ok(());
        };
        let rate = tuning.rate.or_else(|| self.agent.options.history.rate());
        let wait = POST_COPY.page_wait(captured.later_bytes, rate);
        let frozen = u64::try_from(realtime_ns() - frozen_at).unwrap_or(0);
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
    pub(crate) fn freeze_deadline(&self, plan: &Plan) -> Duration {
        let usual = self.agent.options.freeze_deadline;
        let wanted = plan.request.max_downtime.map(until_decision);
        wanted.map_or(usual, |wanted| usual.min(wanted))
    }

    /// Freezes and captures the processes, and checks them against the destination's `facts`.
    pub(super) fn hold(
        &mut self,
        source: &mut dyn Source,
        plan: &Plan,
        tuning: Tuning,
        facts: &[u8],
    ) -> Result<Held<Option<Limit>>, Failure> {
        let (machine, user) = (&self.agent.machine, plan.user.as_ref());
        let judge = |Captured { records, risks, .. }: &Captured| {
            let mut obstacles = machine.admit(records)?;
            obstacles.extend_from_slice(risks);
            obstacles.extend(machine.fit(facts, records)?);
            if let Some(user) = user {
                obstacles.extend(pmig_state::authz::selection::judge(user, records)?);
            }
            risks::enforce_plan(&mut obstacles, plan);
            match obstacles.iter().any(ObstacleReport::refuses) {
                true => Err(refusal("moved", obstacles)),
                false => Ok(()),
            }
        };
        let (cancel, downtime) = (self.cancel, plan.request.max_downtime);
        let freeze = Freeze {
            deadline: self.freeze_deadline(plan),
            listing_limit: match plan.home().is_drain() {
                true => retry::DRAIN_LISTING_LIMIT,
                false => retry::LISTING_LIMIT,
            },
            cancel,
            leaves_behind: tuning.strategy.leaves_behind,
            judge: &judge,
            group: self.group,
        };
        freeze.run(source, &mut self.phases, || {
            downtime.map(|own| Limit::new(cancel, own)).transpose()
        })
    }
}
