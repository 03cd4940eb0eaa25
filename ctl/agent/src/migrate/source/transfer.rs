// SPDX-License-Identifier: GPL-2.0
//! The source's phases from the freeze until the destination is ready.

use crate::machine::Captured;
use crate::machine::Source;
use crate::migrate::causes::reason_or;
use crate::migrate::private_copies;
use crate::migrate::source::Admitted;
use crate::migrate::source::Peer;
use crate::migrate::source::SourceRun;
use crate::migrate::source::Transferred;
use crate::migrate::source::Tuning;
use crate::options::for_size;
use crate::peer;
use crate::peer::connect_for;
use crate::survey::Survey;
use pmig_core::phase::Phase;
use pmig_memory::postcopy::server::PageServer;
use pmig_net::link::Link;
use pmig_net::transport::Connection;
use pmig_proto::Capture;
use pmig_proto::Failure;
use pmig_proto::PagesSent;
use pmig_proto::Progress;
use pmig_proto::Purpose;
use pmig_proto::Ready;
use pmig_proto::Wanted;
use pmig_sys::kernel::PageTotals;

impl SourceRun<'_> {
    /// Runs the phases from the freeze to the rebuild. Takes the `server` if memory is left for post-copy.
    pub(super) fn stop_and_copy(
        &mut self,
        source: &mut dyn Source,
        (peer, pages): (&Peer, &dyn Connection),
        server: &mut Option<PageServer>,
        admitted: &Admitted,
        tuning: Tuning,
    ) -> Result<Transferred, Failure> {
        self.wait_for_group()?;
        let plan = &admitted.plan;
        let held = self.hold(source, plan, tuning, &peer.welcome.facts)?;

        self.ensure_within_limit(plan, tuning, &held)?;
        let totals = self.transfer(source, (&peer.link, pages), &held.captured, admitted)?;
        let server = source
            .memory()?
            .and_then(|memory| Some(server.take()?.serve(memory)));
        let ready = self.rebuild(&peer.link, &admitted.survey)?;
        // Until all are ready, a cancellation and the limit of the downtime still count.
        self.wait_for_group()?;
        self.ensure_within_limit(plan, tuning, &held)?;
        Ok(Transferred {
            server,
            held,
            totals,
            ready,
        })
    }

    pub(super) fn make_server(&self, link: &Link) -> Result<PageServer, Failure> {
        let address = self.address_of(link);
        let purpose = Purpose::Memory(self.migration);
        let server = PageServer::new(|| connect_for(self.agent, &address, purpose, self.cancel));
        server.map_err(|failure| reason_or(self.cancel, failure))
    }

    fn transfer(
        &mut self,
        source: &mut dyn Source,
        (link, pages): (&Link, &dyn Connection),
        captured: &Captured,
        admitted: &Admitted,
    ) -> Result<PageTotals, Failure> {
        let (agent, renumbering, data) = (self.agent, &admitted.renumbering, &mut self.data);
        self.phases.run(Phase::Transfer, |phases| {
            let shares_data = admitted
                .plan
                .member
                .as_ref()
                .is_some_and(|member| member.shares_data);
            if shares_data {
                // No member opens its files on the destination before all data is complete.
                data.begin_last_round(self.group.exchange(&captured.records, self.cancel)?);
                data.end_last_round()?;
                data.place(agent, link)?;
                self.group.agree(true, self.cancel)?;
            } else {
                data.begin_last_round([&captured.records[..]]);
            }
            let records = renumbering.capture(&captured.records)?;
            let length = records.len() as u64;
            link.send(&Capture {
                length,
                memory_bytes: captured.memory_bytes,
                offers_files: captured.offers_files,
            })?;
            link.send_records(&records)?;
            if !shares_data {
                data.end_last_round()?;
            }
            let mut copied = 0;
            if admitted.has_private_copies {
                copied = private_copies::serve(agent, link, &captured.records, &renumbering.map)?;
            }
            let wanted = captured
                .offers_files
                .then(|| peer::receive_announced::<Wanted>(agent, link))
                .transpose()?;
            let total = captured.memory_bytes;
            let mut progress = |sent: PageTotals| {
                phases.report(Progress::Bytes {
                    done: sent.bytes,
                    total,
                })
            };
            let mut totals = source.transfer(wanted.as_deref(), pages, &mut progress)?;
            totals.bytes += copied;
            link.send(&PagesSent {
                pages: totals.pages,
            })?;
            Ok(totals)
        })
    }

    fn rebuild(&mut self, link: &Link, survey: &Survey) -> Result<Ready, Failure> {
        let limit = for_size(
            self.agent.options.step_limit,
            survey.memory_bytes,
            &survey.records,
        );
        self.phases.run(Phase::Rebuild, |_| link.receive(limit))
    }
}
