// SPDX-License-Identifier: GPL-2.0
//! Prepares the destination from a survey: supervisor, cgroup, namespaces and the restore helper.

use crate::host::common::allowed_tree;
use crate::host::common::enter;
use crate::host::common::failure;
use crate::host::common::found;
use crate::host::common::reports;
use crate::host::destination::cgroups;
use crate::host::destination::cpu::CpuChange;
use crate::host::destination::hold_session;
use crate::host::destination::memory_limits::Reservation;
use crate::host::destination::spawn_options;
use crate::host::destination::HostDestination;
use crate::host::destination::VesselSession;
use crate::host::machine::HostMachine;
use crate::host::streams::Streams;
use crate::plan::ArrivalPlan;
use crate::siblings::group_of;
use pmig_core::obstacle;
use pmig_core::obstacle::destination::SHARE_SERVED;
use pmig_files::staging::StagedFiles;
use pmig_host::found::Found;
use pmig_host::process::cgroup_directory;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::siblings;
use pmig_image::tree::Tree;
use pmig_memory::precopy::receive::PrecopiedPages;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_relay::mailbox::Order;
use pmig_resources::container::renumber;
use pmig_resources::engine::rendezvous::Participant;
use pmig_resources::homefs;
use pmig_resources::host_check;
use pmig_resources::mounts::binds;
use pmig_resources::netns;
use pmig_resources::netns::prepare::HostVethMode;
use pmig_resources::prepared_namespaces;
use pmig_runtime::adapters::RUNTIMES;
use pmig_runtime::container::transfer::Parts;
use pmig_runtime::runtime::Arrival;
use pmig_sys::deadline::Deadline;
use pmig_ties::forwarding::takeover;
use pmig_ties::forwarding::takeover::TakeoverGuard;
use pmig_vessels::spawn_options::PreparedNamespaces;
use pmig_vessels::spawn_options::SpawnOptions;
use std::sync::Arc;
use std::time::Duration;

impl HostDestination {
    /// See [`crate::machine::Machine::destination`].
    pub(crate) fn new(
        machine: &HostMachine,
        plan: &ArrivalPlan<'_>,
        mut container: Parts<'_>,
    ) -> Result<Self, Failure> {
        let (migration, allowance) = (plan.migration, plan.allowance);
        let mut tree = allowed_tree(plan.survey, allowance, migration)?;
        let pids = machine.yield_to_homecoming(&tree, &Order::YieldPids)?;
        let decided = machine.decide_homefs(&mut tree, allowance.unprivileged.is_some())?;
        // This decision counts, and a server may have stopped answering since the admission.
        let served = decided
            .iter()
            .filter(|one| one.obstacle.code == SHARE_SERVED.code);
        let served = Vec::from_iter(served.map(|note| note.object.to_string()));
        machine.return_listeners(&mut tree)?;
        let takeover = TakeoverGuard::begin(machine.ties.clone(), migration, &tree)
            .map_err(pmig_proto::system_error("the forwarded ports"))?;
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
        let mut options = spawn_options(&tree, plan.clock_offset_ns)?;
        let mut arrival = Arrival::default();
        for runtime in RUNTIMES {
            runtime.arrive(
                &machine.job(Some(migration), &tree, |_| None),
                &mut container,
                &mut arrival,
            )?;
        }
        options.hull = arrival.container.clone();
        if let Some(created) = &arrival.container {
            renumber::apply(&mut tree, created.addresses());
            renumber::rename_bridges(&mut tree, &created.bridges());
        }
        let (group, missed) = cgroups::prepare_group(&tree, allowance)?;
        let note = arrival.note.take().or(missed);
        let own_group = group
            .as_ref()
            .filter(|_| arrival.container.is_none())
            .map(|group| group.directory().to_owned());
        options.cgroup = own_group
            .or(arrival.cgroup.clone())
            .or(allowance.cgroup.clone());
        let scope = cgroups::prepare_scope(&tree, &mut options)?;
        let is_exclusive = options.cgroup != allowance.cgroup;
        let reservation = Reservation::for_arrival(machine, &tree, &options, is_exclusive)?;
        let own = prepare_namespaces(&tree, &options)?;
        options.surroundings = own
            .or(homefs_mounts)
            .map(Arc::new)
            .or(allowance.mounts.clone());
        let view = options.surroundings.as_ref().map(|own| own.view.clone());
        // Vessels inherit this thread's namespaces, except for the mount namespace.
        let view = enter(view.as_deref())?;
        if let Some(created) = &options.hull {
            check_container(machine, &tree, created.pid())?;
        }
        let vessels = VesselSession::new(machine, migration, &tree, &options)?;

        let renumbered = arrival
            .container
            .as_ref()
            .map_or(&[][..], |created| created.addresses());
        let size = siblings::group(&tree).len();
        let participant =
            (size != 0).then(|| Participant::join(group_of(migration), size, renumbered));
        let saved = plan.checkpoint.clone().map(PrecopiedPages::in_checkpoint);
        let mut copies = StagedFiles::new(machine.copies.as_deref(), migration);
        copies.is_restore = plan.checkpoint.is_some();
        let cpu_change = CpuChange::of(plan)?;
        Ok(Self {
            machine: machine.clone(),
            migration,
            source: plan.source.clone(),
            may_lose_pid: plan.may_lose_pid,
            may_defer: plan.may_defer && !cpu_change.needs_all_pages(),
            cpu_change,
            is_restore: plan.checkpoint.is_some(),
            homefs_client,
            linked_client: None,
            prebuilds: false,
            is_preopening: false,
            yielded: Vec::from_iter(pids),
            private_copies: None,
            allowance: allowance.clone(),
            vessels,
            deputy: None,
            takeover,
            proxy_intent: None,
            copies,
            ahead: Arc::new(saved.unwrap_or_default()),
            precopy_failure: None,
            reservation,
            spare: None,
            has_precopy: plan.precopy_bytes != 0,
            head_start: None,
            streams: Streams::default(),
            page_store: None,
            postcopy_receiver: None,
            mode: CaptureMode::Running,
            tree,
            arrival,
            group,
            scope,
            options,
            note,
            served,
            participant,
            _view: view,
        })
    }
}

/// Creates the tree's private namespaces, or opens those of its created container.
fn prepare_namespaces(
    tree: &Tree,
    options: &SpawnOptions,
) -> Result<Option<PreparedNamespaces>, Failure> {
    let own = match &options.hull {
        Some(created) => prepared_namespaces::of_container(tree, created.pid()).map(Some),
        None => {
            let group = options
                .cgroup
                .clone()
                .map_or_else(|| cgroup_directory(std::process::id()), Ok);
            prepared_namespaces::make(
                tree,
                &group.map_err(failure(FailureCode::SystemError))?,
                HostVethMode::Made,
            )
        }
    };
    own.map_err(failure(FailureCode::RestoreFailed))
}

/// Makes the admission checks that had to wait for the container, in which the process `pid` and this thread are.
fn check_container(machine: &HostMachine, tree: &Tree, pid: u32) -> Result<(), Failure> {
    let findings = host_check::check(tree, CaptureMode::Running, 0).into_iter();
    let mut obstacles: Vec<Found> = findings
        .map(found)
        .chain(binds::differing(tree))
        .chain(network_mismatch(tree, pid))
        .collect();
    takeover::excuse(machine.ties.as_deref(), tree, &mut obstacles);
    match obstacles.iter().any(Found::refuses) {
        true => Err(Failure::not_movable(reports(&obstacles))),
        false => Ok(()),
    }
}

/// How long the kernel may take to autoconfigure the addresses of a new network namespace.
const AUTOCONF_LIMIT: Duration = Duration::from_secs(5);

/// Returns an obstacle if the network namespace that the engine created for `pid` differs from the container's original
/// one.
fn network_mismatch(tree: &Tree, pid: u32) -> Option<Found> {
    tree.container
        .as_ref()
        .filter(|own| !own.is_renumbered() && !own.engine.is_system())?;
    let wanted = tree.network.as_ref()?;
    let deadline = Deadline::after(AUTOCONF_LIMIT);
    loop {
        let found = netns::capture::network(pid);
        if found.as_ref().is_some_and(|found| found.is_like(wanted)) {
            return None;
        }
        if !deadline.pause(Duration::from_millis(50)) {
            tracing::debug!(
                ?found,
                ?wanted,
                "the engine created a different network namespace"
            );
            return Some(Found::process(&obstacle::destination::CONTAINER_NETWORK));
        }
    }
}
