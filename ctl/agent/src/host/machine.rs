// SPDX-License-Identifier: GPL-2.0
//! The local machine: the module's device, the configuration and the state directory.

use crate::config::ConfigFile;
use crate::host::common::failure;
use crate::host::restart_probe;
use crate::machine::AnyMachine;
use crate::machine::Machine;
use nix::sched::CloneFlags;
use pmig_compat::facts::HostFacts;
use pmig_files::undo_log::placement;
use pmig_files::undo_log::take_failures;
use pmig_files::undo_log::UndoLog;
use pmig_host::view;
use pmig_image::tree::Tree;
use pmig_memory::page_cache::PageCache;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_proto::ObstacleReport;
use pmig_proto::Role;
use pmig_resources::inet;
use pmig_resources::undo;
use pmig_runtime::adapters;
use pmig_runtime::container::failures;
use pmig_runtime::runtime::Job;
use pmig_sys::kernel::Device;
use pmig_sys::kernel::Kernel;
use pmig_sys::kernel::SessionInfo;
use pmig_sys::setns;
use pmig_sys::sync::lock;
use pmig_ties::table::TieTable;
use pmig_ties::transition::Transition;
use pmig_wire::netlink::SessionState;
use std::io;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::Mutex;

/// The local machine.
#[derive(Clone, Debug)]
pub struct HostMachine {
    pub(crate) device: Arc<dyn Device>,
    pub(crate) config: ConfigFile,
    /// The directory of the undo logs.
    pub(crate) copies: Option<PathBuf>,
    /// The page cache of departed processes, used if they return.
    pub(crate) page_cache: Arc<PageCache>,
    /// The deputies and proxies.
    pub(crate) ties: Option<Arc<TieTable>>,
    /// See [`Machine::take_remains`].
    pub(super) remains: Arc<Mutex<Vec<(MigrationId, ObstacleReport)>>>,
}

/// Gives `machine` the agent's `state` directory, without the relays, whose records only the agent may write.
pub fn read_only(mut machine: HostMachine, state: &Path) -> AnyMachine {
    machine.copies = Some(view::on_host(&state.join("copies")));
    machine.into()
}

impl From<HostMachine> for AnyMachine {
    fn from(machine: HostMachine) -> Self {
        Self(Arc::new(machine))
    }
}

impl HostMachine {
    /// Creates the machine with the module behind `device` and this configuration.
    pub fn new(device: Arc<dyn Device>, config: ConfigFile) -> Self {
        Self {
            device,
            config,
            copies: None,
            page_cache: Arc::default(),
            ties: None,
            remains: Arc::default(),
        }
    }

    /// Enables the page cache of departed processes, limited to `share` percent of available memory.
    pub fn with_memories(self, share: u32) -> Self {
        Self {
            page_cache: Arc::new(PageCache::new(share)),
            ..self
        }
    }

    /// Keeps undo logs and the records of relays in the directory `state`, which receiving files and ties require.
    pub fn with_state(self, state: &Path) -> Self {
        Self {
            copies: Some(view::on_host(&state.join("copies"))),
            ties: Some(Arc::new(TieTable::load(&view::on_host(
                &state.join("ties"),
            )))),
            ..self
        }
    }

    /// Replays the undo logs that a dead agent left for migrations without a committed session. If `runs` says that the
    /// processes run here, the agent died before it could settle the log, and the staged files are kept instead.
    pub fn discard_orphans(&self, runs: impl Fn(MigrationId) -> bool) -> Result<(), Failure> {
        let Some(directory) = &self.copies else {
            return Ok(());
        };
        if let Some(table) = self.ties.clone() {
            failures::report_to(move |text| table.failures.report(MigrationId::HIDDEN, 0, text));
        }
        let failed = pmig_proto::system_error("the undo log");
        let sessions = self.sessions()?;
        let mut logs = Vec::new();
        let load = |migration| Ok((migration, UndoLog::load(directory, migration)?));
        let all: io::Result<Vec<_>> =
            UndoLog::all(directory).and_then(|all| all.into_iter().map(load).collect());
        let all = all.map_err(&failed)?;
        let entries: Vec<_> = all.iter().map(|(_, log)| log.runtime_entries()).collect();
        self.work_root()
            .inspect(|root| adapters::clean_up(&entries, root));
        for (migration, mut undo_log) in all {
            let is_alive = |one: &SessionInfo| {
                one.migration == migration && one.state == SessionState::Committed
            };
            let is_parked = sessions.iter().any(is_alive);
            logs.push((undo_log.runtime_entries(), is_parked));
            if is_parked {
                continue;
            }
            if runs(migration) {
                placement::recover(&mut undo_log);
                inet::undo::announce(&undo_log, self.open()?.as_mut());
                self.resume_arrival(migration, &undo_log.runtime_entries());
                undo::settle(&mut undo_log);
            } else {
                tracing::warn!(%migration, "removing staged files that the previous agent left behind");
                let remains = self.resume_removal(&undo_log.runtime_entries());
                lock(&self.remains).extend(remains.map(|note| (migration, note)));
                self.withdraw_volumes(migration);
                undo::discard_outside(&mut undo_log);
            }
            self.transition(migration, Role::Destination)
                .report(0, &take_failures(&mut undo_log));
        }
        adapters::recover(&logs);
        Ok(())
    }

    /// Returns the relay of this host's side of a migration.
    pub(crate) fn transition(&self, migration: MigrationId, role: Role) -> Transition {
        Transition::new(self.ties.clone(), migration, role)
    }

    /// Describes `tree` to the adapters. `host_pid` maps the index of a process to its PID on this host.
    pub(crate) fn job<'a>(
        &self,
        migration: Option<MigrationId>,
        tree: &'a Tree,
        host_pid: impl Fn(usize) -> Option<u32>,
    ) -> Job<'a> {
        let main = tree
            .service()
            .and_then(|service| tree.place_of(service.main));
        Job {
            service: tree.service(),
            workload: pmig_image::data::workload(tree),
            uid: tree
                .processes
                .iter()
                .map(|image| image.file_user().0)
                .find(|uid| *uid != 0),
            container: tree.container.as_ref(),
            root: host_pid(0).unwrap_or(0),
            main: main.and_then(host_pid).unwrap_or(0),
            directory: self
                .work_root()
                .zip(migration)
                .map(|(root, id)| root.join(id.to_string())),
        }
    }

    fn work_root(&self) -> Option<PathBuf> {
        Some(self.state_directory()?.join("containers"))
    }

    pub(crate) fn open(&self) -> Result<Box<dyn Kernel>, Failure> {
        Ok(self.device.open()?)
    }

    /// Opens the module from a thread that may have entered the processes' namespaces. The socket outlasts those, and
    /// must not keep them.
    pub(crate) fn open_outside(&self) -> Result<Box<dyn Kernel>, Failure> {
        let opened = setns::outside_for(CloneFlags::CLONE_NEWNET, || Ok(self.device.open()));
        Ok(opened.map_err(pmig_proto::system_error("the namespaces of this host"))??)
    }

    /// Probes the restart blocks that the module does not know yet. It forgets them when unloaded, which may happen at
    /// any time.
    pub fn learn(&self) -> Result<(), Failure> {
        restart_probe::probe_all(self.device.as_ref())?;
        Ok(())
    }

    pub(crate) fn host_facts(&self) -> Result<HostFacts, Failure> {
        let module = restart_probe::probe_all(self.device.as_ref())?;
        HostFacts::collect(Some(&module)).map_err(failure(FailureCode::SystemError))
    }
}
