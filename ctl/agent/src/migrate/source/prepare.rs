// SPDX-License-Identifier: GPL-2.0
//! The source's `prepare` phase.

use crate::machine::Rounds;
use crate::machine::Source;
use crate::migrate::causes::no_store;
use crate::migrate::causes::reason_or;
use crate::migrate::container_image;
use crate::migrate::data::departure::DataDeparture;
use crate::migrate::private_copies;
use crate::migrate::source::precopy;
use crate::migrate::source::Peer;
use crate::migrate::source::SourceRun;
use crate::options::for_size;
use crate::peer;
use crate::peer::connect_for;
use crate::survey::Survey;
use crate::ties::forwarding::standby;
use pmig_core::phase::Phase;
use pmig_proto::Failure;
use pmig_proto::Prepare;
use pmig_proto::Prepared;
use pmig_proto::Purpose;
use pmig_proto::Wanted;
use pmig_state::earlier_peer;
use pmig_state::memory::page_store::PageStore;
use pmig_sys::kernel::PageTotals;

impl SourceRun<'_> {
    /// Prepares both sides, begins the pre-copy meanwhile, and sends a first copy of the files that the destination needs. Also returns the bytes
    /// copied, and whether the destination has room for pre-copy.
    pub(super) fn prepare(
        &mut self,
        peer: &Peer,
        survey: &Survey,
    ) -> Result<(Box<dyn Source>, u64, bool), Failure> {
        let (agent, cancel, migration) = (self.agent, self.cancel, self.migration);
        let address = self.address_of(&peer.link);
        let ahead = match self.strategy.sends_ahead && !self.strategy.needs_store {
            true => survey.memory_bytes,
            false => 0,
        };
        self.plan.destination = Some(self.address.clone());
        self.plan.is_ordered = ahead != 0 && peer::stages_memory(&peer.welcome.facts);
        self.plan.streams_log = container_image::streams_log(&peer.welcome.agent, &survey.records);
        let plan = &self.plan;
        let needs_store = self.strategy.needs_store;
        let (later, deadline) = (self.strategy.may_serve(), self.freeze_deadline());
        self.phases.run(Phase::Prepare, |phases| {
            // First, since it may take hours, in which the supervisor must work as usual.
            self.data = DataDeparture::begin(
                agent,
                (migration, plan),
                (&peer.link, &address),
                (survey, &self.renumbering.map),
                cancel,
            )?;
            self.data.converge(phases)?;
            // Not earlier: on the destination it could take the PID of a process that arrives.
            if survey.leaves_a_port() && earlier_peer::keeps_standby(&peer.welcome.agent) {
                self.standby = standby::begin(agent, migration, &self.address);
            }
            if let Some(member) = plan.grouped() {
                self.group.agree(true, cancel)?;
                // A member may mount the data of another, and its unit may start that of another unless that is fenced.
                self.data.place(agent, &peer.link)?;
                self.group.agree(true, cancel)?;
                // Containers may share volumes and networks.
                self.group.wait_for_turn(member.predecessors, cancel)?;
            }
            let copies = survey.copies;
            let store = plan.store.clone().filter(|_| needs_store);
            let page_store = store
                .as_ref()
                .map(|path| PageStore::make(path, migration).map_err(no_store(path)))
                .transpose()?;
            let mut source = agent.machine.source(migration, plan, survey, page_store)?;
            peer.link.send(&Prepare {
                clock_offset_ns: peer.clock_offset_ns,
                copies: copies.is_some(),
                container: source.container().len() as u64,
                ahead,
                later,
                store,
                streams: self.streams,
            })?;
            peer.link.send_records(source.container())?;
            let limit = for_size(
                agent.options.step_limit,
                survey.memory_bytes,
                &survey.records,
            );
            let head_start =
                match plan.is_ordered && earlier_peer::has_head_start(&peer.welcome.agent) {
                    true => peer.link.receive::<Wanted>(limit)?.length,
                    false => 0,
                };
            if head_start != 0 {
                let rounds = Rounds {
                    begun: &|number, bytes| self.meter.begin_round(phases, number, bytes),
                    cancel,
                    deadline,
                    slows_down: false,
                };
                let sent =
                    precopy::open_streams(agent, (&address, migration), None, self.streams, cancel)
                        .and_then(|pages| {
                            let progress =
                                &mut |sent: PageTotals| self.meter.advance(phases, sent.bytes);
                            source.head_start(
                                &self.pages.insert(pages).all,
                                (&rounds, head_start),
                                progress,
                            )
                        });
                sent.map_err(|failure| precopy::cause(agent, cancel, deadline, failure))?;
                self.meter.pause();
            } else if source.container().is_empty() && copies.is_none() && !self.has_private_copies
            {
                // After a long preparation, a firewall might have forgotten the idle connection.
                self.first_stream = Some(connect_for(
                    agent,
                    &address,
                    Purpose::Pages(migration),
                    cancel,
                ));
            }
            let mut copied = 0;
            if self.sends_image || plan.streams_log {
                copied = container_image::serve(agent, &peer.link, source.as_mut())?;
            }
            source.prepare()?;
            let prepared: Prepared = peer.link.receive(limit)?;
            self.group.end_turn();
            if self.has_private_copies {
                copied += private_copies::serve(
                    agent,
                    &peer.link,
                    &survey.records,
                    &self.renumbering.map,
                )?;
            }
            if copies.is_none() {
                return Ok((source, copied, prepared.ahead));
            }
            let wanted = peer::receive_wanted(agent, &peer.link)?;

            if !wanted.is_empty() {
                let mut send = || {
                    let purpose = Purpose::Copies(migration);
                    let pages = connect_for(agent, &address, purpose, cancel)?;
                    let lost = pmig_proto::system_error("the page connection");
                    let _guard = cancel.guard(pages.as_ref()).map_err(lost)?;
                    source.send_files(survey, &wanted, pages.as_ref())
                };
                copied += send().map_err(|failure| reason_or(cancel, failure))?;
            }
            Ok((source, copied, prepared.ahead))
        })
    }
}
