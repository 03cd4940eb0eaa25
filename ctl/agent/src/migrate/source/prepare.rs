// SPDX-License-Identifier: GPL-2.0
//! The source's `prepare` phase.

use crate::machine::Rounds;
use crate::migrate::causes::no_store;
use crate::migrate::causes::reason_or;
use crate::migrate::container_image;
use crate::migrate::data::departure::DataDeparture;
use crate::migrate::private_copies;
use crate::migrate::source::meter::Meter;
use crate::migrate::source::precopy;
use crate::migrate::source::Admitted;
use crate::migrate::source::EarlyStreams;
use crate::migrate::source::Peer;
use crate::migrate::source::Preparation;
use crate::migrate::source::SourceRun;
use crate::migrate::source::Tuning;
use crate::options::for_size;
use crate::peer;
use crate::peer::connect_for;
use pmig_core::phase::Phase;
use pmig_memory::page_store::PageStore;
use pmig_proto::Failure;
use pmig_proto::HeadStart;
use pmig_proto::Prepare;
use pmig_proto::Prepared;
use pmig_proto::Purpose;
use pmig_proto::Wanted;
use pmig_sys::kernel::PageTotals;
use pmig_ties::forwarding::standby;
use std::io;

impl SourceRun<'_> {
    /// Prepares both sides, begins the pre-copy meanwhile, and sends a first copy of the files that the destination needs.
    pub(super) fn prepare(
        &mut self,
        peer: &Peer,
        admitted: &Admitted,
        Tuning {
            strategy, streams, ..
        }: Tuning,
    ) -> Result<(Preparation, EarlyStreams), Failure> {
        let Admitted {
            plan,
            survey,
            renumbering,
            ..
        } = admitted;
        let (agent, cancel, migration) = (self.agent, self.cancel, self.migration);
        let (address, deadline) = (self.address_of(&peer.link), self.freeze_deadline(plan));
        let precopy_bytes = match strategy.sends_ahead && !strategy.needs_store {
            true => survey.memory_bytes,
            false => 0,
        };
        let (meter, mut early) = (Meter::default(), EarlyStreams::None);
        let prepared = self.phases.run(Phase::Prepare, |phases| {
            // First, since it may take hours, in which the supervisor must work as usual.
            self.data = DataDeparture::begin(
                agent,
                (migration, plan),
                (&peer.link, &address),
                (survey, &renumbering.map),
                cancel,
            )?;
            self.data.converge(phases)?;
            // Not earlier: on the destination it could take the PID of a process that arrives.
            if let Some(table) = agent.machine.ties().filter(|_| survey.leaves_a_port()) {
                let (transport, address) = (agent.transport.clone(), self.address.clone());
                let call = move || peer::call(transport.as_ref(), &address, Purpose::Forwarding);
                let standby =
                    standby::begin(&table, migration, move || call().map_err(io::Error::other));
                self.retained.push(Box::new(standby));
            }
            if let Some(member) = &plan.member {
                self.group.agree(true, cancel)?;
                // A member may mount the data of another, and its unit may start that of another unless that is fenced.
                self.data.place(agent, &peer.link)?;
                self.group.agree(true, cancel)?;
                // Containers may share volumes and networks.
                self.group.wait_for_turn(member.predecessors, cancel)?;
            }
            let copies = survey.copies;
            let store = plan.request.store.clone().filter(|_| strategy.needs_store);
            let page_store = store
                .as_ref()
                .map(|path| PageStore::make(path, migration).map_err(no_store(path)))
                .transpose()?;
            let mut source = agent.machine.source(migration, plan, survey, page_store)?;
            peer.link.send(&Prepare {
                clock_offset_ns: peer.clock_offset_ns,
                copies: copies.is_some(),
                container: source.container().len() as u64,
                precopy_bytes,
                expects_postcopy: strategy.may_serve(),
                store,
                streams,
            })?;
            peer.link.send_records(source.container())?;
            let limit = for_size(
                agent.options.step_limit,
                survey.memory_bytes,
                &survey.records,
            );
            let head_start = match precopy_bytes {
                0 => 0,
                _ => peer.link.receive::<HeadStart>(limit)?.bytes,
            };
            if head_start != 0 {
                let rounds = Rounds {
                    begun: &|number, bytes| meter.begin_round(phases, number, bytes),
                    cancel,
                    deadline,
                    slows_down: false,
                };
                let sent =
                    precopy::open_streams(agent, (&address, migration), None, streams, cancel)
                        .and_then(|pages| {
                            let progress =
                                &mut |sent: PageTotals| meter.advance(phases, sent.bytes);
                            let sent =
                                source.head_start(&pages.all, (&rounds, head_start), progress);
                            early = EarlyStreams::All(pages);
                            sent
                        });
                sent.map_err(|failure| precopy::cause(agent, cancel, deadline, failure))?;
                meter.pause();
            } else if source.container().is_empty()
                && copies.is_none()
                && !admitted.has_private_copies
            {
                // After a long preparation, a firewall might have forgotten the idle connection.
                early = EarlyStreams::First(connect_for(
                    agent,
                    &address,
                    Purpose::Pages(migration),
                    cancel,
                ));
            }
            let mut copied = 0;
            if admitted.sends_image || survey.streams_log() {
                copied = container_image::serve(agent, &peer.link, source.as_mut())?;
            }
            source.prepare()?;
            let prepared: Prepared = peer.link.receive(limit)?;
            self.group.end_turn();
            if admitted.has_private_copies {
                copied +=
                    private_copies::serve(agent, &peer.link, &survey.records, &renumbering.map)?;
            }
            let wanted = match copies {
                Some(_) => peer::receive_announced::<Wanted>(agent, &peer.link)?,
                None => Vec::new(),
            };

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
            Ok(Preparation {
                source,
                copied_bytes: copied,
                has_room: prepared.has_room,
                meter,
            })
        });
        match prepared {
            Ok(prepared) => Ok((prepared, early)),
            Err(failure) => {
                self.retained.push(Box::new(early));
                Err(failure)
            }
        }
    }
}
