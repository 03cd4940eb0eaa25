// SPDX-License-Identifier: GPL-2.0
//! Commits the destination's session, which parks the processes.

use crate::host::common::failure;
use crate::host::destination::hold_session;
use crate::host::destination::HostDestination;
use crate::host::destination::VesselSession;
use crate::host::parked::unrecorded;
use crate::host::parked::HostParked;
use crate::machine::Destination;
use crate::machine::Machine;
use pmig_files::undo_log::UndoLog;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::Role;
use pmig_resources::undo;
use pmig_runtime::runtime::Entries;
use pmig_state::capture::leftovers::Leftovers;
use pmig_switchover::Workloads;
use pmig_ties::transition::Transition;
use std::io;

impl HostDestination {
    /// See [`Destination::commit`].
    pub(super) fn park(mut self) -> Result<HostParked, Failure> {
        let pid = self.pid();
        let mut undo_log = std::mem::take(&mut self.copies)
            .into_ledger()
            .map_err(failure(FailureCode::RestoreFailed))?;
        let ties = self.machine.transition(self.migration, Role::Destination);
        if let Err(failure) = self.hand_over(&mut undo_log, &ties) {
            undo::discard(&mut undo_log);
            ties.disown_client(pid);
            ties.before_kill();
            return Err(failure);
        }
        let VesselSession {
            kernel,
            session,
            mut restorer,
        } = self.vessels;
        let (pids, staged) = (restorer.pids(&self.tree), std::mem::take(restorer.staged()));
        let deferred_close = restorer.take_deferred_close();
        restorer.release();
        self.takeover.keep();
        if let Some(deputy) = self.deputy {
            deputy.keep();
        }
        if let Some(group) = self.group {
            group.release();
        }
        if let Some(created) = &self.arrival.container {
            created.release();
        }
        Ok(HostParked {
            machine: self.machine.clone(),
            kernel,
            session,
            pid,
            pids,
            is_prepared: false,
            arrives: true,
            supervisor: undo_log.runtime_entries(),
            late_clients: None,
            unrecorded: unrecorded(&self.tree).filter(|_| !self.is_restore),
            undo_log,
            leftovers: Leftovers::of(&self.tree),
            view: self.options.surroundings.map(|own| own.view.clone()),
            postcopy_receiver: self.postcopy_receiver,
            departing: None,
            ties,
            file_client: self.linked_client,
            tracked: Vec::new(),
            spent: Some(Box::new((
                self.streams,
                staged,
                self.ahead,
                self.spare,
                self.scope,
                self.arrival.container,
                deferred_close,
            ))),
        })
    }

    /// Makes all that the processes need outlive this agent, and commits the session.
    fn hand_over(&mut self, undo_log: &mut UndoLog, ties: &Transition) -> Result<(), Failure> {
        let restorer = &mut self.vessels.restorer;
        let job = self
            .machine
            .job(None, &self.tree, |index| restorer.pid(index));
        let mut supervisor = Entries::default();
        let entered = self
            .arrival
            .guards
            .iter_mut()
            .try_for_each(|guard| guard.commit(&job, &mut supervisor));
        undo_log.set_runtime_entries(supervisor);
        entered.map_err(failure(FailureCode::SystemError))?;
        if let Some(((unit, _), state)) = undo_log
            .service
            .as_ref()
            .zip(self.machine.state_directory())
        {
            let found = Workloads::new(state).is_suspended(unit);
            undo_log.is_suspended =
                found.map_err(pmig_proto::system_error("the record of the service"))?;
        }
        undo_log.scope = self.group.as_ref().and_then(|group| {
            let limits = self.tree.groups.first()?.settings.clone();
            Some((group.scope()?, limits))
        });
        restorer
            .hand_over(&self.tree, undo_log)
            .map_err(failure(FailureCode::RestoreFailed))?;
        self.record_relays(ties)
            .map_err(pmig_proto::system_error("the record of the relay"))?;
        let VesselSession {
            kernel, session, ..
        } = &mut self.vessels;
        if let Some(receiver) = &self.postcopy_receiver {
            receiver.keep(kernel.as_mut(), *session)?;
        }
        hold_session(&self.tree)?;
        Ok(kernel.commit(*session)?)
    }

    /// Records the homefs client and the proxy.
    fn record_relays(&self, ties: &Transition) -> io::Result<()> {
        let (restorer, pid) = (&self.vessels.restorer, self.pid());
        if let Some((client, table)) = self.linked_client.as_ref().zip(self.machine.ties.as_ref()) {
            let all = self.tree.processes.iter().enumerate();
            let members: Vec<_> = all
                .filter_map(|(index, image)| Some((image.pid(), restorer.pid(index)?)))
                .collect();
            client.keep(table, pid, &members)?;
        }
        let Some((proxy, image)) = restorer.proxy().zip(self.tree.ties.image.as_ref()) else {
            return Ok(());
        };
        let root = self
            .tree
            .place_of(image.job.pid)
            .and_then(|index| restorer.pid(index));
        let (root, source) = root
            .zip(self.source.as_ref())
            .ok_or(io::ErrorKind::NotFound)?;
        ties.arrive((proxy, root), image, source, self.proxy_intent.as_ref())
    }

    /// Records the proxy before the freeze, if the processes are prebuilt. That spares the pause two flushes.
    pub(super) fn intend_proxy(&mut self) -> Result<(), Failure> {
        let restorer = &self.vessels.restorer;
        if let Some((image, source)) = self.tree.ties.of_job().zip(self.source.as_ref())
            && let Some(proxy) = restorer.proxy()
            && let Some(root) = restorer.prebuilt_pid(image.job.pid)
        {
            let ties = self.machine.transition(self.migration, Role::Destination);
            self.proxy_intent = ties
                .intend_arrival([proxy.process.pid(), root], image, source)
                .map_err(pmig_proto::system_error("the record of the relay"))?;
        }
        Ok(())
    }
}
