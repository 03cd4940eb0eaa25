// SPDX-License-Identifier: GPL-2.0
//! Finds the addresses that move with a workload, whichever connections it has.

use crate::host::machine::HostMachine;
use crate::machine::Machine;
use pmig_host::workload::Workload;
use pmig_proto::system_error;
use pmig_proto::Failure;
use pmig_resources::siblings;
use pmig_switchover::Workloads;
use std::net::IpAddr;

impl HostMachine {
    /// Returns the addresses on which its group listens, and those that a member has brought in a temporary drain.
    /// All members get the same answer.
    pub(super) fn addresses_of(&self, workload: &Workload) -> Result<Vec<IpAddr>, Failure> {
        let (group, failed) = (&workload.group, system_error("finding its addresses"));
        let mut all = siblings::addresses::of_group(group).map_err(&failed)?;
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
