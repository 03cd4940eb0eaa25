// SPDX-License-Identifier: GPL-2.0
//! Parked processes: frozen copies on this host, which the module holds until the commit decision is known.

use crate::clock::realtime_ns;
use crate::host::common::enter;
use crate::host::common::failure;
use crate::host::common::own_tree;
use crate::host::machine::HostMachine;
use crate::host::set_aside;
use crate::machine::Machine;
use crate::machine::Parked;
use crate::machine::Thawed;
use pmig_core::obstacle::source;
use pmig_files::stale_copies;
use pmig_files::undo_log::placement;
use pmig_files::undo_log::take_failures;
use pmig_files::undo_log::UndoLog;
use pmig_host::found::Found;
use pmig_host::process_tree;
use pmig_host::view::NamespaceView;
use pmig_image::data;
use pmig_image::tree::Tree;
use pmig_memory::page_cache::DepartingProcesses;
use pmig_memory::postcopy::receiver::PostcopyReceiver;
use pmig_memory::postcopy::receiver::PostcopyTransfer;
use pmig_memory::postcopy::request::ProcessMemory;
use pmig_memory::precopy::rounds::PrecopyProcess;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::ObstacleReport;
use pmig_resources::container;
use pmig_resources::inet;
use pmig_resources::netns;
use pmig_resources::undo;
use pmig_runtime::adapters;
use pmig_runtime::lifecycle::ownership;
use pmig_runtime::lifecycle::supervisor::LateClients;
use pmig_runtime::runtime::Entries;
use pmig_runtime::runtime::Event;
use pmig_runtime::systemd::departure;
use pmig_state::capture::leftovers::Leftovers;
use pmig_switchover::Outcome;
use pmig_switchover::Workloads;
use pmig_sys::deadline::Deadline;
use pmig_sys::kernel::Kernel;
use pmig_sys::process;
use pmig_ties::homefs::LinkedClient;
use pmig_ties::transition::Transition;
use std::fmt::Debug;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

/// How long to wait for killed processes to be reaped.
const REAP_LIMIT: Duration = Duration::from_secs(2);

/// Returns what must be removed after killing frozen processes that were adopted from an earlier agent.
pub(crate) fn leftovers(kernel: &mut dyn Kernel, pids: &[u32]) -> Leftovers {
    let tree = kernel.survey(pids).map_err(Failure::from);
    match tree.and_then(|records| own_tree(&records)) {
        Ok(mut tree) => Leftovers::found(&mut tree),
        // The decision on the processes must not depend on their litter.
        Err(error) => {
            tracing::error!(%error, ?pids, "cannot survey frozen processes: their IPC objects and cgroups will not be removed");
            Leftovers::default()
        }
    }
}

/// See [`HostParked::unrecorded`].
pub(crate) fn unrecorded(tree: &Tree) -> Option<String> {
    ownership::rootless_name(tree.container.as_ref()?).filter(|_| data::workload(tree).is_none())
}

/// Returns whether the module no longer has `session`.
pub(crate) fn is_gone(kernel: &mut dyn Kernel, session: u32) -> bool {
    kernel
        .status()
        .is_ok_and(|sessions| sessions.iter().all(|info| info.session != session))
}

/// Waits until the killed processes are reaped and their PIDs are free. A process that arrived with such a PID earlier
/// would get a PID namespace. The wait is bounded, since a parent may never reap its children.
fn wait_until_reaped(killed: &[(u32, OwnedFd)]) {
    let deadline = Deadline::after(REAP_LIMIT);
    for (_, pidfd) in killed {
        // procfs cannot tell, since a visitor's stand-in gets its PID at once.
        process::pidfd_wait_reaped(pidfd.as_fd(), deadline.left());
    }
}

/// Parked processes of this host that wait for the decision.
#[derive(Debug)]
pub(crate) struct HostParked {
    pub(crate) machine: HostMachine,
    pub(crate) kernel: Box<dyn Kernel>,
    pub(crate) session: u32,
    /// The first process.
    pub(crate) pid: u32,
    /// All processes.
    pub(crate) pids: Vec<u32>,
    /// Whether this host is the destination.
    pub(crate) arrives: bool,
    /// Whether [`Parked::prepare_thaw`] has succeeded.
    pub(crate) is_prepared: bool,
    /// The entries of their supervisor, which outlive those of the undo log.
    pub(crate) supervisor: Entries,
    /// Those of the container that leaves, unless an earlier agent has parked it.
    pub(crate) late_clients: Option<LateClients>,
    /// The name of the rootless container that they are, if it migrates without a switchover.
    pub(crate) unrecorded: Option<String>,
    /// The undo log, with the staged files that have yet to get their final names.
    pub(crate) undo_log: UndoLog,
    /// What is removed when they are killed.
    pub(crate) leftovers: Leftovers,
    /// Their namespaces, in which the staged files are renamed, if they differ from the host's.
    pub(crate) view: Option<Arc<NamespaceView>>,
    /// Fetches their missing pages in post-copy.
    pub(crate) postcopy_receiver: Option<PostcopyReceiver>,
    /// Moves their memory to the page cache once they run elsewhere.
    pub(crate) departing: Option<DepartingProcesses>,
    /// Their relay, if they have ties.
    pub(crate) ties: Transition,
    /// Their homefs client, if this agent has started it.
    pub(crate) file_client: Option<LinkedClient>,
    /// Their dirty trackers, which collapse huge pages again if they stay.
    pub(crate) tracked: Vec<PrecopyProcess>,
    /// What is no longer needed, but takes too long to drop during the downtime.
    pub(crate) spent: Option<Box<dyn Debug + Send>>,
}

impl HostParked {
    /// Gives the processes their addresses, files, relay and supervisor. The calling thread must be in their view.
    fn put_in_place(&mut self) -> Result<(), Failure> {
        // First, while nothing else has changed: without its addresses the process would be unreachable.
        let received = inet::undo::receive_addresses(&mut self.undo_log);
        received.map_err(failure(FailureCode::SystemError))?;
        let plugged = netns::undo::plug_in(&self.undo_log);
        plugged.map_err(failure(FailureCode::SystemError))?;
        placement::place_all(&mut self.undo_log).map_err(failure(FailureCode::RestoreFailed))?;
        // Processes that resume on the source have left no new stale copies.
        if self.arrives
            && let Err(error) =
                stale_copies::restore::record_stale_copies(self.pid, &self.undo_log.remnants)
        {
            tracing::warn!(%error, "cannot record the stale copies that the processes left on other hosts");
        }
        let activated = self.ties.before_thaw();
        activated.map_err(pmig_proto::system_error("the record of the relay"))?;
        adapters::notify(Event::Preparing, &mut self.supervisor);
        Ok(())
    }

    /// Settles the workload's data and fence, if it has any. Fails if the outcome cannot be recorded, so that the journal
    /// keeps it. Returns any other failure, which the agent will retry.
    fn switch_over(&self, runs_here: bool) -> io::Result<Option<io::Error>> {
        let Some(workloads) = self.machine.state_directory().map(Workloads::new) else {
            return Ok(None);
        };
        let (migration, role) = self.ties.key();
        let outcome = match runs_here == self.arrives {
            true => Outcome::Committed,
            false => Outcome::Aborted,
        };
        let report = |error: &io::Error| {
            self.ties.report(
                self.pid,
                &[format!("the switchover is not finished: {error}")],
            )
        };
        workloads
            .decide(migration, role, outcome)
            .inspect_err(report)?;
        let is_reloaded = self.arrives || self.supervisor.left_container.is_some();
        let finished = match is_reloaded && !runs_here {
            // The last reload for a standby, or for a container's unit, is over.
            true => workloads.recover(migration, role),
            false => workloads.finish(migration, role),
        };
        let arrived = self.supervisor.service.as_ref().filter(|_| runs_here);
        let finished =
            finished.and_then(|()| arrived.map_or(Ok(()), |(unit, _)| workloads.resume(unit)));
        let outdated = self
            .unrecorded
            .as_ref()
            .filter(|_| outcome == Outcome::Committed);
        let dropped = outdated.map_or(Ok(()), |name| workloads.drop_record(name));
        Ok(finished.and(dropped).err().inspect(report))
    }

    /// Ends the session with a deputy container, if a client stays attached. Returns whether it has.
    fn leave_deputy_container(&mut self) -> Result<bool, Failure> {
        let deputy = match container::deputy::execute(
            &self.supervisor,
            self.kernel.as_mut(),
            self.session,
            self.pid,
        ) {
            Ok(Some(deputy)) => deputy,
            Ok(None) => return Ok(false),
            Err(error)
                if !process_tree::is_ending(self.pid)
                    && !is_gone(self.kernel.as_mut(), self.session) =>
            {
                let text = format!("the container has left, but its client cannot stay attached: {error}; its old copy stays frozen until `kill -KILL {}`, which ends that client", self.pid);
                return Err(Failure::new(FailureCode::SystemError, text));
            }
            Err(error) => {
                tracing::error!(%error, "the client of a container cannot stay attached");
                self.supervisor.attached_to = None;
                adapters::notify(Event::Killing, &mut self.supervisor);
                return Ok(false);
            }
        };
        // Its relay removes it. Without one it stays, since a supervisor may restart a client that ends.
        self.supervisor.left_container = None;
        if let Err(error) = deputy.start() {
            let text = format!("the client of the container may be cut off, and waits until the container is removed on this host: {error}");
            self.ties.report(self.pid, &[text]);
        }
        Ok(true)
    }
}

impl Parked for HostParked {
    fn pid(&self) -> u32 {
        self.pid
    }

    fn confirm(&mut self) {
        adapters::notify(Event::Committed, &mut self.supervisor);
    }

    fn prepare_thaw(&mut self) -> Result<(), Failure> {
        let _view = enter(self.view.as_deref())?;
        self.put_in_place()?;
        self.is_prepared = true;
        Ok(())
    }

    fn thaw(&mut self, runs: &dyn Fn(Thawed)) -> Result<i64, Failure> {
        // `kill` has begun: its files may be set aside, and its checkpoint restored elsewhere.
        if self.undo_log.container.is_some() && self.undo_log.left_container.is_some() {
            let text = "the container has left and cannot resume here; if its checkpoint was moved away, put that back";
            return Err(Failure::new(FailureCode::NotResolvable, text));
        }
        let _view = enter(self.view.as_deref())?;
        if !self.is_prepared {
            self.put_in_place()?;
        }
        adapters::notify(Event::Thawing, &mut self.supervisor);
        // The source still has its copy. There, they must run in any case.
        match std::mem::take(&mut self.supervisor.failures).join("; ") {
            none if none.is_empty() => {}
            text if self.arrives => return Err(Failure::new(FailureCode::RestoreFailed, text)),
            text => self.ties.report(self.pid, &[text]),
        }
        placement::hide_backups(&self.undo_log);
        // Announce before packets are unblocked, so that the replies to the first ones come to this host.
        inet::undo::announce(&self.undo_log, self.kernel.as_mut());
        self.kernel.thaw(self.session)?;
        let thawed_at = realtime_ns();
        self.ties.after_thaw();
        runs(Thawed {
            at_ns: thawed_at,
            has_missing_pages: self.postcopy_receiver.is_some(),
        });
        if let Some(Err(error)) = self.file_client.take().map(|own| own.note_thaw()) {
            tracing::warn!(%error, "the homefs client does not hear of the thaw");
        }
        placement::confirm(&mut self.undo_log);
        // It holds the gate at which `exec` and the health checks of a container wait.
        self.spent = None;
        // The processes run, so a failure is only reported.
        let _ = self.switch_over(true);
        undo::settle(&mut self.undo_log);
        self.ties
            .report(self.pid, &take_failures(&mut self.undo_log));
        adapters::notify(Event::Thawed, &mut self.supervisor);
        Ok(thawed_at)
    }

    fn kill(&mut self) -> Result<Option<ObstacleReport>, Failure> {
        PrecopyProcess::release(std::mem::take(&mut self.tracked));
        (self.spent, self.file_client) = (None, None);
        if let Some((id, _)) = &self.supervisor.left_container {
            // If this agent dies, the next one removes the container.
            self.undo_log.doom(id.clone());
        }
        // Before the module unblocks packets: this host no longer knows the connections.
        netns::undo::release_addresses(&self.undo_log, process_tree::first_alive(self.pid));
        if self.arrives {
            self.machine.withdraw_volumes(self.ties.key().0);
        }
        let removal = self.machine.begin_removal(&self.supervisor)?;
        let cut_off = self.late_clients.as_ref().and_then(LateClients::note);
        adapters::notify(Event::Killing, &mut self.supervisor);
        if self.arrives && self.supervisor.departs.is_some() {
            // Their service no longer awaits them, and ends like one that has left.
            self.undo_log.set_runtime_entries(self.supervisor.clone());
        }
        match enter(self.view.as_deref()) {
            // Only on the destination: the source's undo log is discarded after the kill.
            Ok(_view) if self.arrives => {
                undo::discard(&mut self.undo_log);
                self.ties
                    .report(self.pid, &take_failures(&mut self.undo_log));
                if let Some(id) = self.supervisor.container_id() {
                    self.undo_log.volumes.clone_from(&self.supervisor.volumes);
                    self.undo_log.doom(id);
                }
            }
            Ok(_) => {}
            Err(error) => tracing::warn!(%error, "copies of files are left behind"),
        }
        if let Some(departing) = self.departing.take() {
            departing.remember();
        }
        // They are parked or zombies, so their PIDs have not been reused.
        let open = |pid: &u32| Some((*pid, process::pidfd_open(*pid).ok()?));
        let mut killed: Vec<(u32, OwnedFd)> = self.pids.iter().filter_map(open).collect();
        self.ties.disown_client(self.pid);
        let recalled = self.ties.before_kill();
        let deputy = match self.leave_deputy_container()? {
            true => Some(self.pid),
            false => self.ties.leave_deputy(self.kernel.as_mut(), self.session)?,
        };
        killed.retain(|(pid, _)| Some(*pid) != deputy.or(recalled));
        match deputy.map_or_else(|| self.kernel.kill(self.session), |_| Ok(())) {
            Err(error) if is_gone(self.kernel.as_mut(), self.session) => {
                tracing::debug!(%error, "the session had already ended");
            }
            result => result?,
        }
        self.ties.after_kill();
        wait_until_reaped(&killed);
        self.leftovers.remove();
        // A service's last reload is to read its fence. A container's data is in use until its removal.
        let departs = self.supervisor.departs.clone();
        let early = departs
            .filter(|_| self.supervisor.left_container.is_none())
            .map(|(name, _)| {
                departure::wait_until_stopped(&name);
                self.switch_over(false)
            });
        adapters::notify(Event::Killed, &mut self.supervisor);
        self.supervisor
            .failures
            .extend(cut_off.iter().map(|note| note.message.clone()));
        self.ties.report(self.pid, &self.supervisor.failures);
        let removal = removal.filter(|_| self.supervisor.left_container.is_some());
        let remains = removal.and_then(|removal| set_aside::report(removal.finish()));
        undo::discard(&mut self.undo_log);
        let unfinished = early
            .unwrap_or_else(|| self.switch_over(false))
            .map_err(pmig_proto::system_error("the record of the switchover"))?;
        let unfinished = unfinished.map(|error| Found::new(&source::DATA_REMAINS, error));
        Ok(remains.or(unfinished.or(cut_off).as_ref().map(Found::report)))
    }

    fn postcopy(self: Box<Self>) -> Option<Box<dyn PostcopyTransfer>> {
        let postcopy_receiver = self.postcopy_receiver?;
        postcopy_receiver.own(self.kernel, self.session);
        Some(Box::new(postcopy_receiver))
    }

    fn memory(&self) -> Result<ProcessMemory, Failure> {
        ProcessMemory::open(&self.pids).map_err(failure(FailureCode::CaptureFailed))
    }
}
