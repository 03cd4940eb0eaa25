// SPDX-License-Identifier: GPL-2.0
//! The operations of `Machine` on the local host.

use crate::host::cgroups;
use crate::host::common::allowed_tree;
use crate::host::common::enter;
use crate::host::common::failure;
use crate::host::common::found;
use crate::host::common::members;
use crate::host::common::own_tree;
use crate::host::common::peer_tree;
use crate::host::common::reports;
use crate::host::destination::hold_session;
use crate::host::destination::spawn_options;
use crate::host::destination::HostDestination;
use crate::host::destination::VesselSession;
use crate::host::frozen::Frozen;
use crate::host::machine::HostMachine;
use crate::host::obstacles::view_of;
use crate::host::parked::leftovers;
use crate::host::parked::HostParked;
use crate::host::source::ties::SourceTies;
use crate::host::source::HostSource;
use crate::host::streams::Streams;
use crate::machine::Destination;
use crate::machine::Machine;
use crate::machine::Parked;
use crate::machine::Source;
use crate::policy::Allowance;
use crate::survey::Survey;
use crate::ties;
use crate::ties::table::TieTable;
use pmig_core::obstacle;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrateExtras;
use pmig_proto::MigrateOptions;
use pmig_proto::MigrationId;
use pmig_proto::ObstacleReport;
use pmig_proto::Role;
use pmig_proto::Target;
use pmig_relay::mailbox::Order;
use pmig_state::authz::user::User;
use pmig_state::capture;
use pmig_state::capture::leftovers::Leftovers;
use pmig_state::checkpoint::file_data::FileSaver;
use pmig_state::compat::compare;
use pmig_state::compat::cpu_use;
use pmig_state::compat::facts::HostFacts;
use pmig_state::compat::limits;
use pmig_state::compat::limits::HostLimits;
use pmig_state::filesync::deltas::Deltas;
use pmig_state::filesync::staging::StagedFiles;
use pmig_state::host::detached_helpers;
use pmig_state::host::found::Found;
use pmig_state::host::process::cgroup_directory;
use pmig_state::host::process_tree;
use pmig_state::host::targets;
use pmig_state::host::view::NamespaceView;
use pmig_state::image::capture_mode::CaptureMode;
use pmig_state::image::paths::path_of;
use pmig_state::image::tree::Tree;
use pmig_state::memory::page_cache::DepartingProcesses;
use pmig_state::memory::postcopy::receiver::PostcopyReceiver;
use pmig_state::memory::postcopy::receiver::PostcopyTransfer;
use pmig_state::memory::precopy::rounds;
use pmig_state::resources::homefs;
use pmig_state::resources::homefs::export::Export;
use pmig_state::resources::mounts;
use pmig_state::resources::namespaces::prepare::HostVethMode;
use pmig_state::resources::private_copies;
use pmig_state::restorer;
use pmig_state::restorer::undo_log::UndoLog;
use pmig_state::runtime::podman::container;
use pmig_state::runtime::podman::created_container::CreatedContainer;
use pmig_state::runtime::podman::runtime_override;
use pmig_state::runtime::systemd;
use pmig_state::runtime::systemd::restore::StandbyService;
use pmig_state::runtime::systemd::service::ServiceDeparture;
use pmig_sys::kernel::SessionInfo;
use pmig_wire::mount::MountSource;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::Duration;
use std::time::Instant;

/// How long the kernel may take to autoconfigure the addresses of a new network namespace.
const AUTOCONF_LIMIT: Duration = Duration::from_secs(5);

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

    fn fit(&self, facts: &[u8], records: &[u8]) -> Result<Vec<ObstacleReport>, Failure> {
        let there = HostFacts::from_bytes(facts)
            .map_err(failure(FailureCode::ProtocolError))?
            .cpu;
        let here = &HostFacts::lasting()
            .map_err(failure(FailureCode::SystemError))?
            .cpu;
        if *here == there {
            return Ok(Vec::new());
        }
        let found = cpu_use::check(&own_tree(records)?, here, &there);
        Ok(reports(
            &found.map_err(failure(FailureCode::CaptureFailed))?,
        ))
    }

    fn survey(&self, target: &Target, extras: &MigrateExtras) -> Result<Survey, Failure> {
        self.survey_with(target, extras, &MigrateOptions::default())
    }

    fn survey_with(
        &self,
        target: &Target,
        extras: &MigrateExtras,
        options: &MigrateOptions,
    ) -> Result<Survey, Failure> {
        let mut extras = extras.clone();
        for (bearer, addresses) in self.config.read()?.addresses() {
            let own = targets::roots(bearer).map_err(failure(FailureCode::SystemError))?;
            let moved = members(target)?;
            let own = process_tree::below(&own).map_err(failure(FailureCode::SystemError))?;
            let first = own.first().copied();
            if first.is_some_and(|pid| moved.contains(&pid)) {
                extras.addresses.extend(addresses);
            }
        }
        self.survey_until_stable(target, &extras, options)
    }

    fn admit(&self, records: &[u8]) -> Result<Vec<ObstacleReport>, Failure> {
        self.judge(records, true)
    }

    fn receive(&self, survey: &Survey) -> Result<Vec<ObstacleReport>, Failure> {
        let mut tree = peer_tree(&survey.records)?;
        let mut all = limits::check(&tree, &HostLimits::read());
        if let Some(one) = &tree.container {
            // The other checks have to wait until podman has created the container.
            let missing = container::lacks(one).map(|(what, object)| Found::new(what, object));
            all.extend(missing);
            return Ok(reports(&all));
        }
        all.extend(prepare_service(&mut tree)?);
        let _yielded = self.yield_to_homecoming(&tree, &Order::Yield)?;
        all.extend(self.decide_homefs(&mut tree, false));
        self.return_listeners(&mut tree)?;
        let mut findings = restorer::check_mounts(&tree);
        // The files can only be checked if the mounts can be restored.
        if findings.is_empty() {
            let group = cgroup_directory(std::process::id());
            let group = group.map_err(failure(FailureCode::SystemError))?;
            let own = restorer::surroundings(&tree, &group, HostVethMode::Trial);
            let own = own.map_err(failure(FailureCode::RestoreFailed))?;
            let _view = enter(own.as_ref().map(|own| own.view.as_ref()))?;
            private_copies::restore::select(&mut tree);
            findings = restorer::check(&tree, CaptureMode::Running, survey.memory_bytes);
            // This host's own files do not matter there. The restore checks the home node's.
            findings.retain(|one| !tree.homefs.serves(one.object.as_bytes()));
        }
        all.extend(findings.into_iter().map(found));
        Ok(reports(&all))
    }

    fn source(
        &self,
        migration: MigrationId,
        target: &Target,
        survey: &Survey,
    ) -> Result<Box<dyn Source>, Failure> {
        Ok(self.begin_source(migration, target, survey, true)?)
    }

    fn source_to_save(
        &self,
        id: MigrationId,
        target: &Target,
        survey: &Survey,
        user: Option<&User>,
        stops: bool,
    ) -> Result<Box<dyn Source>, Failure> {
        let mut source = self.begin_source(id, target, survey, stops)?;
        source.saver = Some(FileSaver::new(user.cloned()));
        let tid = process_tree::first_alive(survey.pid);
        if user.is_some() && source.view.is_none() && mounts::capture::is_inherited(tid) {
            source.view =
                NamespaceView::of(tid, true).map_err(failure(FailureCode::CaptureFailed))?;
        }
        source.reader = user.cloned();
        Ok(source)
    }

    fn state_directory(&self) -> Option<&Path> {
        self.copies.as_ref()?.parent()
    }

    fn destination(
        &self,
        migration: MigrationId,
        survey: &[u8],
        clock_offset_ns: i64,
        container: &[u8],
        allowance: &Allowance,
    ) -> Result<Box<dyn Destination>, Failure> {
        let mut tree = allowed_tree(survey, allowance, migration)?;
        let pids = self.yield_to_homecoming(&tree, &Order::YieldPids)?;
        self.decide_homefs(&mut tree, allowance.unprivileged.is_some());
        self.return_listeners(&mut tree)?;
        let mounted = tree
            .homefs
            .image
            .as_ref()
            .map(|image| homefs::restore::mount(&tree, image));
        let mounted = mounted
            .transpose()
            .map_err(pmig_proto::system_error("homefs"))?;
        let (homefs_client, homefs_mounts) = mounted.unzip();
        // The commit needs it, and should not wait for logind.
        hold_session(&tree)?;
        let mut options = spawn_options(&tree, clock_offset_ns)?;
        let (standby, note) = stand_by(&tree)?;
        let (group, missed) = cgroups::prepare_group(&tree, allowance)?;
        let note = note.or(missed);
        options.cgroup = standby
            .as_ref()
            .map(|one| one.cgroup().to_owned())
            .or(allowance.cgroup.clone());
        if let Some(group) = &group {
            options.cgroup = Some(group.directory().to_owned());
        }
        let scope = cgroups::prepare_scope(&tree, &mut options)?;
        let own = match &tree.container {
            Some(one) => {
                let created = CreatedContainer::make(one, container, &self.work_dir(migration)?);
                let created = created.map_err(failure(FailureCode::RestoreFailed))?;
                options.cgroup = Some(
                    created
                        .cgroup()
                        .map_err(failure(FailureCode::RestoreFailed))?,
                );
                let pid = options.hull.insert(Arc::new(created)).pid();
                restorer::container_namespaces(&tree, pid).map(Some)
            }
            None => {
                let group = options.cgroup.clone();
                let group = group.map_or_else(|| cgroup_directory(std::process::id()), Ok);
                let group = group.map_err(failure(FailureCode::SystemError))?;
                restorer::surroundings(&tree, &group, HostVethMode::Made)
            }
        };
        let own = own.map_err(failure(FailureCode::RestoreFailed))?;
        options.surroundings = own
            .or(homefs_mounts)
            .map(Arc::new)
            .or(allowance.mounts.clone());
        let view = options.surroundings.as_ref().map(|own| own.view.clone());
        // Vessels inherit this thread's namespaces, except for the mount namespace.
        let view = enter(view.as_deref())?;
        if let Some(created) = &options.hull {
            let odd = restorer::check(&tree, CaptureMode::Running, 0).into_iter();
            let mut odd: Vec<Found> = odd.map(found).collect();
            odd.extend(network_mismatch(&tree, created.pid()));
            if odd.iter().any(Found::refuses) {
                return Err(Failure::not_movable(reports(&odd)));
            }
        }
        let vessels = VesselSession::new(self, migration, &tree, &options)?;
        if let Some(created) = &options.hull {
            let adopted = created.man(vessels.restorer.first());
            adopted.map_err(failure(FailureCode::RestoreFailed))?;
        }
        let copies = StagedFiles::new(self.copies.as_deref(), migration);
        Ok(Box::new(HostDestination {
            machine: self.clone(),
            migration,
            source: None,
            homefs_client,
            linked_client: None,
            yielded: Vec::from_iter(pids),
            private_copies: None,
            allowance: allowance.clone(),
            vessels,
            deputy: None,
            copies,
            ahead: Arc::default(),
            spare: None,
            may_defer: false,
            is_ordered: false,
            streams: Streams::default(),
            page_store: None,
            postcopy_receiver: None,
            mode: CaptureMode::Running,
            tree,
            standby,
            group,
            scope,
            container: options.hull.clone(),
            options,
            note,
            _view: view,
        }))
    }

    fn ties(&self) -> Option<Arc<TieTable>> {
        self.ties.clone()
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
            kernel,
            session: session.session,
            pid: session.pid,
            pids,
            arrives: Role::from(session.role) == Role::Destination,
            departs: copies.departs.clone(),
            container: copies.container_id(),
            copies,
            leftovers,
            view: view.map(Arc::new),
            postcopy_receiver,
            parting: None,
            ties: self.transition(session.migration, session.role.into()),
            watched: Vec::new(),
            spent: None,
        }))
    }
}

impl HostMachine {
    fn begin_source(
        &self,
        migration: MigrationId,
        target: &Target,
        survey: &Survey,
        departs: bool,
    ) -> Result<Box<HostSource>, Failure> {
        let known = own_tree(&survey.records)?;
        let undo_log = |directory: &PathBuf| UndoLog::new(directory, migration);
        let departure = if departs { depart(&known)? } else { None };
        let container = known
            .container
            .as_ref()
            .map_or(Ok(None), |_| container::find(survey.pid))
            .map_err(failure(FailureCode::CaptureFailed))?;
        let archive = container.as_ref().map(|own| {
            let made = runtime_override::export(&own.image.id, &self.work_dir(migration)?);
            made.map_err(failure(FailureCode::CaptureFailed))
        });
        let archive = archive.transpose()?.unwrap_or_default();
        let mut frozen = Frozen::new(self.open()?, migration, target)?;
        if matches!(target, Target::Process(_)) {
            frozen.helpers = detached_helpers::among(&known);
        }
        let is_trackable = !rounds::has_untracked_writes(&known);
        let ties = SourceTies::of(&known);
        let export = self.export(migration, &known);
        Ok(Box::new(HostSource {
            ties,
            saver: None,
            options: MigrateOptions::default(),
            reader: None,
            export: export.map_err(pmig_proto::system_error("the file server"))?,
            homefs: known.homefs.image.clone(),
            container,
            archive,
            departure,
            view: view_of(&known)?,
            services: known.services.clone(),
            frozen,
            contents: Vec::new(),
            copies: survey.copies,
            copied_roots: known.copied.roots.clone(),
            deltas: Deltas::default(),
            rest: Vec::new(),
            tree: Tree::default(),
            ranges: Vec::new(),
            leftovers: Leftovers::default(),
            addresses: (!known.inet_sockets.is_empty()).then(|| known.addresses.clone()),
            has_network: known.network.is_some(),
            is_trackable,
            page_store: None,
            leaves: false,
            watched: Vec::new(),
            streams: Streams::default(),
            machine: self.clone(),
            undo_log: self.copies.as_ref().map(undo_log).unwrap_or_default(),
            parting: DepartingProcesses::new(self.page_cache.clone()),
            shmem: Vec::new(),
            is_ordered: false,
            survey: known,
        }))
    }

    /// See [`ties::homefs::yield_to_homecoming`].
    pub(super) fn yield_to_homecoming(
        &self,
        tree: &Tree,
        order: &Order,
    ) -> Result<Option<OwnedFd>, Failure> {
        let yielded = ties::homefs::yield_to_homecoming(
            self.ties.as_deref(),
            tree.homefs.image.as_ref(),
            order,
        );
        yielded.map_err(pmig_proto::system_error("the file server"))
    }

    fn decide_homefs(&self, tree: &mut Tree, is_confined: bool) -> Vec<Found> {
        let image = tree.homefs.image.as_ref();
        let is_home = image.is_some_and(|image| ties::homefs::is_home(self.ties.as_deref(), image));
        homefs::restore::decide(tree, is_home, is_confined)
    }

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
        let export = Export::start(image)?;
        export.grant(tree)?;
        let root = tree.first().map_or(0, |image| image.host_pid());
        ties::homefs::add_server(table, image, migration, [export.pid(), root])?;
        Ok(Some(export))
    }
}

/// Checks that this host can take over the tree's systemd service. Drops bind mounts of directories that systemd has
/// yet to create for it, so that they are not reported missing.
fn prepare_service(tree: &mut Tree) -> Result<Option<Found>, Failure> {
    let Some(name) = tree.service().map(|one| one.name.clone()) else {
        return Ok(None);
    };
    let directories = systemd::restore::directories(&name);
    let Some(directories) = directories.map_err(failure(FailureCode::SystemError))? else {
        return Ok(Some(Found::new(
            &obstacle::destination::SERVICE_MISSING,
            name,
        )));
    };
    tree.mounts.retain(|one| {
        let path = path_of(&one.from);
        // Likewise the files of its cgroup that systemd mounts for it (`memory.pressure`).
        let is_group = || path.iter().any(|part| part == name.as_str());
        let will_be_there = directories.iter().any(|made| path.starts_with(made))
            || path.starts_with("/sys/fs/cgroup") && is_group();
        one.source != MountSource::Bind || !will_be_there || path.exists()
    });
    Ok(None)
}

/// Tells systemd that the tree's service, if any, is leaving this host.
fn depart(tree: &Tree) -> Result<Option<ServiceDeparture>, Failure> {
    let Some(service) = tree.service() else {
        return Ok(None);
    };
    let mut images = tree.processes.iter();
    let main = images.find(|image| image.pid() == service.main);
    let main = main.map_or(0, |image| image.host_pid());
    ServiceDeparture::announce(&service.name, main).map_err(failure(FailureCode::SystemError))
}

/// Starts the systemd service that will adopt the tree, or returns a note on why that failed.
fn stand_by(tree: &Tree) -> Result<(Option<StandbyService>, Option<String>), Failure> {
    let Some(service) = tree.service() else {
        return Ok((None, None));
    };
    Ok(match StandbyService::start(&service.name) {
        Ok(standby) => (Some(standby), None),
        Err(error) => {
            let note = format!("{} runs without its service: {error}", service.name);
            (None, Some(note))
        }
    })
}

/// Returns an obstacle if the network namespace that podman created for `pid` differs from the container's original
/// one.
fn network_mismatch(tree: &Tree, pid: u32) -> Option<Found> {
    let wanted = tree.network.as_ref()?;
    let end = Instant::now() + AUTOCONF_LIMIT;
    loop {
        let found = capture::network(pid);
        if found.as_ref().is_some_and(|found| found.is_like(wanted)) {
            return None;
        }
        if Instant::now() > end {
            tracing::debug!(
                ?found,
                ?wanted,
                "podman created a different network namespace"
            );
            return Some(Found::process(&obstacle::destination::CONTAINER_NETWORK));
        }
        thread::sleep(Duration::from_millis(50));
    }
}
