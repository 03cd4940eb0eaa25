// SPDX-License-Identifier: GPL-2.0
//! The pre-copy phase on the source, which also measures the link's rate.

use crate::machine::Rounds;
use crate::machine::Route;
use crate::machine::Source;
use crate::migrate::causes::reason_or;
use crate::migrate::page_link::PageLink;
use crate::migrate::phases::Phases;
use crate::migrate::source::SourceRun;
use crate::peer::connect_for;
use pmig_core::phase::Phase;
use pmig_net::link::Link;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::PagesSent;
use pmig_proto::Progress;
use pmig_proto::Purpose;
use pmig_state::memory::strategy;
use pmig_sys::kernel::PageTotals;
use std::cell::Cell;
use std::time::Instant;

/// The minimum number of bytes for a meaningful rate.
const MIN_SAMPLE_BYTES: u64 = 4 << 20;

/// Measures the transfer rate from the start of the first round.
#[derive(Default)]
struct Meter {
    since: Cell<Option<Instant>>,
    bytes: Cell<u64>,
    /// What will have been sent at the end of this round.
    total: Cell<u64>,
}

impl Meter {
    /// Returns bytes per second, once enough has been sent.
    fn rate(&self) -> Option<f64> {
        let since = self
            .since
            .get()
            .filter(|_| self.bytes.get() >= MIN_SAMPLE_BYTES)?;
        Some(self.bytes.get() as f64 / since.elapsed().as_secs_f64())
    }
}

impl SourceRun<'_> {
    /// Opens the page streams, and pre-copies memory if the strategy does that and the destination `has_room`.
    pub(crate) fn precopy(
        &mut self,
        source: &mut dyn Source,
        link: &Link,
        has_room: bool,
    ) -> Result<(PageTotals, PageLink), Failure> {
        let (agent, cancel, migration) = (self.agent, self.cancel, self.migration);
        let (address, deadline) = (self.address_of(link), self.freeze_deadline());
        if !has_room && self.strategy.sends_ahead && !self.strategy.needs_store {
            self.strategy = match self.strategy.leaves_behind {
                Some(_) => strategy::POST_COPY,
                None => strategy::STOP_AND_COPY,
            };
        }
        let (strategy, streams, meter) = (self.strategy, self.streams, Meter::default());
        let opened = self.first_stream.take();
        let has_store = strategy.needs_store && self.plan.store.is_some();
        let send = |phases: &Phases<'_>| {
            let connect = |purpose| connect_for(agent, &address, purpose, cancel);
            let first = opened.unwrap_or_else(|| connect(Purpose::Pages(migration)))?;
            let others = (1..streams).map(|_| connect(Purpose::Stripes(migration)));
            let pages = PageLink::new(first, others, cancel)?;
            let begun = |number, bytes| {
                meter.total.set(meter.bytes.get() + bytes);
                meter.since.set(meter.since.get().or(Some(Instant::now())));
                let rate = meter.rate().map(|rate| rate as u64);
                phases.report(Progress::Round {
                    number,
                    bytes,
                    rate,
                });
            };
            let rounds = Rounds {
                begun: &begun,
                cancel,
                deadline,
                slows_down: strategy.slows_down,
            };
            let has_route = has_store || !strategy.needs_store;
            let rounds = (strategy.sends_ahead && has_route).then_some(&rounds);
            let route = Route::Host {
                streams: &pages.all,
                has_store,
            };
            let sent = source.precopy(route, rounds, &mut |sent| {
                meter.bytes.set(sent.bytes);
                let (done, total) = (sent.bytes, meter.total.get().max(sent.bytes));
                phases.report(Progress::Bytes { done, total });
            })?;
            // Later pages are not compressed, so the rate is based on the bytes on the wire.
            meter.bytes.set(sent.bytes);
            // Wait before the freeze, so that data in flight and the start of the receiving threads add no downtime.
            let received: PagesSent = link.receive(agent.options.step_limit)?;
            if strategy.sends_ahead && received.pages != sent.pages && !strategy.needs_store {
                source.forget_precopy();
            }
            // While the rounds of its data still run.
            self.group.agree(true, cancel)?;
            source.wait_until_idle()?;
            self.group.agree(true, cancel)?;
            self.data.before_freeze(phases)?;
            Ok((sent, pages))
        };
        let is_limited = deadline < agent.options.freeze_deadline;
        let sent = self.phases.run(Phase::Precopy, |phases| {
            send(phases).map_err(|failure: Failure| match failure.code {
                FailureCode::FreezeFailed if is_limited => Failure {
                    code: FailureCode::DowntimeExceeded,
                    ..failure
                },
                _ => reason_or(cancel, failure),
            })
        })?;
        self.rate = meter.rate();
        if let Some(rate) = self.rate {
            self.strategy = strategy.for_link(rate, self.plan.max_downtime);
        }
        Ok(sent)
    }
}
