// SPDX-License-Identifier: GPL-2.0
//! Lets pre-copy begin while this host prepares.
//!
//! Pages cannot be staged before their cgroup exists, because cgroup v2 never moves a charge. Until then they wait in a
//! [spool](pmig_net::transport::spool).

use crate::host::common::peer_tree;
use crate::host::destination::staging::Arrived;
use crate::host::destination::HostDestination;
use crate::host::machine::HostMachine;
use crate::host::streams::Stream;
use crate::plan::ArrivalPlan;
use pmig_image::data;
use pmig_image::siblings;
use pmig_memory::precopy::order::Order;
use pmig_memory::precopy::receive::PrecopiedPages;
use pmig_memory::staging::vessels::StagingVessels;
use pmig_net::transport::Connection;
use pmig_proto::Failure;
use pmig_proto::FailureCode;

/// See [`crate::machine::Machine::allows_head_start`].
pub(crate) fn is_allowed(
    machine: &HostMachine,
    plan: &ArrivalPlan<'_>,
    peer: &str,
) -> Result<bool, Failure> {
    let tree = peer_tree(plan.survey)?;
    // The members of a group prepare in turn.
    let is_alone = siblings::group(&tree).is_empty()
        && data::workload(&tree).is_none_or(|workload| workload.group.is_empty());
    Ok(is_alone
        && plan.allowance.memory() == u64::MAX
        && StagingVessels::suit(&tree, None)
        // Also if their cgroup turns out not to suit, and the pages have to be stored.
        && PrecopiedPages::has_room(plan.precopy_bytes)
        && !machine.page_cache.has_any_of(peer, &tree))
}

impl HostDestination {
    /// See [`crate::machine::Destination::receive_head_start`]. `connection` is the first page stream.
    pub(super) fn receive_first_round(
        &mut self,
        connection: &dyn Connection,
    ) -> Result<Arrived, Failure> {
        self.begin_staging()?;
        let most = self.allowance.memory();
        let new = || Arrived::new(PrecopiedPages::default(), most);
        let mut arrived = new();
        match self.vessels.restorer.staged().vessels {
            Some(_) => self.follow_orders(&mut arrived, connection)?,
            None => self.skip_first_round()?,
        }
        // Without them the source starts over, also if they were discarded just now.
        let stages = self.vessels.restorer.staged().vessels.is_some();
        Ok(if stages { arrived } else { new() })
    }

    /// Reads what was meant for staging vessels. The source sends those pages again when it hears that there are none.
    fn skip_first_round(&mut self) -> Result<(), Failure> {
        let nowhere = Arrived::new(PrecopiedPages::default(), 0).receiver;
        drop(nowhere.finish());
        loop {
            match self.next_order()? {
                Order::End => return self.streams.run(Stream::end_compression).map(drop),
                Order::Compress => self.streams.run(Stream::decompress).map(drop)?,
                Order::Pages(_) | Order::StagedPages(_) => {
                    self.receive_stored(&nowhere).map(drop)?
                }
                Order::Layout(_) => {}
                Order::Await | Order::Shmem(..) => {
                    let text = "a head start has only private memory";
                    return Err(Failure::new(FailureCode::ProtocolError, text));
                }
            }
        }
    }
}
