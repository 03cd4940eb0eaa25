// SPDX-License-Identifier: GPL-2.0
//! The pre-copy phase on the source.

use crate::agent::Agent;
use crate::machine::Rounds;
use crate::machine::Route;
use crate::migrate::causes::reason_or;
use crate::migrate::page_link::PageLink;
use crate::migrate::phases::Phases;
use crate::migrate::source::EarlyStreams;
use crate::migrate::source::Peer;
use crate::migrate::source::Preparation;
use crate::migrate::source::SourceRun;
use crate::migrate::source::Tuning;
use crate::peer::connect_for;
use crate::plan::Plan;
use pmig_core::phase::Phase;
use pmig_memory::strategy;
use pmig_net::cancel::Cancel;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::Connection;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_proto::Precopied;
use pmig_proto::Purpose;
use pmig_sys::kernel::PageTotals;
use std::time::Duration;

/// Opens `count` page streams, of which the `first` may be open already.
pub(super) fn open_streams(
    agent: &Agent,
    (address, migration): (&PeerAddress, MigrationId),
    first: Option<Result<Box<dyn Connection>, Failure>>,
    count: u8,
    cancel: &Cancel,
) -> Result<PageLink, Failure> {
    let connect = |purpose| connect_for(agent, address, purpose, cancel);
    let first = first.unwrap_or_else(|| connect(Purpose::Pages(migration)))?;
    let others = (1..count).map(|_| connect(Purpose::Stripes(migration)));
    PageLink::new(first, others, cancel)
}

/// Returns the root cause of a failure of rounds whose freezes had this `deadline`.
pub(super) fn cause(
    agent: &Agent,
    cancel: &Cancel,
    deadline: Duration,
    failure: Failure,
) -> Failure {
    match failure.code {
        FailureCode::FreezeFailed if deadline < agent.options.freeze_deadline => Failure {
            code: FailureCode::DowntimeExceeded,
            ..failure
        },
        _ => reason_or(cancel, failure),
    }
}

impl SourceRun<'_> {
    /// Opens the page streams, and pre-copies memory if the strategy does that and the destination has room. Returns what
    /// was sent, the streams, and how the rest is sent.
    pub(super) fn precopy(
        &mut self,
        Peer { link, .. }: &Peer,
        plan: &Plan,
        prepared: &mut Preparation,
        early: EarlyStreams,
        planned: Tuning,
    ) -> Result<(PageTotals, PageLink, Tuning), Failure> {
        let (agent, cancel, migration) = (self.agent, self.cancel, self.migration);
        let (address, deadline) = (self.address_of(link), self.freeze_deadline(plan));
        let mut strategy = planned.strategy;
        if !prepared.has_room && strategy.sends_ahead && !strategy.needs_store {
            strategy = match strategy.leaves_behind {
                Some(_) => strategy::POST_COPY,
                None => strategy::STOP_AND_COPY,
            };
        }
        let (source, meter) = (prepared.source.as_mut(), &prepared.meter);

        let has_store = strategy.needs_store && plan.request.store.is_some();
        let send = |phases: &Phases<'_>| {
            let open =
                |first| open_streams(agent, (&address, migration), first, planned.streams, cancel);
            let pages = match early {
                EarlyStreams::None => open(None)?,
                EarlyStreams::First(first) => open(Some(first))?,
                EarlyStreams::All(pages) => pages,
            };
            let begun = |number, bytes| meter.begin_round(phases, number, bytes);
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
            let sent =
                source.precopy(route, rounds, &mut |sent| meter.advance(phases, sent.bytes))?;
            // Later pages are not compressed, so the rate is based on the bytes on the wire.
            meter.bytes.set(sent.bytes);
            // Wait before the freeze, so that data in flight and the start of the receiving threads add no downtime.
            let received: Precopied = link.receive(agent.options.step_limit)?;
            if strategy.sends_ahead
                && received != Precopied::Pages(sent.pages)
                && !strategy.needs_store
            {
                source.forget_precopy();
            }
            // While the rounds of its data still run.
            self.group.agree(true, cancel)?;
            source.wait_until_idle()?;
            self.group.agree(true, cancel)?;
            self.data.before_freeze(phases)?;
            Ok((sent, pages))
        };
        let (sent, pages) = self.phases.run(Phase::Precopy, |phases| {
            send(phases).map_err(|failure| cause(agent, cancel, deadline, failure))
        })?;
        let rate = meter.rate();
        let strategy = rate.map_or(strategy, |rate| {
            strategy.for_link(rate, plan.request.max_downtime)
        });
        Ok((
            sent,
            pages,
            Tuning {
                strategy,
                rate,
                ..planned
            },
        ))
    }
}
