// SPDX-License-Identifier: GPL-2.0
//! The real [`Destination`]: restores the processes of an incoming migration.

use crate::host::common::block_packets;
use crate::host::common::failure;
use crate::host::destination::cpu::CpuChange;
use crate::host::destination::memory_limits::Reservation;
use crate::host::destination::staging::Arrived;
use crate::host::machine::HostMachine;
use crate::host::streams::lost;
use crate::host::streams::Streams;
use crate::machine::Captured;
use crate::machine::Destination;
use crate::machine::Machine;
use crate::machine::Parked;
use crate::machine::Received;
use crate::plan::ArrivalPlan;
use crate::policy::Allowance;
use pmig_compat::facts::HostClocks;
use pmig_core::obstacle::destination::PID_TAKEN;
use pmig_files::staging::StagedFiles;
use pmig_host::error::VesselError;
use pmig_host::found::Found;
use pmig_host::view::NamespaceViewGuard;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::siblings;
use pmig_image::tree::Tree;
use pmig_memory::page_store::PageStore;
use pmig_memory::postcopy::receiver::PostcopyReceiver;
use pmig_memory::precopy::receive::PrecopiedPages;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::Connection;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_proto::Precopied;
use pmig_proto::Prepared;
use pmig_proto::Ready;
use pmig_proto::Role;
use pmig_resources::cgroup::prepare::PreparedCgroup;
use pmig_resources::engine::rendezvous::Participant;
use pmig_resources::homefs::locks::reclaim;
use pmig_resources::homefs::restore::NewClient;
use pmig_resources::private_copies::transfer::Ask;
use pmig_resources::private_copies::transfer::Fetcher;
use pmig_resources::siblings::addresses::blocked_on_arrival;
use pmig_runtime::runtime::Arrival;
use pmig_runtime::systemd::login;
use pmig_state::restorer::tree_restorer::TreeRestorer;
use pmig_sys::kernel::Kernel;
use pmig_ties::forwarding::takeover::TakeoverGuard;
use pmig_ties::homecoming::AwaitedDeputy;
use pmig_ties::homefs::LinkedClient;
use pmig_ties::transition::ProxyIntent;
use pmig_vessels::spawn_options::SpawnOptions;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

/// How long freezing an idle vessel may take.
const VESSEL_DEADLINE: Duration = Duration::from_secs(10);

/// Computes the time namespace offsets that make the processes' clocks continue from their values on the source.
pub(crate) fn spawn_options(tree: &Tree, clock_offset_ns: i64) -> Result<SpawnOptions, Failure> {
    let here = HostClocks::now().map_err(failure(FailureCode::SystemError))?;
    let first = tree
        .first()
        .ok_or_else(|| Failure::new(FailureCode::ProtocolError, "the peer has sent no process"))?;
    let then = &first.clocks;
    // The source's current wall-clock time.
    let there = here.realtime.saturating_sub(clock_offset_ns);
    let passed = there.saturating_sub(then.realtime.get()).max(0);
    let offset = |view: i64, host: i64| view.saturating_add(passed).saturating_sub(host);
    Ok(SpawnOptions {
        monotonic_offset: offset(then.monotonic.get(), here.monotonic),
        boottime_offset: offset(then.boottime.get(), here.boottime),
        ..SpawnOptions::default()
    })
}

/// Returns the failure for memory or files that could not be received.
pub(super) fn receive_error(errno: Option<i32>, error: impl ToString) -> Failure {
    Failure::new(
        FailureCode::RestoreFailed.or_tampered(errno),
        error.to_string(),
    )
}

/// Returns the failure for vessels that could not be created. It names a taken PID, so that the source starts over.
pub(super) fn build_error(error: VesselError) -> Failure {
    let mut failure = Failure::new(FailureCode::RestoreFailed, error.to_string());
    if let VesselError::PidTaken { tid } = error {
        failure.obstacles = vec![Found::new(&PID_TAKEN, tid.to_string()).report()];
    }
    failure
}

/// Keeps the user's logout from removing the IPC objects of `tree`.
pub(super) fn hold_session(tree: &Tree) -> Result<(), Failure> {
    // logind removes nothing in the namespaces of a system container, or of a user who lingers.
    tree.ipc_user()
        .filter(|_| tree.system_container().is_none() && tree.container_user().is_none())
        .map_or(Ok(()), login::hold_session)
        .map_err(pmig_proto::system_error("a logind session for the user"))
}

/// The vessels and their module session.
#[derive(Debug)]
pub(crate) struct VesselSession {
    // Dropped first: the module kills what is in the session.
    pub(crate) kernel: Box<dyn Kernel>,
    pub(crate) session: u32,
    pub(crate) restorer: TreeRestorer,
}

impl VesselSession {
    pub(crate) fn new(
        machine: &HostMachine,
        migration: MigrationId,
        tree: &Tree,
        options: &SpawnOptions,
    ) -> Result<Self, Failure> {
        let mut kernel = machine.open_outside()?;
        let session = kernel.session_new(Role::Destination.into(), migration)?;
        let restorer = match options.hull.as_ref().map(|created| created.pid()) {
            Some(pid) => TreeRestorer::convert(tree, pid, options, |vessel, stub, donor| {
                kernel
                    .convert(session, (pid, donor), vessel, stub)
                    .map_err(io::Error::other)
            }),
            None => TreeRestorer::spawn(tree, options),
        };
        let restorer = restorer.map_err(failure(FailureCode::RestoreFailed))?;
        Ok(Self {
            kernel,
            session,
            restorer,
        })
    }

    /// Blocks packets, so that this host does not answer for connections that are not restored yet.
    pub(super) fn block_packets(&mut self, tree: &Tree) -> Result<(), Failure> {
        match siblings::has_addresses(tree) {
            false => Ok(()),
            true => block_packets(
                self.kernel.as_mut(),
                self.session,
                &blocked_on_arrival(tree),
                (tree, pmig_resources::inet::in_place::ports(tree).as_ref()),
            ),
        }
    }

    /// Has the module put sockets into the states that no system call can reach.
    fn reconnect(&mut self, tree: &Tree) -> Result<(), Failure> {
        for one in self.restorer.sockets(tree) {
            let one = one.map_err(failure(FailureCode::RestoreFailed))?;
            for records in &one.records {
                self.kernel
                    .socket(self.session, one.socket.as_fd(), records)?;
            }
        }
        Ok(())
    }

    /// Registers the vessels created since the last call with the module.
    fn register_new(&mut self) -> Result<(), Failure> {
        for pid in self.restorer.take_unlisted() {
            self.kernel
                .vessel(self.session, pid, self.restorer.stub())?;
        }
        Ok(())
    }
}

/// The processes of an incoming migration, while they are restored.
#[derive(Debug)]
pub(crate) struct HostDestination {
    pub(crate) machine: HostMachine,
    pub(crate) migration: MigrationId,
    /// The source's agent.
    pub(crate) source: Option<PeerAddress>,
    /// Whether they come from a checkpoint.
    is_restore: bool,
    cpu_change: CpuChange,
    /// The client of their served directories, before and after it is linked.
    pub(crate) homefs_client: Option<NewClient>,
    pub(crate) linked_client: Option<LinkedClient>,
    /// Whether their files are preopened, so that their vessels can be prebuilt.
    pub(crate) prebuilds: bool,
    /// Whether a thread is still doing that.
    is_preopening: bool,
    /// On their home node: keeps their PIDs and the addresses of their listeners free.
    pub(crate) yielded: Vec<OwnedFd>,
    pub(crate) options: SpawnOptions,
    pub(crate) allowance: Allowance,
    /// The page streams. Dropped before the vessels, whose memory they may hold.
    pub(crate) streams: Streams,
    pub(crate) vessels: VesselSession,
    /// The deputy whose place they take.
    pub(crate) deputy: Option<AwaitedDeputy>,
    takeover: TakeoverGuard,
    proxy_intent: Option<ProxyIntent>,
    pub(crate) copies: StagedFiles,
    /// Set if the survey has needed private copies.
    pub(crate) private_copies: Option<Fetcher>,
    pub(crate) mode: CaptureMode,
    /// The surveyed tree at first, then the captured one.
    pub(crate) tree: Tree,
    /// Whether pre-copy is directed by orders.
    pub(crate) has_precopy: bool,
    /// What has arrived while this host prepared.
    head_start: Option<Arrived>,
    /// The first error that has left work for the freeze.
    precopy_failure: Option<String>,
    /// Their share of the memory limits of their cgroups.
    reservation: Reservation,
    /// The pre-copied memory that is not staged.
    pub(crate) ahead: Arc<PrecopiedPages>,
    /// A post-copy handler for that memory, created before the freeze and not in use yet.
    pub(crate) spare: Option<PostcopyReceiver>,
    /// Whether they may resume before the pre-copied pages are installed.
    pub(crate) may_defer: bool,
    /// See [`ArrivalPlan::may_lose_pid`].
    may_lose_pid: bool,
    /// The page store, if memory comes through one.
    pub(crate) page_store: Option<PageStore>,
    /// Fetches their missing pages after the thaw.
    pub(crate) postcopy_receiver: Option<PostcopyReceiver>,
    /// The service or container that awaits them. Dropped after the vessels.
    pub(crate) arrival: Arrival,
    /// Their own cgroup.
    pub(crate) group: Option<PreparedCgroup>,
    /// The scope of their proxy, and theirs too if they have no other cgroup.
    pub(crate) scope: Option<PreparedCgroup>,
    /// Why they could not get their service, their cgroup or their deputy's place.
    pub(crate) note: Option<String>,
    /// The notes of the shares that their home node serves.
    pub(crate) served: Vec<String>,
    /// Their part in a group.
    participant: Option<Arc<Participant>>,
    /// Keeps this thread in their namespaces until the other fields are dropped.
    pub(crate) _view: Option<NamespaceViewGuard>,
}

impl HostDestination {
    /// Returns the outcome so far.
    pub(crate) fn rebuilt(&self) -> Ready {
        let notes = self.vessels.restorer.notes().iter();
        let slow = self
            .precopy_failure
            .iter()
            .map(|cause| format!("an error on the destination has lengthened the pause: {cause}"));
        Ready {
            pid: self.pid(),
            notes: notes.chain(&self.note).cloned().chain(slow).collect(),
            served_shares: self.served.clone(),
            came_home: self.deputy.is_some(),
        }
    }
}

impl Destination for HostDestination {
    fn pid(&self) -> u32 {
        self.vessels.restorer.pid(0).unwrap_or(0)
    }

    fn prepare(
        &mut self,
        plan: &ArrivalPlan<'_>,
        store: Option<PageStore>,
    ) -> Result<Prepared, Failure> {
        self.reach_home()?;
        self.page_store = store;
        // The head start has promised it.
        let ahead =
            plan.precopy_bytes != 0 && (self.has_room(plan.precopy_bytes) || plan.has_head_start);
        self.preopen(ahead)?;
        if plan.expects_postcopy && !ahead {
            self.prepare_postcopy();
        }
        Ok(Prepared { has_room: ahead })
    }

    fn receive_head_start(&mut self, streams: &[Box<dyn Connection>]) -> Result<(), Failure> {
        self.open_streams(streams)?;
        self.head_start = Some(self.receive_first_round(streams[0].as_ref())?);
        Ok(())
    }

    fn fetch_private_copies(&mut self, ask: Ask<'_>) -> Result<(), Failure> {
        let missing = || {
            Failure::new(
                FailureCode::SystemError,
                "this agent has no state directory",
            )
        };
        let directory = self
            .machine
            .state_directory()
            .ok_or_else(missing)?
            .join("private-copies");
        let fetcher = self
            .private_copies
            .insert(Fetcher::new(directory, self.allowance.memory()));
        fetcher
            .fetch(&mut self.tree, CaptureMode::Running, ask)
            .map_err(failure(FailureCode::RestoreFailed))
    }

    fn precopy(
        &mut self,
        streams: &[Box<dyn Connection>],
        prepared: Prepared,
    ) -> Result<Precopied, Failure> {
        if self.head_start.is_none() {
            self.open_streams(streams)?;
        }
        let precopied = match prepared.has_room {
            true => self.receive_precopy(streams[0].as_ref())?,
            false => {
                self.prebuild();
                Precopied::Pages(0)
            }
        };
        self.intend_proxy()?;
        self.wait_for_home()?;
        Ok(precopied)
    }

    fn build(&mut self, captured: &Captured, ask: Option<Ask<'_>>) -> Result<(), Failure> {
        match ask {
            Some(ask) => self.build_frozen(captured, ask),
            None => self.build_frozen(captured, &mut |_| Err(io::ErrorKind::NotConnected.into())),
        }
    }

    fn wanted(&mut self) -> Result<Vec<u8>, Failure> {
        let failed = failure(FailureCode::RestoreFailed);
        if self.mode == CaptureMode::Running {
            self.copies
                .prepare(&self.tree, self.mode)
                .map_err(&failed)?;
        }
        let wanted = self.copies.wanted(&self.tree).map_err(&failed)?;
        if self.mode == CaptureMode::Frozen {
            // Any further writer already has them open.
            self.copies.close();
        }
        Ok(wanted)
    }

    fn receive_files(&mut self, connection: &dyn Connection) -> Result<u64, Failure> {
        let mut stream = connection
            .try_clone()
            .map_err(pmig_proto::system_error("the page connection"))?;
        self.copies
            .receive_first(&self.tree, &mut stream)
            .map_err(|error| receive_error(error.errno(), error))
    }

    fn transfer(&mut self, connection: &dyn Connection) -> Result<Received, Failure> {
        if self.streams.is_empty() {
            self.open_streams(&[connection.try_clone().map_err(lost)?])?;
        }
        Ok(Received {
            totals: self.receive_frozen(connection)?,
            needs_postcopy: self.needs_postcopy(),
        })
    }

    fn commit(self: Box<Self>) -> Result<Box<dyn Parked>, Failure> {
        Ok(Box::new(self.park()?))
    }

    fn rebuild(&mut self, postcopy: Vec<Box<dyn Connection>>) -> Result<Ready, Failure> {
        for connection in postcopy {
            self.connect(connection);
        }
        let failed = failure(FailureCode::RestoreFailed);
        let VesselSession {
            kernel,
            session,
            restorer,
        } = &mut self.vessels;
        restorer.set_group(self.participant.clone());
        while let Some(records) = restorer.share_memory(&self.tree).map_err(&failed)? {
            kernel.share(*session, &records)?;
        }
        kernel.share(*session, &restorer.shares(&self.tree).map_err(&failed)?)?;
        restorer.settle(&self.tree).map_err(&failed)?;
        self.copies.place_private(&self.tree).map_err(&failed)?;
        self.cpu_change.apply(&self.tree, restorer)?;
        restorer.finish(&self.tree).map_err(&failed)?;
        let pids = restorer.pids(&self.tree);
        kernel.freeze(*session, &pids, VESSEL_DEADLINE)?;
        reclaim::restore(&self.tree, &pids, kernel.as_mut(), *session)
            .map_err(pmig_proto::system_error("the locks of the file server"))?;
        let uses = self.tree.uses();
        for (place, pid) in pids.iter().enumerate() {
            let records = restorer.restore_records(&self.tree, &uses, place);
            let records = records.map_err(&failed)?;
            kernel.restore(*session, *pid, &records)?;
        }
        Ok(self.rebuilt())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::realtime_ns;
    use pmig_image::process::Image;

    #[test]
    fn clocks_go_on_where_they_were() {
        let mut image = Image::empty(7);
        let hour = 3_600_000_000_000i64;
        image.clocks.realtime = (realtime_ns() - 1_000_000_000 + hour).into();
        image.clocks.monotonic = 5_000_000_000i64.into();
        // The source's clock is an hour ahead, and the survey is a second old.
        let options = spawn_options(&Tree::from(image), -hour).expect("clocks");
        let here = HostClocks::now().expect("clocks").monotonic;
        let view = here + options.monotonic_offset;
        assert!((5_900_000_000..7_000_000_000).contains(&view), "{view}");
    }
}

mod admission;
mod build;
mod cgroups;
mod commit;
mod cpu;
pub(crate) mod head_start;
mod home_link;
mod homecoming;
mod memory_limits;
mod pages;
mod prepare;
mod staging;
mod workload;
