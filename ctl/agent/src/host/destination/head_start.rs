// SPDX-License-Identifier: GPL-2.0
//! Lets pre-copy begin while this host prepares.
//!
//! Pages cannot be staged before their cgroup exists, because cgroup v2 never moves a charge. Until then they wait in a
//! [spool](pmig_net::transport::spool).

use crate::host::common::peer_tree;
use crate::host::machine::HostMachine;
use crate::plan::ArrivalPlan;
use pmig_proto::Failure;
use pmig_state::image::data;
use pmig_state::image::siblings;
use pmig_state::memory::precopy::receive::PrecopiedPages;
use pmig_state::memory::staging::vessels::StagingVessels;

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
