// SPDX-License-Identifier: GPL-2.0
//! This host: the kernel module, `/proc`, and vessels.

mod destination;
mod frozen;
mod judgement;
mod looks;
mod parked;
mod source;
mod streams;
mod survey;

use super::harvest;
use super::machine::Destination;
use super::machine::Machine;
use super::machine::Parked;
use super::machine::Source;
use super::machine::Survey;
use super::Allowance;
use crate::agent::machine::Supply;
use crate::capture;
use crate::capture::Deltas;
use crate::capture::Leftovers;
use crate::config::ConfigFile;
use crate::host;
use crate::host::podman;
use crate::host::process::directory_of_group;
use crate::host::service::Departure;
use crate::host::view;
use crate::host::view::View;
use crate::host::view::ViewGuard;
use crate::host::Found;
use crate::host::HostFacts;
use crate::host::HostLimits;
use crate::image::inet;
use crate::image::path_of;
use crate::image::ImageError;
use crate::image::Tree;
use crate::kernel::Device;
use crate::kernel::Kernel;
use crate::kernel::SessionInfo;
use crate::proto::Failure;
use crate::proto::FailureCode;
use crate::proto::Luggage;
use crate::proto::MigrationId;
use crate::proto::ObstacleReport;
use crate::proto::Role;
use crate::proto::Target;
use crate::restore;
use crate::restore::Copies;
use crate::restore::Finding;
use crate::restore::Hull;
use crate::restore::Ledger;
use crate::restore::Moment;
use crate::restore::Plugs;
use crate::restore::PreparedGroup;
use crate::restore::Standby;
use crate::supply::Parting;
use crate::supply::Supplier;
use crate::supply::Visits;
use destination::spawn_options;
use destination::Berth;
use destination::HostDestination;
use frozen::Frozen;
use judgement::odd_mounts;
use parked::leftovers;
use parked::HostParked;
use pmig_core::obstacle;
use pmig_wire::inet::MovedAddress;
use pmig_wire::inet::OUTSIDE;
use pmig_wire::mount::MountSource;
use pmig_wire::netlink::SessionState;
use source::HostSource;
use std::fmt::Display;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::Duration;
use std::time::Instant;
use streams::Streams;

/// How long the kernel may take to give a new network the addresses that it gives by itself.
const SETTLING: Duration = Duration::from_secs(5);

/// The machine that this program runs on.
#[derive(Clone, Debug)]
pub struct HostMachine {
    device: Arc<dyn Device>,
    config: ConfigFile,
    /// Where it is noted which files are being copied here.
    copies: Option<PathBuf>,
    /// Memory of processes that have left, for the case that they come back.
    visits: Arc<Visits>,
}

impl HostMachine {
    /// This machine, with its module behind `device`, and these settings.
    pub fn new(device: Arc<dyn Device>, config: ConfigFile) -> Self {
        Self {
            device,
            config,
            copies: None,
            visits: Arc::default(),
        }
    }

    /// The same, which remembers memory of processes that leave: that may take so many per cent of what is available.
    pub fn with_memories(self, share: u32) -> Self {
        Self {
            visits: Arc::new(Visits::new(share)),
            ..self
        }
    }

    /// The same, which can take in files: what it makes for them is noted in the directory `state`.
    pub fn with_state(self, state: &Path) -> Self {
        Self {
            copies: Some(view::on_host(&state.join("copies"))),
            ..self
        }
    }

    /// Removes what an agent that is dead has made for copies of files whose processes are gone too. `runs` says of which
    /// migrations the processes run here: that agent died before it could forget how their files had got their names.
    pub fn discard_orphans(&self, runs: impl Fn(MigrationId) -> bool) -> Result<(), Failure> {
        let Some(directory) = &self.copies else {
            return Ok(());
        };
        let failed = super::system_error("the notes of copied files");
        let sessions = self.sessions()?;
        let (mut claimed, mut containers) = (Vec::new(), Vec::new());
        for migration in Ledger::all(directory).map_err(&failed)? {
            let is_alive = |one: &SessionInfo| {
                one.migration == migration && one.state == SessionState::Committed
            };
            let mut ledger = Ledger::load(directory, migration).map_err(&failed)?;
            let own = ledger.container.iter().map(|(id, _)| id.clone());
            containers.extend(own);
            if sessions.iter().any(is_alive) {
                let names = ledger.service.into_iter().chain(ledger.departs);
                claimed.extend(names.map(|(name, _)| name));
                continue;
            }
            if runs(migration) {
                ledger.place();
                ledger.announce(self.open()?.as_mut());
                ledger.settle();
            } else {
                tracing::warn!(%migration, "the last agent left copies of files behind, which are removed");
                ledger.discard_outside();
            }
        }
        restore::clean_up_services(&claimed);
        if let Some(place) = self.workshops() {
            restore::clean_up_containers(&place, &containers);
        }
        Ok(())
    }

    /// A directory of this migration for what podman needs.
    fn workshop(&self, migration: MigrationId) -> Result<PathBuf, Failure> {
        let missing = || Failure::new(FailureCode::SystemError, "this agent keeps no state");
        let place = self.workshops().ok_or_else(missing)?;
        Ok(place.join(migration.to_string()))
    }

    fn workshops(&self) -> Option<PathBuf> {
        let state = self.copies.as_ref()?.parent()?;
        Some(state.join("containers"))
    }

    fn open(&self) -> Result<Box<dyn Kernel>, Failure> {
        Ok(self.device.open()?)
    }

    /// The same for a thread that may be in namespaces of processes: the module is in no other network than the host's.
    fn open_outside(&self) -> Result<Box<dyn Kernel>, Failure> {
        let opened = view::outside(|| Ok(self.device.open()));
        Ok(opened.map_err(super::system_error("the namespaces of this host"))??)
    }

    /// Teaches the module what it does not know: nothing of it outlives being unloaded, which may happen at any time.
    pub fn learn(&self) -> Result<(), Failure> {
        for (kind, error) in harvest::teach(self.device.as_ref())? {
            tracing::warn!(?kind, %error, "the module could not learn how a kind of call is resumed");
        }
        Ok(())
    }

    fn host_facts(&self) -> Result<HostFacts, Failure> {
        self.learn()?;
        let module = self.open()?.hello()?;
        HostFacts::collect(Some(&module)).map_err(failure(FailureCode::SystemError))
    }
}

/// Turns an error into a failure with this code.
fn failure<E: Display>(code: FailureCode) -> impl Fn(E) -> Failure {
    move |error| Failure::new(code, error.to_string())
}

fn own_tree(records: &[u8]) -> Result<Tree, Failure> {
    Tree::from_records(records).map_err(|error: ImageError| {
        Failure::new(
            FailureCode::CaptureFailed,
            format!("what the kernel module says cannot be read: {error}"),
        )
    })
}

fn peer_tree(records: &[u8]) -> Result<Tree, Failure> {
    Tree::from_records(records).map_err(|error: ImageError| {
        Failure::new(
            FailureCode::ProtocolError,
            format!("the process that the peer sent cannot be read: {error}"),
        )
    })
}

/// The same, without what is more than it is allowed.
fn allowed_tree(
    records: &[u8],
    allowance: &Allowance,
    migration: MigrationId,
) -> Result<Tree, Failure> {
    let mut tree = peer_tree(records)?;
    if let Some(guest) = &allowance.guest {
        guest.confine(&mut tree, migration);
    }
    Ok(tree)
}

fn reports<'a>(found: impl IntoIterator<Item = &'a Found>) -> Vec<ObstacleReport> {
    found.into_iter().map(Found::report).collect()
}

fn found(finding: Finding) -> Found {
    let report = |obstacle| Found {
        obstacle,
        object: finding.object.clone(),
        message: finding.message.clone(),
    };
    match pmig_core::obstacle::find(finding.code) {
        Some(obstacle) => report(obstacle),
        // A finding without an entry in the table still stands in the way.
        None => report(&pmig_core::obstacle::destination::REFUSED_BY_PEER),
    }
}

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
            Role::Source => host::compare(&own, &theirs),
            Role::Destination => host::compare(&theirs, &own),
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
        let found = host::cpu_use::check(&own_tree(records)?, here, &there);
        Ok(reports(
            &found.map_err(failure(FailureCode::CaptureFailed))?,
        ))
    }

    fn survey(&self, target: &Target, luggage: &Luggage) -> Result<Survey, Failure> {
        let mut luggage = luggage.clone();
        for (bearer, addresses) in self.config.read()?.addresses() {
            let own = host::tree::roots(bearer).map_err(failure(FailureCode::SystemError))?;
            let moved = members(target)?;
            let first = host::tree::below(&own).first().copied();
            if first.is_some_and(|pid| moved.contains(&pid)) {
                luggage.addresses.extend(addresses);
            }
        }
        self.look_at(target, &luggage)
    }

    fn admit(&self, records: &[u8]) -> Result<Vec<ObstacleReport>, Failure> {
        self.judge(records, true)
    }

    fn receive(&self, survey: &Survey) -> Result<Vec<ObstacleReport>, Failure> {
        let mut tree = peer_tree(&survey.records)?;
        let mut all = host::limits::check(&tree, &HostLimits::read());
        if let Some(one) = &tree.container {
            // What else it needs is known when podman has made it.
            let missing = podman::lacks(one).map(|(what, object)| Found::new(what, object));
            all.extend(missing);
            return Ok(reports(&all));
        }
        all.extend(prepare_service(&mut tree)?);
        let mut findings = restore::check_mounts(&tree);
        // Without its mounts nothing can be said of the files of the process.
        if findings.is_empty() {
            let group = directory_of_group(std::process::id());
            let own = restore::surroundings(&tree, &group, Plugs::Trial);
            let own = own.map_err(failure(FailureCode::RestoreFailed))?;
            let _view = enter(own.as_ref().map(|own| own.view.as_ref()))?;
            findings = restore::check(&tree, Moment::Running, survey.memory_bytes);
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
        let known = own_tree(&survey.records)?;
        let ledger = |directory: &PathBuf| Ledger::new(directory, migration);
        let departure = depart(&known)?;
        let container = known
            .container
            .as_ref()
            .and_then(|_| podman::container(survey.pid));
        let archive = container.as_ref().map(|own| {
            let made = podman::export(&own.image.id, &self.workshop(migration)?);
            made.map_err(failure(FailureCode::CaptureFailed))
        });
        let archive = archive.transpose()?.unwrap_or_default();
        let frozen = Frozen::new(self.open()?, migration, target)?;
        let is_watchable = !capture::has_unnoticed_writes(&known);
        Ok(Box::new(HostSource {
            container,
            archive,
            departure,
            view: view_of(&known)?,
            services: known.services,
            frozen,
            contents: Vec::new(),
            copies: survey.copies,
            deltas: Deltas::default(),
            rest: Vec::new(),
            tree: Tree::default(),
            ranges: Vec::new(),
            leftovers: Leftovers::default(),
            addresses: (!known.inet_sockets.is_empty()).then_some(known.addresses),
            has_network: known.network.is_some(),
            is_watchable,
            shelf: None,
            leaves: false,
            watched: Vec::new(),
            streams: Streams::default(),
            machine: self.clone(),
            ledger: self.copies.as_ref().map(ledger).unwrap_or_default(),
            parting: Parting::new(self.visits.clone()),
        }))
    }

    fn destination(
        &self,
        migration: MigrationId,
        survey: &[u8],
        clock_offset_ns: i64,
        container: &[u8],
        allowance: &Allowance,
    ) -> Result<Box<dyn Destination>, Failure> {
        let tree = allowed_tree(survey, allowance, migration)?;
        let mut options = spawn_options(&tree, clock_offset_ns)?;
        let (standby, note) = stand_by(&tree)?;
        let (group, missed) = prepare_group(&tree);
        let note = note.or(missed);
        options.cgroup = standby.as_ref().map(|one| one.cgroup().to_owned());
        if let Some(group) = &group {
            options.cgroup = Some(group.directory().to_owned());
        }
        let own = match &tree.container {
            Some(one) => {
                let hull = Hull::make(one, container, &self.workshop(migration)?);
                let hull = hull.map_err(failure(FailureCode::RestoreFailed))?;
                options.cgroup = Some(hull.cgroup());
                let pid = options.hull.insert(Arc::new(hull)).pid();
                restore::surroundings_of_container(&tree, pid).map(Some)
            }
            None => {
                let group = options.cgroup.clone();
                let group = group.unwrap_or_else(|| directory_of_group(std::process::id()));
                restore::surroundings(&tree, &group, Plugs::Made)
            }
        };
        let own = own.map_err(failure(FailureCode::RestoreFailed))?;
        options.surroundings = own.map(Arc::new);
        let view = options.surroundings.as_ref().map(|own| own.view.clone());
        // The vessels come to be where this thread is, apart from the mounts.
        let view = enter(view.as_deref())?;
        if let Some(hull) = &options.hull {
            let odd = restore::check(&tree, Moment::Running, 0).into_iter();
            let mut odd: Vec<Found> = odd.map(found).collect();
            odd.extend(other_network(&tree, hull.pid()));
            if odd.iter().any(Found::refuses) {
                return Err(Failure::not_movable(reports(&odd)));
            }
        }
        let berth = Berth::new(self, migration, &tree, &options)?;
        if let Some(hull) = &options.hull {
            let manned = hull.man(berth.fleet.first());
            manned.map_err(failure(FailureCode::RestoreFailed))?;
        }
        let copies = Copies::new(self.copies.as_deref(), migration);
        Ok(Box::new(HostDestination {
            machine: self.clone(),
            migration,
            allowance: allowance.clone(),
            berth,
            copies,
            ahead: Arc::default(),
            spare: None,
            may_defer: false,
            streams: Streams::default(),
            shelf: None,
            supplier: None,
            moment: Moment::Running,
            tree,
            standby,
            group,
            hull: options.hull.clone(),
            options,
            note,
            _view: view,
        }))
    }

    fn sessions(&self) -> Result<Vec<SessionInfo>, Failure> {
        Ok(self.open()?.status()?)
    }

    fn resume(&self, session: &SessionInfo) -> Result<Box<dyn Supply>, Failure> {
        let mut kernel = self.open()?;
        kernel.adopt(session.session)?;
        let supplier = Supplier::recover(kernel.as_mut(), session.session)?;
        let missing = || Failure::new(FailureCode::SystemError, "nobody knows what it lacks");
        let supplier = supplier.ok_or_else(missing)?;
        supplier.own(kernel, session.session);
        Ok(Box::new(supplier))
    }

    fn adopt(&self, session: &SessionInfo) -> Result<Box<dyn Parked>, Failure> {
        let mut kernel = self.open()?;
        kernel.adopt(session.session)?;
        let load = |directory: &PathBuf| Ledger::load(directory, session.migration);
        let copies = self.copies.as_ref().map(load).transpose();
        let copies = copies.map_err(super::system_error("the notes of copied files"))?;
        let copies = copies.unwrap_or_default();
        let leftovers = leftovers(kernel.as_mut(), session.pid);
        let supplier = Supplier::recover(kernel.as_mut(), session.session)?;
        let tid = host::tree::first_alive(session.pid);
        let view =
            View::to_write(tid).map_err(super::system_error("what is mounted for a process"))?;
        Ok(Box::new(HostParked {
            kernel,
            session: session.session,
            pid: session.pid,
            pids: host::tree::below(&[session.pid]),
            arrives: Role::from(session.role) == Role::Destination,
            departs: copies.departs.clone(),
            container: copies.container_id(),
            copies,
            leftovers,
            view: view.map(Arc::new),
            supplier,
            parting: None,
            _streams: Streams::default(),
        }))
    }
}

/// Looks whether this host can take over the service that processes are. Directories that systemd will make for it need not be
/// there yet to be mounted.
fn prepare_service(tree: &mut Tree) -> Result<Option<Found>, Failure> {
    let Some(name) = tree.service().map(|one| one.name.clone()) else {
        return Ok(None);
    };
    let directories = restore::directories_of_service(&name);
    let Some(directories) = directories.map_err(failure(FailureCode::SystemError))? else {
        return Ok(Some(Found::new(
            &obstacle::destination::SERVICE_MISSING,
            name,
        )));
    };
    tree.mounts.retain(|one| {
        let path = path_of(&one.from);
        // So are the files of its control group, which systemd mounts for it (`memory.pressure`).
        let is_group = || path.iter().any(|part| part == name.as_str());
        let will_be_there = directories.iter().any(|made| path.starts_with(made))
            || path.starts_with("/sys/fs/cgroup") && is_group();
        one.source != MountSource::Bind || !will_be_there || path.exists()
    });
    Ok(None)
}

/// Tells systemd that the service which processes are leaves this host.
fn depart(tree: &Tree) -> Result<Option<Departure>, Failure> {
    let Some(service) = tree.service() else {
        return Ok(None);
    };
    let mut images = tree.processes.iter();
    let main = images.find(|image| image.pid() == service.main);
    let main = main.map_or(0, |image| image.host_pid());
    Departure::begin(&service.name, main).map_err(failure(FailureCode::SystemError))
}

/// Starts the service that processes are going to be, or says why it does not.
fn stand_by(tree: &Tree) -> Result<(Option<Standby>, Option<String>), Failure> {
    let Some(service) = tree.service() else {
        return Ok((None, None));
    };
    Ok(match Standby::start(&service.name) {
        Ok(standby) => (Some(standby), None),
        Err(error) => {
            let note = format!("{} runs without its service: {error}", service.name);
            (None, Some(note))
        }
    })
}

/// Makes the control group that processes had for themselves, or says why it does not.
fn prepare_group(tree: &Tree) -> (Option<PreparedGroup>, Option<String>) {
    let Some(place) = &tree.group_place else {
        return (None, None);
    };
    match PreparedGroup::make(place, &tree.groups) {
        Ok(group) => (Some(group), None),
        Err(error) => {
            let note = format!("there is no control group {} here: {error}", place.path);
            (None, Some(note))
        }
    }
}

/// The network of a container that podman has made, in which `pid` is, if it is not like the one that it had.
fn other_network(tree: &Tree, pid: u32) -> Option<Found> {
    let wanted = tree.network.as_ref()?;
    let end = Instant::now() + SETTLING;
    loop {
        let found = capture::network(pid);
        if found.as_ref().is_some_and(|found| found.is_like(wanted)) {
            return None;
        }
        if Instant::now() > end {
            tracing::debug!(?found, ?wanted, "podman has made another network");
            return Some(Found::process(&obstacle::destination::CONTAINER_NETWORK));
        }
        thread::sleep(Duration::from_millis(50));
    }
}

/// What the processes see, if it is something else than what this host sees.
fn view_of(tree: &Tree) -> Result<Option<View>, Failure> {
    let Some(first) = tree.first().filter(|_| odd_mounts(tree).is_empty()) else {
        return Ok(None);
    };
    let view = View::of(first.host_tid(), !tree.mounts.is_empty());
    view.map_err(failure(FailureCode::CaptureFailed))
}

/// Lets the calling thread see the same for a while.
fn enter(view: Option<&View>) -> Result<Option<ViewGuard>, Failure> {
    let guard = view.map(View::enter).transpose();
    guard.map_err(failure(FailureCode::SystemError))
}

/// Keeps packets to and from addresses from getting through: those of the network that the calling thread sees, and those by which the
/// host is known outside of it.
fn hold_back(
    kernel: &mut dyn Kernel,
    session: u32,
    addresses: &[MovedAddress],
) -> Result<(), Failure> {
    let (outside, own): (Vec<_>, Vec<_>) = addresses
        .iter()
        .partition(|one| one.flags.get() & OUTSIDE != 0);
    let [outside, own] =
        [outside, own].map(|all| all.into_iter().map(inet::mapped).collect::<Vec<_>>());
    kernel.hold(session, &own)?;
    if outside.is_empty() {
        return Ok(());
    }
    let held = view::outside(|| Ok(kernel.hold(session, &outside)));
    Ok(held.map_err(super::system_error("the network of this host"))??)
}

/// The processes of this host that are meant, and all below them.
fn members(target: &Target) -> Result<Vec<u32>, Failure> {
    let roots = host::tree::roots(target).map_err(failure(FailureCode::SystemError))?;
    let found = host::tree::below(&roots);
    match (found.is_empty(), target) {
        (false, _) => Ok(found),
        // Whoever asks for it is told why it cannot be moved.
        (true, Target::Process(pid)) => Ok(vec![*pid]),
        (true, _) => Err(Failure::new(
            FailureCode::NoSuchProcess,
            format!("{target} has no processes"),
        )),
    }
}
