// SPDX-License-Identifier: GPL-2.0
//! Tells the description and the comparison of a workload's surroundings what else runs on this host.

use crate::host::machine::HostMachine;
use crate::machine::Machine;
use crate::membership::candidates;
use crate::plumbing;
use pmig_discovery::surroundings;
use pmig_discovery::surroundings::Inhabitants;
use pmig_switchover::Workloads;
use pmig_sys::setns;
use std::io;

impl HostMachine {
    pub(super) fn inhabitants(&self) -> io::Result<Inhabitants> {
        let mut inhabitants = setns::outside(candidates::inhabitants)?;
        inhabitants.enabled = surroundings::enabled()?;
        inhabitants
            .enabled
            .retain(|unit| plumbing::role(unit).is_none());
        if let Some(workloads) = self.state_directory().map(Workloads::new) {
            inhabitants.residents = workloads.residents()?;
            let absent = workloads.absent()?.into_iter();
            inhabitants.absent = absent.map(|(workload, _)| workload).collect();
        }
        Ok(inhabitants)
    }
}
