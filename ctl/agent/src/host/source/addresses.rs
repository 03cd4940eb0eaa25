// SPDX-License-Identifier: GPL-2.0
//! Finds the addresses that move with a workload, whichever connections it has.

use crate::host::machine::HostMachine;
use crate::machine::Machine;
use pmig_host::process::cgroup_of;
use pmig_host::process_tree::is_below;
use pmig_host::workload::Workload;
use pmig_proto::system_error;
use pmig_proto::Failure;
use pmig_runtime::targets;
use pmig_state::resources::siblings;
use pmig_switchover::Workloads;
use pmig_sys::gone::UnlessGone;
use std::net::IpAddr;

impl HostMachine {
    /// Returns the addresses on which its group listens, those that `[addresses]` gives to a member, and those that a member
    /// has brought in a temporary drain. All members get the same answer.
    pub(super) fn addresses_of(&self, workload: &Workload) -> Result<Vec<IpAddr>, Failure> {
        let (group, failed) = (&workload.group, system_error("finding its addresses"));
        let mut all = siblings::addresses::of_group(group).map_err(&failed)?;
        for (bearer, addresses) in self
            .config
            .read()?
            .addresses()
            .filter(|_| !group.is_empty())
        {
            for pid in targets::roots(bearer).map_err(&failed)? {
                let cgroup = cgroup_of(pid).unless_gone().map_err(&failed)?;
                if cgroup.is_some_and(|cgroup| {
                    group.iter().any(|member| is_below(&cgroup, &member.cgroup))
                }) {
                    all.extend(addresses);
                    break;
                }
            }
        }
        if let Some(workloads) = self.state_directory().map(Workloads::new) {
            for name in group
                .iter()
                .map(|member| &member.name)
                .chain([&workload.name])
            {
                let resident = workloads.resident(name).map_err(&failed)?;
                all.extend(
                    resident
                        .into_iter()
                        .filter(|own| own.returns_to.is_some())
                        .flat_map(|own| own.addresses),
                );
            }
        }
        Ok(all)
    }
}
