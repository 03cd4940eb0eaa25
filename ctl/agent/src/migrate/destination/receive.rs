// SPDX-License-Identifier: GPL-2.0
//! The destination's phases from `prepare` to `transfer`.

use crate::host::common::peer_tree;
use crate::machine::Captured;
use crate::machine::Destination;
use crate::machine::Received;
use crate::migrate::causes::no_store;
use crate::migrate::causes::reason_or;
use crate::migrate::container_image;
use crate::migrate::data;
use crate::migrate::destination::Admitted;
use crate::migrate::destination::DestinationRun;
use crate::migrate::destination::Preparation;
use crate::migrate::destination::STEP_LIMIT;
use crate::migrate::page_link::PageLink;
use crate::migrate::private_copies;
use crate::peer;
use crate::plan::ArrivalPlan;
use crate::policy::max_records;
use crate::registry::ActiveGuard;
use pmig_compat::facts::HostFacts;
use pmig_core::phase::Phase;
use pmig_memory::page_store::PageStore;
use pmig_memory::postcopy::receiver::POSTCOPY_CONNECTIONS;
use pmig_memory::strategy::MAX_STREAMS;
use pmig_net::cancel::Cancel;
use pmig_net::transport::spool::Spool;
use pmig_net::transport::Connection;
use pmig_proto::Capture;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::HeadStart;
use pmig_proto::ObstacleReport;
use pmig_proto::PagesSent;
use pmig_proto::Prepare;
use pmig_proto::Prepared;
use pmig_proto::Role;
use pmig_proto::StageData;
use pmig_proto::Wanted;
use pmig_resources::container::codec;
use pmig_runtime::container::transfer::Parts;
use pmig_runtime::container::transfer::Stream;
use pmig_runtime::lifecycle::data::relocate;
use pmig_vessels::pid_cursor::spare_pids;
use std::sync::mpsc::Receiver;
use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;
use std::time::Instant;

fn wait_for(
    connections: &Receiver<Box<dyn Connection>>,
    cancel: &Cancel,
) -> Result<Box<dyn Connection>, Failure> {
    let begin = Instant::now();
    loop {
        match connections.recv_timeout(Duration::from_millis(25)) {
            Ok(connection) => return Ok(connection),
            Err(RecvTimeoutError::Timeout) if begin.elapsed() < STEP_LIMIT => cancel.check()?,
            Err(_) => {
                return Err(Failure::new(
                    FailureCode::Timeout,
                    "the source sent no pages",
                ))
            }
        }
    }
}

fn accept_streams(
    active: &ActiveGuard<'_>,
    count: u8,
    cancel: &Cancel,
) -> Result<PageLink, Failure> {
    let first = wait_for(&active.pages, cancel)?;
    let others = (1..count.min(MAX_STREAMS)).map(|_| wait_for(&active.stripes, cancel));
    PageLink::new(first, others, cancel)
}

impl DestinationRun<'_> {
    /// If the head start fails, what was prepared is left in `failed`: its drop would break the page streams.
    pub(super) fn prepare(
        &mut self,
        admitted: &Admitted,
        failed: &mut Option<Box<dyn Destination>>,
    ) -> Result<Preparation, Failure> {
        let Admitted {
            survey,
            allowance,
            first,
            ..
        } = admitted;
        let (agent, link, migration) = (self.agent, self.link, self.migration);
        let (active, cancel) = (self.active, &self.cancel);
        self.phases.run(Phase::Prepare, |_| {
            let prepare: Prepare = match data::workload_of(survey)? {
                Some(mut workload) => {
                    first.parse::<StageData>()?;
                    if let Some(image) = codec::among(&survey.records) {
                        relocate(&image, &mut workload)
                            .map_err(pmig_proto::system_error("the container's data"))?;
                    }
                    // This host's helpers would take the PIDs of the workload, or of its group's next member.
                    let spare = || peer_tree(&survey.records).iter().for_each(spare_pids);
                    spare();
                    self.data
                        .begin(agent, (migration, &workload), (link, cancel), || {
                            wait_for(&active.copies, cancel)
                        })?;
                    self.data.receive(agent, link, |data| {
                        // The first copy may have taken hours.
                        spare();
                        data.install().map(drop)
                    })?
                }
                None => first.parse()?,
            };
            let staged = self.data.install()?;
            if prepare.store.is_some() && allowance.unprivileged.is_some() {
                let text = "the destination reads a page store only for root";
                return Err(Failure::new(FailureCode::Forbidden, text));
            }
            let container =
                link.receive_records(prepare.container, max_records(self.policy), STEP_LIMIT)?;

            // Open the store while this thread is still in the host's mount namespace.
            let page_store = prepare.store.as_deref().map(|store| {
                let found = PageStore::find(store, migration);
                found.map_err(no_store(store))
            });
            let page_store = page_store.transpose()?;
            let mut plan = ArrivalPlan {
                clock_offset_ns: prepare.clock_offset_ns,
                source: Some(self.peer.clone()),
                source_cpu: HostFacts::from_bytes(&self.hello.facts)
                    .ok()
                    .map(|facts| facts.cpu),
                precopy_bytes: prepare.precopy_bytes,
                expects_postcopy: prepare.expects_postcopy && prepare.store.is_none(),
                may_defer: prepare.expects_postcopy || prepare.store.is_some(),
                may_lose_pid: admitted.may_lose_pid,
                ..ArrivalPlan::new(migration, &survey.records, allowance)
            };
            let has_stream = admitted.lacks_image || survey.streams_log();
            if plan.precopy_bytes != 0 {
                // An image keeps the link busy, and ssh has buffers of its own.
                let is_wanted = !has_stream
                    && self.hello.port != 0
                    && agent.machine.allows_head_start(&plan, &self.identity)?;
                let spool = is_wanted
                    .then(|| Spool::reserve(prepare.precopy_bytes))
                    .flatten();
                let bytes = spool.as_ref().map_or(0, Spool::bytes);
                plan.has_head_start = spool.is_some();
                agent
                    .registry
                    .set_spool(migration, spool.map(|own| (own, prepare.streams)));
                link.send(&HeadStart { bytes })?;
            }
            let mut vessel = container_image::fetch(agent, link, has_stream, |stream| {
                let parts = Parts {
                    archive: &container,
                    staged: &staged,
                    stream: stream.map(|own| own as Stream<'_>),
                };
                agent.machine.destination(&plan, parts)
            })?;
            let prepared = vessel.prepare(&plan, page_store)?;
            if plan.has_head_start {
                let received = accept_streams(active, prepare.streams, cancel)
                    .and_then(|pages| vessel.receive_head_start(&self.retained.insert(pages).all));
                if let Err(failure) = received {
                    *failed = Some(vessel);
                    return Err(cancel.check().err().unwrap_or(failure));
                }
            }
            link.send(&prepared)?;
            if admitted.has_private_copies {
                private_copies::fetch(agent, link, |ask| vessel.fetch_private_copies(ask))?;
            }
            if prepare.copies {
                let wanted = vessel.wanted()?;
                peer::send_announced::<Wanted>(link, &wanted)?;
                if !wanted.is_empty() {
                    let mut receive = || {
                        let pages = wait_for(&active.copies, cancel)?;
                        let lost = pmig_proto::system_error("the page connection");
                        let _guard = cancel.guard(pages.as_ref()).map_err(lost)?;
                        vessel.receive_files(pages.as_ref())
                    };
                    receive().map_err(|failure| reason_or(cancel, failure))?;
                }
            }
            Ok(Preparation {
                vessel,
                request: prepare,
                answer: prepared,
                pages: self.retained.take(),
            })
        })
    }

    /// Accepts `streams` page connections, unless they are `opened`, and receives pre-copied memory if it is `prepared` to.
    pub(super) fn precopy(
        &mut self,
        vessel: &mut dyn Destination,
        opened: Option<PageLink>,
        streams: u8,
        prepared: Prepared,
    ) -> Result<PageLink, Failure> {
        let (link, active, cancel) = (self.link, self.active, &self.cancel);
        let receive = || {
            let accept = || accept_streams(active, streams, cancel);
            let pages = opened.map_or_else(accept, Ok)?;
            link.send(&vessel.precopy(&pages.all, prepared)?)?;
            Ok(pages)
        };
        self.phases.run(Phase::Precopy, |_| {
            receive().map_err(|failure| cancel.check().err().unwrap_or(failure))
        })
    }

    /// Waits for the records of the frozen processes.
    pub(super) fn freeze(&mut self) -> Result<Captured, Failure> {
        let link = self.link;
        self.phases.run(Phase::Freeze, |_| {
            let capture: Capture = self.data.receive(self.agent, link, |data| {
                data.complete()
                    .map_err(|failure| reason_or(&self.cancel, failure))
            })?;
            let records =
                link.receive_records(capture.length, max_records(self.policy), STEP_LIMIT)?;
            Ok(Captured {
                records,
                memory_bytes: capture.memory_bytes,
                offers_files: capture.offers_files,
                ..Captured::default()
            })
        })
    }

    pub(super) fn capture(
        &mut self,
        vessel: &mut dyn Destination,
        captured: &Captured,
        admitted: &Admitted,
    ) -> Result<(), Failure> {
        let (agent, link, migration) = (self.agent, self.link, self.migration);
        self.phases.run(Phase::Capture, |_| {
            // They may have changed since the offer.
            let odd = admitted
                .allowance
                .judge(&captured.records, captured.memory_bytes)?;
            if odd.iter().any(ObstacleReport::refuses) {
                return Err(Failure::not_movable(odd));
            }
            self.data
                .complete()
                .map_err(|failure| reason_or(&self.cancel, failure))?;
            match admitted.has_private_copies {
                true => {
                    private_copies::fetch(agent, link, |ask| vessel.build(captured, Some(ask)))?
                }
                false => vessel.build(captured, None)?,
            }
            let wanted = vessel.wanted()?;
            if captured.offers_files {
                peer::send_announced::<Wanted>(link, &wanted)?;
            } else if !wanted.is_empty() {
                let text = "the source does not send the files that it has offered";
                return Err(Failure::new(FailureCode::ProtocolError, text));
            }
            agent
                .registry
                .set_pid(migration, Role::Destination, vessel.pid());
            Ok(())
        })
    }

    /// Returns the connections for post-copy.
    pub(super) fn transfer(
        &mut self,
        vessel: &mut dyn Destination,
        pages: PageLink,
    ) -> Result<Vec<Box<dyn Connection>>, Failure> {
        let (link, cancel, active) = (self.link, &self.cancel, self.active);
        let limit = self.agent.options.step_limit;
        let mut receive = || {
            let Received {
                totals,
                needs_postcopy,
            } = vessel.transfer(pages.first())?;
            let sent: PagesSent = link.receive(limit)?;
            if sent.pages != totals.pages {
                let message = format!(
                    "{} pages were sent and {} received",
                    sent.pages, totals.pages
                );
                return Err(Failure::new(FailureCode::ProtocolError, message));
            }
            let count = if needs_postcopy {
                POSTCOPY_CONNECTIONS
            } else {
                0
            };
            (0..count)
                .map(|_| wait_for(&active.lines, cancel))
                .collect()
        };
        self.phases.run(Phase::Transfer, |_| {
            receive().map_err(|failure| cancel.check().err().unwrap_or(failure))
        })
    }
}
