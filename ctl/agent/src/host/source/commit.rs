// SPDX-License-Identifier: GPL-2.0
//! Commits the source's session, which parks the processes.

use crate::host::common::failure;
use crate::host::parked::unrecorded;
use crate::host::parked::HostParked;
use crate::host::source::frozen::Frozen;
use crate::host::source::moving_addresses;
use crate::host::source::HostSource;
use crate::host::source::SourceMemory;
use crate::machine::Source;
use pmig_host::addresses;
use pmig_host::addresses::InterfaceAddress;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::Role;
use pmig_resources::undo;
use pmig_runtime::adapters;
use pmig_runtime::lifecycle::supervisor::LateClients;
use pmig_runtime::runtime::Entries;
use pmig_runtime::runtime::Event;
use pmig_ties::transition::Transition;
use pmig_wire::inet::OUTSIDE;

impl HostSource {
    /// See [`Source::commit`].
    pub(super) fn park(mut self) -> Result<HostParked, Failure> {
        self.prepare()?;
        let late_clients = self.late_clients();
        if self.plan.protects_clients || self.plan.protects_parent() {
            late_clients
                .iter()
                .try_for_each(LateClients::require_none)
                .map_err(pmig_proto::system_error("the container"))?;
        }
        self.undo_log.leaving = self.leaving_addresses()?;
        let mut supervisor = Entries::default();
        let job = self.machine.job(None, &self.survey, |_| None);
        let mut guards = self.departure.guards.iter_mut();
        if let Err(error) = guards.try_for_each(|guard| guard.commit(&job, &mut supervisor)) {
            adapters::notify(Event::Thawed, &mut supervisor);
            return Err(failure(FailureCode::SystemError)(error));
        }
        if self
            .survey
            .container
            .as_ref()
            .is_some_and(|own| own.is_attached)
        {
            supervisor.attached_to = self.plan.destination.as_ref().map(ToString::to_string);
        }
        self.undo_log.set_runtime_entries(supervisor.clone());
        let ties = self.machine.transition(self.frozen.migration, Role::Source);
        let recorded = self.record(&ties);
        adapters::notify(Event::Committing, &mut supervisor);
        let Frozen {
            mut kernel,
            session,
            pids,
            ..
        } = self.frozen;
        if let Err(failure) = recorded.and_then(|()| Ok(kernel.commit(session)?)) {
            undo::discard(&mut self.undo_log);
            ties.after_thaw();
            adapters::notify(Event::Thawed, &mut supervisor);
            return Err(failure);
        }
        let SourceMemory {
            tracked,
            shmem,
            streams,
            departing,
            ..
        } = self.memory;
        Ok(HostParked {
            machine: self.machine,
            kernel,
            session,
            pid: pids.first().copied().unwrap_or(0),
            pids,
            is_prepared: false,
            arrives: false,
            supervisor,
            late_clients,
            unrecorded: unrecorded(&self.survey).filter(|_| !self.plan.is_checkpoint()),
            undo_log: self.undo_log,
            leftovers: self.leftovers,
            view: None,
            postcopy_receiver: None,
            departing: Some(departing),
            ties,
            file_client: None,
            tracked,
            spent: Some(Box::new((streams, shmem, self.files.deltas, self.survey))),
        })
    }

    fn late_clients(&self) -> Option<LateClients> {
        Some(LateClients {
            container: self.departure.container.clone()?,
            has_launcher: pmig_image::data::workload(&self.survey)
                .is_some_and(|workload| workload.launcher.is_some()),
            idle_at: self.departure.idle_at,
        })
    }

    /// Returns the addresses that this host gives up. Most of those in a private network namespace belong to that.
    fn leaving_addresses(&self) -> Result<Vec<InterfaceAddress>, Failure> {
        let moving = moving_addresses(&self.survey).iter();
        let moving: Vec<_> = moving
            .filter(|one| self.survey.network.is_none() || one.flags.get() & OUTSIDE != 0)
            .collect();
        if moving.is_empty() || !pmig_image::siblings::assigns_addresses(&self.survey) {
            return Ok(Vec::new());
        }
        let mut here = addresses::all().map_err(pmig_proto::system_error("addresses"))?;
        here.retain(|one| {
            let address = pmig_image::inet::to_wire(one.address);
            moving
                .iter()
                .any(|moved| (moved.family.get(), moved.address) == address)
        });
        Ok(here)
    }

    /// Makes what the commit changes outlive this agent: the undo log, the ties and the file server.
    fn record(&mut self, transition: &Transition) -> Result<(), Failure> {
        let (ties, export, log) = (self.ties.take(), self.export.take(), &self.undo_log);
        let has_supervisor = log.left_container.is_some() || log.departs.is_some();
        if has_supervisor || !log.leaving.is_empty() || !log.unplugged.is_empty() {
            log.write().map_err(failure(FailureCode::SystemError))?;
        }
        ties.map_or(Ok(()), |own| own.commit(transition))?;
        if let Some(forwarding) = self.forwarding.take() {
            forwarding.commit(&mut self.frozen, &self.plan)?;
        }
        export.map_or(Ok(()), |own| {
            own.keep()
                .map_err(pmig_proto::system_error("the file server"))
        })
    }
}
