// SPDX-License-Identifier: GPL-2.0
//! What this host is to forward for a service or container that leaves it.

use crate::host::machine::HostMachine;
use crate::host::source::frozen::Frozen;
use crate::machine::Machine;
use crate::plan::Plan;
use pmig_host::addresses;
use pmig_host::found::Found;
use pmig_image::data;
use pmig_image::tree::Tree;
use pmig_proto::system_error;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::HomeMode;
use pmig_proto::MigrationId;
use pmig_relay::spec::Endpoint;
use pmig_resources::ties::deputy;
use pmig_resources::ties::forwarding::capture;
use pmig_resources::ties::forwarding::capture::Circumstances;
use pmig_resources::ties::forwarding::capture::ForwardingPlan;
use pmig_resources::ties::forwarding::port::Port;
use pmig_runtime::container::image::ContainerImage;
use pmig_runtime::lifecycle::ports;
use pmig_runtime::systemd::manager;
use pmig_switchover::Workloads;
use pmig_sys::process::copy_descriptor;
use pmig_sys::setns;
use pmig_ties::forwarding::inlet;
use pmig_ties::forwarding::transition;
use pmig_ties::forwarding::transition::Intent;
use pmig_ties::forwarding_table::OutletRecord;
use pmig_ties::forwarding_table::WorkloadId;
use pmig_ties::table::TieTable;
use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;

const RECORD: &str = "the record of the forwarding";

#[derive(Debug)]
pub(super) struct SourceForwarding {
    table: Arc<TieTable>,
    workload: WorkloadId,
    circumstances: Circumstances,
    plan: ForwardingPlan,
    intent: Option<Intent>,
}

impl SourceForwarding {
    /// Returns `None` unless `survey` is a workload that goes to another host.
    pub(super) fn of(
        machine: &HostMachine,
        plan: &Plan,
        survey: &Tree,
        container: Option<&ContainerImage>,
    ) -> Result<Option<Self>, Failure> {
        let workload = data::workload(survey).filter(|_| !plan.is_checkpoint());
        let (Some(workload), Some(table), Some(state)) =
            (workload, &machine.ties, machine.state_directory())
        else {
            return Ok(None);
        };
        let resident = Workloads::new(state)
            .resident(&workload.name)
            .map_err(system_error("the record of the workload"))?;
        let is_visitor = resident.is_some_and(|resident| resident.returns_to.is_some());
        let unavailable = match deputy::is_forbidden() {
            true => Some("kernel.yama.ptrace_scope is 3 on this host".to_owned()),
            false => pmig_relay::program::open()
                .err()
                .map(|error| format!("this host cannot open pmig-relay: {error}")),
        };
        let mode = match plan.home() {
            _ if unavailable.is_some() => HomeMode::Never,
            // No connection keeps a visitor from going home.
            HomeMode::Drain if is_visitor => HomeMode::Temporary,
            mode => mode,
        };
        // Its filter would not see the clients of another host.
        let unit = workload
            .unit
            .as_deref()
            .filter(|_| container.is_none() && !survey.inet_sockets.is_empty());
        let triggers = workload
            .triggers
            .iter()
            .map(|trigger| trigger.name.as_str());
        let sockets = triggers.filter(|name| unit.is_some() && name.ends_with(".socket"));
        let mut is_filtered = false;
        for name in sockets.chain(unit) {
            let denied = manager::properties(Some(name), "IPAddressDeny")
                .map_err(system_error("the unit"))?;
            is_filtered |= denied.values().any(|list| !list.is_empty());
        }
        let published = container
            .map(ports::published_tcp)
            .transpose()
            .map_err(system_error("the published ports"))?;
        let published = published.unwrap_or_default();
        let described = workload.surroundings.iter().flat_map(|own| &own.ports);
        let firewalled = described.filter(|port| port.protocol == "tcp" && !port.is_forwardable);
        let here =
            setns::outside(addresses::all).map_err(system_error("the addresses of this host"))?;
        Ok(Some(Self {
            table: table.clone(),
            workload: workload.into(),
            circumstances: Circumstances {
                mode,
                keeps_ports: mode != HomeMode::Never && !is_visitor,
                unavailable,
                is_filtered,
                addresses: here.iter().map(|own| own.address).collect(),
                published,
                firewalled: firewalled.map(|port| port.address).collect(),
                ..Circumstances::default()
            },
            plan: ForwardingPlan::default(),
            intent: None,
        }))
    }

    /// See [`capture::lift`]. Returns the notes.
    pub(super) fn lift(&mut self, tree: &mut Tree, is_frozen: bool) -> Result<Vec<Found>, Failure> {
        let failed = |error: io::Error| {
            Failure::new(
                FailureCode::CaptureFailed,
                format!("cannot describe the connections that stay: {error}"),
            )
        };
        self.circumstances.is_frozen = is_frozen;
        self.circumstances.forwarded =
            inlet::connections_of(&self.table, &self.workload).map_err(failed)?;
        let notes;
        (self.plan, notes) = capture::lift(tree, &self.circumstances).map_err(failed)?;
        Ok(notes)
    }

    /// Returns the ports of the last [`Self::lift`], unless that has found nothing to forward.
    pub(super) fn ports(&self) -> Option<Vec<Port>> {
        (self.plan != ForwardingPlan::default()).then(|| self.plan.ports.clone())
    }

    fn record(
        &self,
        (migration, pid): (MigrationId, u32),
        plan: &Plan,
    ) -> io::Result<OutletRecord> {
        let destination = plan
            .destination
            .clone()
            .ok_or(io::ErrorKind::NotConnected)?;
        Ok(OutletRecord::new(
            migration,
            self.workload.clone(),
            pid,
            destination,
        ))
    }

    /// Records the `ports` of the survey before the freeze, which spares the pause a flush unless they change.
    pub(super) fn intend(
        &mut self,
        of: (MigrationId, u32),
        plan: &Plan,
        ports: Vec<Port>,
    ) -> Result<(), Failure> {
        let record = self.record(of, plan);
        let intent = record.and_then(|record| Intent::write(self.table.clone(), record, ports));
        self.intent = Some(intent.map_err(system_error(RECORD))?);
        Ok(())
    }

    /// Has the module leave the relayed connections alone, and makes the plan outlive this agent.
    pub(super) fn commit(self, frozen: &mut Frozen, plan: &Plan) -> Result<(), Failure> {
        let failed = system_error(RECORD);
        if self.plan == ForwardingPlan::default() {
            return Ok(());
        }
        for (connection, holder) in &self.plan.connections {
            if matches!(connection.spec.endpoint, Endpoint::Tcp(_)) {
                let socket = copy_descriptor(*holder).map_err(&failed)?;
                frozen.kernel.stay(frozen.session, socket.as_fd())?;
            }
        }
        let pid = frozen.pids.first().copied().unwrap_or(0);
        let record = self
            .record((frozen.migration, pid), plan)
            .map_err(&failed)?;
        transition::depart(&self.table, record, self.plan, self.intent).map_err(failed)
    }
}
