// SPDX-License-Identifier: GPL-2.0
//! Prepares the source from a survey.

use crate::host::common::failure;
use crate::host::common::own_tree;
use crate::host::machine::HostMachine;
use crate::host::source::admission::view_of;
use crate::host::source::forwarding::SourceForwarding;
use crate::host::source::frozen::Frozen;
use crate::host::source::ties::SourceTies;
use crate::host::source::HostSource;
use crate::host::source::SourceFiles;
use crate::host::source::SourceMemory;
use crate::host::streams::Streams;
use crate::plan::Goal;
use crate::plan::Plan;
use crate::survey::Survey;
use pmig_files::undo_log::UndoLog;
use pmig_host::process;
use pmig_host::process_tree;
use pmig_host::view::NamespaceView;
use pmig_image::tree::Tree;
use pmig_image::user::User;
use pmig_memory::page_cache::DepartingProcesses;
use pmig_memory::precopy::rounds;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_proto::Target;
use pmig_resources::homefs::export::Export;
use pmig_resources::mounts;
use pmig_runtime::adapters::RUNTIMES;
use pmig_runtime::runtime::Departure;
use pmig_state::admission::detached_helpers;
use pmig_state::capture::leftovers::Leftovers;
use pmig_state::checkpoint::file_data::FileSaver;
use std::io;

impl HostSource {
    /// See [`crate::machine::Machine::source`].
    pub(crate) fn new(
        machine: &HostMachine,
        migration: MigrationId,
        plan: &Plan,
        survey: &Survey,
    ) -> Result<Self, Failure> {
        let (target, is_leaving) = (
            &plan.request.target,
            plan.goal != Goal::Checkpoint { stops: false },
        );
        let known = own_tree(&survey.records)?;
        let job = machine.job(Some(migration), &known, |index| {
            Some(known.processes.get(index)?.host_pid())
        });
        let mut departure = Departure::new(!plan.is_checkpoint() && survey.streams_log());
        for runtime in RUNTIMES {
            runtime.depart(&job, is_leaving, &mut departure)?;
        }
        let narrowed = process::narrowed(target).map_err(failure(FailureCode::SystemError))?;
        let mut frozen = Frozen::new(machine.open()?, migration, &narrowed)?;
        if matches!(target, Target::Process(_)) {
            frozen.helpers = detached_helpers::among(&known);
        }
        let undo_log = machine
            .copies
            .as_ref()
            .map(|directory| UndoLog::new(directory, migration));
        let is_trackable = !rounds::has_untracked_writes(&known);
        let mut source = Self {
            ties: SourceTies::of(&known),
            forwarding: SourceForwarding::of(machine, plan, &known, known.container.as_ref())?,
            export: machine
                .export(migration, &known)
                .map_err(pmig_proto::system_error("the file server"))?,
            view: view_of(&known)?,
            machine: machine.clone(),
            frozen,
            group: None,
            census: None,
            plan: plan.clone(),
            survey: known,
            late_writes: survey.late_writes.clone(),
            forwarded_ports: survey.forwarded_ports.clone(),
            tree: Tree::default(),
            files: SourceFiles {
                copies: survey.copies,
                ..SourceFiles::default()
            },
            leftovers: Leftovers::default(),
            memory: SourceMemory {
                ranges: Vec::new(),
                has_postcopy: false,
                page_store: None,
                tracked: Vec::new(),
                failures: Default::default(),
                shmem: Vec::new(),
                is_trackable,
                head_start: None,
                scattered_bytes: 0,
                streams: Streams::default(),
                departing: DepartingProcesses::new(machine.page_cache.clone()),
            },
            undo_log: undo_log.unwrap_or_default(),
            departure,
            saver: None,
            is_leaving,
            reader: None,
        };
        if plan.goal != Goal::Host {
            source.save_for(survey.pid, plan.user.as_ref())?;
        }
        Ok(source)
    }

    /// Has the processes, whose first is `pid`, go into a checkpoint of `user`.
    fn save_for(&mut self, pid: u32, user: Option<&User>) -> Result<(), Failure> {
        self.saver = Some(FileSaver::new(user.cloned()));
        self.reader = user.cloned();
        let tid = process_tree::first_alive(pid);
        if user.is_some() && self.view.is_none() && mounts::capture::is_inherited(tid) {
            self.view =
                NamespaceView::of(tid, true).map_err(failure(FailureCode::CaptureFailed))?;
        }
        Ok(())
    }
}

impl HostMachine {
    /// Starts the file server, if this host becomes the home node of directories.
    fn export(&self, migration: MigrationId, tree: &Tree) -> io::Result<Option<Export>> {
        let Some(image) = tree
            .homefs
            .image
            .as_ref()
            .filter(|image| image.home.is_none())
        else {
            return Ok(None);
        };
        let table = self.ties.as_deref().ok_or(io::ErrorKind::Unsupported)?;
        let root = tree.first().map_or(0, |image| image.host_pid());
        let export = Export::start(image, root)?;
        export.grant(tree)?;
        pmig_ties::homefs::add_server(table, image, migration, [export.pid(), root])?;
        Ok(Some(export))
    }
}
