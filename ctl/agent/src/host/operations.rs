// SPDX-License-Identifier: GPL-2.0
//! The operations of `Machine` on the local host.

use crate::host::common::failure;
use crate::host::common::members;
use crate::host::common::own_tree;
use crate::host::common::reports;
use crate::host::destination::head_start;
use crate::host::destination::HostDestination;
use crate::host::machine::HostMachine;
use crate::host::parked::leftovers;
use crate::host::parked::HostParked;
use crate::host::source::HostSource;
use crate::machine::Destination;
use crate::machine::Machine;
use crate::machine::Parked;
use crate::machine::Source;
use crate::plan::ArrivalPlan;
use crate::plan::CheckpointData;
use crate::plan::Plan;
use crate::survey::Survey;
use pmig_compat::compare;
use pmig_compat::cpu_use;
use pmig_compat::facts::HostFacts;
use pmig_files::undo_log::UndoLog;
use pmig_host::process_tree;
use pmig_host::stored_process::Process;
use pmig_host::view::NamespaceView;
use pmig_memory::page_store::PageStore;
use pmig_memory::postcopy::receiver::PostcopyReceiver;
use pmig_memory::postcopy::receiver::PostcopyTransfer;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_proto::ObstacleReport;
use pmig_proto::Role;
use pmig_proto::Target;
use pmig_runtime::container::transfer::Parts;
use pmig_runtime::podman::pod;
use pmig_runtime::targets;
use pmig_sys::gone::UnlessGone;
use pmig_sys::kernel::SessionInfo;
use pmig_sys::procfs::stat::Stat;
use pmig_sys::sync::lock;
use pmig_ties::table::TieTable;
use std::io;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Arc;

impl Machine for HostMachine {
    fn facts(&self) -> Result<Vec<u8>, Failure> {
        self.host_facts()?
            .to_bytes()
            .map_err(failure(FailureCode::SystemError))
    }

    fn compare(&self, facts: &[u8], role: Role) -> Result<Vec<ObstacleReport>, Failure> {
        let theirs = HostFacts::from_bytes(facts).map_err(failure(FailureCode::ProtocolError))?;
        let own = self.host_facts()?;
        Ok(reports(&match role {
            Role::Source => compare::compare(&own, &theirs),
            Role::Destination => compare::compare(&theirs, &own),
        }))
    }

    fn has_other_vdso(&self, facts: &[u8]) -> Result<bool, Failure> {
        let there = HostFacts::from_bytes(facts).map_err(failure(FailureCode::ProtocolError))?;
        let here = HostFacts::lasting().map_err(failure(FailureCode::SystemError))?;
        Ok(!here.has_vdso_of(&there))
    }

    fn fit(&self, facts: &[u8], records: &[u8]) -> Result<Vec<ObstacleReport>, Failure> {
        let there = HostFacts::from_bytes(facts)
            .map_err(failure(FailureCode::ProtocolError))?
            .cpu;
        let here = &HostFacts::lasting()
            .map_err(failure(FailureCode::SystemError))?
            .cpu;
        if cpu_use::always_fits(here, &there) {
            return Ok(Vec::new());
        }
        let found = cpu_use::check(&own_tree(records)?, here, &there);
        Ok(reports(
            &found.map_err(failure(FailureCode::CaptureFailed))?,
        ))
    }

    fn group(&self, target: &Target) -> Result<Vec<u32>, Failure> {
        let inits = match target {
            Target::Process(_) | Target::Container(_) => targets::roots(target)
                .and_then(|roots| roots.first().copied().map_or(Ok(Vec::new()), pod::inits)),
            _ => Ok(Vec::new()),
        };
        inits.map_err(failure(FailureCode::CaptureFailed))
    }

    fn require(&self, target: &Target) -> Result<(), Failure> {
        let Target::Process(pid) = target else {
            return members(target).map(drop);
        };
        let stat = Stat::read(*pid)
            .unless_gone()
            .map_err(failure(FailureCode::SystemError))?;
        stat.map(drop).ok_or_else(|| targets::no_processes(target))
    }

    fn survey(&self, plan: &Plan, archives_root: bool) -> Result<Survey, Failure> {
        let mut plan = plan.clone();
        for (bearer, addresses) in self.config.read()?.addresses() {
            let own = targets::roots(bearer).map_err(failure(FailureCode::SystemError))?;
            let moved = members(&plan.request.target)?;
            let own = process_tree::below(&own).map_err(failure(FailureCode::SystemError))?;
            let first = own.first().copied();
            if first.is_some_and(|pid| moved.contains(&pid)) {
                plan.request.addresses.extend(addresses);
            }
        }
        match plan.checkpoint_data {
            CheckpointData::Ignored => self.survey_until_stable(&plan, archives_root),
            CheckpointData::Listed => self.survey_listing_data(&plan),
            CheckpointData::Saved => self.survey_saving_data(plan),
        }
    }

    fn members(&self, plan: &Plan) -> Result<Vec<Plan>, Failure> {
        self.plan_members(plan)
    }

    fn group_size(&self, survey: &Survey) -> usize {
        survey.pod_size()
    }

    fn admit(&self, records: &[u8]) -> Result<Vec<ObstacleReport>, Failure> {
        self.judge(records, true)
    }

    fn source(
        &self,
        migration: MigrationId,
        plan: &Plan,
        survey: &Survey,
        store: Option<PageStore>,
    ) -> Result<Box<dyn Source>, Failure> {
        let mut source = HostSource::new(self, migration, plan, survey)?;
        source.memory.page_store = store;
        Ok(Box::new(source))
    }

    fn saved_facts(&self) -> Result<HostFacts, Failure> {
        self.host_facts()
    }

    fn identify(&self, pid: u32) -> io::Result<Process> {
        Process::of(pid)
    }

    fn state_directory(&self) -> Option<&Path> {
        self.copies.as_ref()?.parent()
    }

    fn receive(&self, survey: &Survey) -> Result<Vec<ObstacleReport>, Failure> {
        self.check_arrival(survey)
    }

    fn allows_head_start(&self, plan: &ArrivalPlan<'_>, peer: &str) -> Result<bool, Failure> {
        head_start::is_allowed(self, plan, peer)
    }

    fn destination(
        &self,
        plan: &ArrivalPlan<'_>,
        container: Parts<'_>,
    ) -> Result<Box<dyn Destination>, Failure> {
        Ok(Box::new(HostDestination::new(self, plan, container)?))
    }

    fn ties(&self) -> Option<Arc<TieTable>> {
        self.ties.clone()
    }

    fn take_remains(&self) -> Vec<(MigrationId, ObstacleReport)> {
        std::mem::take(&mut lock(&self.remains))
    }

    fn sessions(&self) -> Result<Vec<SessionInfo>, Failure> {
        Ok(self.open()?.status()?)
    }

    fn resume(&self, session: &SessionInfo) -> Result<Box<dyn PostcopyTransfer>, Failure> {
        let mut kernel = self.open()?;
        kernel.adopt(session.session)?;
        let postcopy_receiver = PostcopyReceiver::recover(kernel.as_mut(), session.session)?;
        let missing = || {
            Failure::new(
                FailureCode::SystemError,
                "the session has no post-copy state",
            )
        };
        let postcopy_receiver = postcopy_receiver.ok_or_else(missing)?;
        postcopy_receiver.own(kernel, session.session);
        Ok(Box::new(postcopy_receiver))
    }

    fn adopt(&self, session: &SessionInfo) -> Result<Box<dyn Parked>, Failure> {
        let mut kernel = self.open()?;
        kernel.adopt(session.session)?;
        let load = |directory: &PathBuf| UndoLog::load(directory, session.migration);
        let copies = self.copies.as_ref().map(load).transpose();
        let copies = copies.map_err(pmig_proto::system_error("the undo log"))?;
        let copies = copies.unwrap_or_default();
        let pids =
            process_tree::below(&[session.pid]).map_err(failure(FailureCode::SystemError))?;
        let leftovers = leftovers(kernel.as_mut(), &pids);
        let postcopy_receiver = PostcopyReceiver::recover(kernel.as_mut(), session.session)?;
        let tid = process_tree::first_alive(session.pid);
        let view = NamespaceView::to_write(tid)
            .map_err(pmig_proto::system_error("the mount namespace of a process"))?;
        Ok(Box::new(HostParked {
            machine: self.clone(),
            kernel,
            session: session.session,
            pid: session.pid,
            pids,
            is_prepared: false,
            arrives: Role::from(session.role) == Role::Destination,
            supervisor: copies.runtime_entries(),
            undo_log: copies,
            leftovers,
            view: view.map(Arc::new),
            postcopy_receiver,
            departing: None,
            ties: self.transition(session.migration, session.role.into()),
            file_client: None,
            tracked: Vec::new(),
            late_clients: None,
            unrecorded: None,
            spent: None,
        }))
    }
}
