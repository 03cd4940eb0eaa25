// SPDX-License-Identifier: GPL-2.0

//! Describes the server's work as the members of one group.

use crate::api::reboot::Work;
use crate::host::common::members;
use crate::plan::CheckpointData;
use crate::plan::MemberPlan;
use crate::plan::Plan;
use crate::plumbing;
use pmig_discovery::Discovery;
use pmig_host::addresses;
use pmig_host::stored_process::Process;
use pmig_host::unit_name;
use pmig_host::workload::Workload;
use pmig_proto::system_error;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_runtime::adapters::RUNTIMES;
use pmig_runtime::lifecycle::kept::KeptContainer;
use pmig_runtime::lifecycle::unit::ContainerUnit;
use pmig_runtime::runtime::Supervised;
use pmig_runtime::systemd::boot;
use pmig_runtime::systemd::manager::properties;
use pmig_runtime::systemd::manager::word;
use pmig_runtime::systemd::service;
use pmig_runtime::systemd::triggers;
use pmig_runtime::targets;
use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

/// A running workload.
pub(super) struct Member {
    pub(super) first: Process,
    pub(super) discovery: Discovery,
    pub(super) container: Option<KeptContainer>,
}

/// Returns the addresses at which other hosts can reach this one.
pub(super) fn host_addresses() -> io::Result<BTreeSet<IpAddr>> {
    let is_routed = |address: &IpAddr| match address {
        IpAddr::V6(own) if own.is_unicast_link_local() => false,
        _ => !address.is_loopback(),
    };
    Ok(addresses::all()?
        .iter()
        .map(|found| found.address)
        .filter(is_routed)
        .collect())
}

impl Member {
    /// Describes `own`, which is among `all`.
    pub(super) fn of(own: &Work, all: &[Work]) -> Result<Self, Failure> {
        let (pids, mut found) = (members(&own.target)?, Supervised::default());
        let first = *pids
            .first()
            .ok_or_else(|| targets::no_processes(&own.target))?;
        for runtime in RUNTIMES {
            runtime.survey(&pids, &mut found)?;
        }
        if found.container.is_none() && found.services.is_empty() {
            require_no_second_start(&own.cgroup)?;
        }
        let member = |work: &Work| pmig_host::workload::Member {
            name: work.name.clone(),
            cgroup: work.cgroup.clone(),
        };
        let workload = Workload {
            name: own.name.clone(),
            group: all.iter().map(member).collect(),
            is_in_place: true,
            ..Workload::default()
        };
        let mut discovery = Discovery {
            workload,
            ..Discovery::default()
        };
        add_units(&mut discovery, &found, &pids).map_err(system_error("its unit"))?;
        Ok(Self {
            first: Process::of(first).map_err(|_| targets::no_processes(&own.target))?,
            discovery,
            container: found
                .container
                .map(|container| KeptContainer::of(&container.image)),
        })
    }

    /// Completes the plan of its checkpoint, with which the connections at `addresses` are saved.
    pub(super) fn plan(&self, mut plan: Plan, addresses: &BTreeSet<IpAddr>) -> Plan {
        plan.checkpoint_data = CheckpointData::Ignored;
        plan.request.addresses.extend(addresses);
        plan.member = Some(MemberPlan {
            name: self.discovery.workload.name.clone(),
            discovery: Some(self.discovery.clone()),
            ..MemberPlan::default()
        });
        plan
    }
}

/// Fails for a job in `cgroup` that a unit has left behind, and would start again at the boot.
fn require_no_second_start(cgroup: &str) -> Result<(), Failure> {
    let unit = unit_name::user_service(cgroup).map(|(name, _)| name);
    let unit = unit.or_else(|| {
        service::name_of(cgroup)
            .filter(|unit| !plumbing::restarts_at_reboot(unit))
            .map(str::to_owned)
    });
    match unit {
        Some(unit) if boot::starts(&unit).map_err(system_error("its unit"))? => {
            let text = format!("{unit} does not supervise it, and would start a second copy: make it the unit's main process");
            Err(Failure::new(FailureCode::NotMovable, text))
        }
        _ => Ok(()),
    }
}

/// Adds the units that a boot would start for the processes `pids`.
fn add_units(
    Discovery {
        workload, found, ..
    }: &mut Discovery,
    supervised: &Supervised,
    pids: &[u32],
) -> io::Result<()> {
    match (&supervised.container, &supervised.services[..]) {
        (Some(container), _)
            if container.image.odd.is_none() && container.image.engine.user().is_none() =>
        {
            found.extend(ContainerUnit::of(container, true, &mut Vec::new())?.assign(workload));
        }
        (None, [service])
            if word(&properties(Some(&service.name), "Transient")?, "Transient") != "yes" =>
        {
            workload.unit = Some(service.name.clone());
        }
        _ => {}
    }
    triggers::describe(workload, pids)
}
