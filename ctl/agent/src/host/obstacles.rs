// SPDX-License-Identifier: GPL-2.0
//! The source's admission checks: finds the obstacles to migrating local processes.

use crate::host::common::failure;
use crate::host::common::reports;
use crate::host::machine::HostMachine;
use crate::machine::Machine;
use pmig_core::obstacle;
use pmig_core::obstacle::selection;
use pmig_core::obstacle::Obstacle;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::ObstacleReport;
use pmig_state::compat::vdso;
use pmig_state::host::admission;
use pmig_state::host::found::Found;
use pmig_state::host::process;
use pmig_state::host::process::cgroup_directory;
use pmig_state::host::process::OwnProcess;
use pmig_state::host::process::ProcessFacts;
use pmig_state::host::view::NamespaceView;
use pmig_state::image::process::Image;
use pmig_state::image::thread::ThreadImage;
use pmig_state::image::tree::Tree;
use pmig_state::resources::inet;
use pmig_state::resources::namespaces::image::NamespaceImage;
use pmig_state::resources::ties;
use pmig_state::restorer;
use pmig_state::restorer::restore_plan::RestorePlan;
use pmig_state::runtime::podman::image::ContainerImage;
use pmig_state::runtime::systemd::obstacles;
use pmig_sys::bpf;
use pmig_wire::inet::MovedAddress;
use pmig_wire::mount::MountSource;
use pmig_wire::namespace::DEVICE_CLOSED;
use pmig_wire::thread::NO_NEW_PRIVS;
use std::fs::File;
use std::net::SocketAddr;
use std::os::fd::AsFd;

impl HostMachine {
    /// Returns the obstacles to the running or `frozen` processes in `records`.
    pub(crate) fn judge(
        &self,
        records: &[u8],
        frozen: bool,
    ) -> Result<Vec<ObstacleReport>, Failure> {
        let members = admission::Members::of(records);
        let mut all = admission::of_records(records, &members, frozen);
        // Frozen processes are in this migration's own session.
        if !frozen {
            let sessions = self.sessions()?;
            let held = |pid: &&u32| sessions.iter().any(|session| session.pid == **pid);
            for pid in members.host_pids.iter().filter(held) {
                all.push(Found::new(&selection::IN_SESSION, format!("process {pid}")));
            }
        }
        let found = match frozen {
            true => programs_of_pmig(&members),
            false => protected(&members)?,
        };
        for found in found {
            let is_known =
                |other: &Found| other.obstacle == found.obstacle && other.object == found.object;
            if !all.iter().any(is_known) {
                all.push(found);
            }
        }
        for pid in vdso::apart(records) {
            all.push(of_process(&members, pid, &obstacle::source::VDSO_APART));
        }
        let tree = Tree::from_records(records);
        // Querying systemd takes too long while the processes are frozen.
        if let Some(tree) = tree.as_ref().ok().filter(|_| !frozen) {
            let names: Vec<&str> = tree.services.iter().map(|one| one.name.as_str()).collect();
            let found = obstacles::obstacles(&names, &members.host_pids);
            all.extend(found.map_err(failure(FailureCode::SystemError))?);
        }
        if let Some((tree, one)) = tree
            .as_ref()
            .ok()
            .and_then(|tree| Some((tree, tree.container.as_ref()?)))
        {
            let is_kept = [
                &obstacle::source::CGROUP_CHANGES,
                &obstacle::source::PARENT_CHANGES,
            ];
            all.retain(|found| !is_kept.contains(&found.obstacle));
            all.push(of_container(tree, one));
        }
        let ties = tree.as_ref().ok().filter(|_| !frozen);
        if let Some((tree, image)) = ties.and_then(|tree| Some((tree, tree.ties.image.as_ref()?))) {
            // The proxy stands for the parent, the session and the process group.
            let kept = [
                &obstacle::source::PARENT_CHANGES,
                &obstacle::source::SESSION_CHANGES,
                &obstacle::source::GROUP_CHANGES,
            ];
            all.retain(|found| !image.has_parent || !kept.contains(&found.obstacle));
            all.extend(ties::notes::of(tree, image));
            let has_view = tree.homefs.view().is_some();
            all.retain(|found| !has_view || found.obstacle != &obstacle::source::LOCAL_SERVICES);
            let is_missing =
                ties::deputy::check_host().is_err() || ties::deputy::lacks_libraries(tree);
            all.extend(is_missing.then(|| Found::process(&obstacle::source::RELAY_MISSING)));
        }
        if tree.as_ref().is_ok_and(has_only_served_locks) {
            all.retain(|found| found.obstacle != &obstacle::source::FILE_LOCK_LEAVES);
        }
        match tree {
            Ok(tree) => match RestorePlan::of(&tree) {
                _ if !unsupported_mounts(&tree).is_empty() => all.extend(unsupported_mounts(&tree)),
                Err(error) => {
                    all.push(Found::new(&obstacle::source::ODD_PARENT, error.to_string()))
                }
                Ok(outline) => {
                    let sockets = restorer::unconnectable_unix_sockets(&tree).into_iter();
                    let odd = &obstacle::source::UNIX_STATE;
                    all.extend(sockets.map(|id| of_file(&tree, id, odd)));
                    let rings = outline.early_rings(&tree).into_iter();
                    let odd = &obstacle::source::IO_URING_SHARED;
                    all.extend(rings.map(|id| of_file(&tree, id, odd)));
                    let stranded = inet::capture::stranded_sockets(&tree).into_iter();
                    all.extend(stranded.map(|(id, why)| of_file(&tree, id, why)));
                    for one in &tree.services {
                        all.retain(|found| found.obstacle != &obstacle::source::CGROUP_CHANGES);
                        let what = match one.is_parted {
                            true => &obstacle::source::SERVICE_PARTED,
                            false => &obstacle::source::SERVICE_MOVES,
                        };
                        all.push(Found::new(what, &one.name));
                    }
                    if let Some(place) = &tree.group_place {
                        all.retain(|found| found.obstacle != &obstacle::source::CGROUP_CHANGES);
                        all.push(Found::new(&obstacle::source::CGROUP_MOVES, &place.path));
                    }
                    let odd = tree.groups.iter().filter(|one| one.is_odd);
                    let odd = odd.map(|one| match one.path.as_str() {
                        "" => Found::process(&obstacle::source::CGROUP_KIND),
                        path => Found::new(&obstacle::source::CGROUP_KIND, path),
                    });
                    all.extend(odd);
                    all.extend(overlays(&tree));
                    // systemd and podman recreate the device filter of a service or container.
                    let is_kept = tree.services.is_empty() && tree.container.is_none();
                    if tree.has_other_root() && is_kept {
                        all.extend(device_filter_obstacles(&tree));
                    }
                    all.extend(tree.host_addresses().map(|one| {
                        let address = inet::image::address_of(one.family.get(), one.address);
                        Found::new(&obstacle::source::ADDRESS_MOVES, address.to_string())
                    }));
                }
            },
            Err(_) if all.iter().any(Found::refuses) => {}
            // The destination could not parse these records either.
            Err(error) => all.push(Found::new(&obstacle::source::NO_CAPTURE, error.to_string())),
        }
        all.sort_by_key(|found| !found.refuses());
        Ok(reports(&all))
    }
}

/// Returns whether all file locks of the processes stay on their home node.
fn has_only_served_locks(tree: &Tree) -> bool {
    let tables = tree.processes.iter().flat_map(Image::tables);
    let mut locks = tables
        .flat_map(|table| table.locks)
        .chain(&tree.detached_locks);
    locks.all(|lock| {
        tree.file(lock.file.get())
            .is_some_and(|of| tree.homefs.serves(&of.path))
    })
}

/// Returns the obstacles for running processes that are protected, and the notes that every migration has.
fn protected(members: &admission::Members) -> Result<Vec<Found>, Failure> {
    let system = failure(FailureCode::SystemError);
    let own = OwnProcess::read().map_err(&system)?;
    let mut all = Vec::new();
    for (index, pid) in members.host_pids.iter().enumerate() {
        let Some(process) = ProcessFacts::read(*pid).map_err(&system)? else {
            continue;
        };
        let mut more: Vec<Found> = process.protected(&own).into_iter().collect();
        match members.name(*pid) {
            Some(name) => {
                // A child may have ended since it was described.
                more.retain(|found| found.obstacle != &selection::EXITING);
                let named = |found: Found| Found::new(found.obstacle, name.clone());
                more = more.into_iter().map(named).collect();
            }
            None if index == 0 => more.extend(admission::notes(&process)),
            None => {}
        }
        all.extend(more);
    }
    Ok(all)
}

/// The cheap form of [`protected`] for frozen processes. A process that was not protected at the survey, or its child,
/// can only have become so by executing pmig.
fn programs_of_pmig(members: &admission::Members) -> Vec<Found> {
    let pids = members.host_pids.iter().copied();
    let odd = pids.filter(|pid| process::is_pmig(*pid));
    odd.map(|pid| of_process(members, pid, &selection::PMIG_ITSELF))
        .collect()
}

/// Returns `obstacle` for an open file, named by the first file descriptor that refers to it.
fn of_file(tree: &Tree, id: u32, obstacle: &'static Obstacle) -> Found {
    let uses = tree.uses();
    let first = uses.descriptors(id).first();
    let name = first.and_then(|holder| {
        let pid = tree.processes.get(holder.place)?.host_pid();
        Some(format!("descriptor {} of process {pid}", holder.fd()))
    });
    let name = name.unwrap_or_else(|| format!("file #{id}"));
    Found::new(obstacle, name)
}

/// Returns `obstacle` for the process with the host PID `pid`.
fn of_process(members: &admission::Members, pid: u32, obstacle: &'static Obstacle) -> Found {
    match members.name(pid) {
        Some(name) => Found::new(obstacle, name),
        None => Found::process(obstacle),
    }
}

/// Returns the note that a podman container moves, or the reason why it cannot.
fn of_container(tree: &Tree, one: &ContainerImage) -> Found {
    // podman connects it to the network at once, and both hosts would answer for its address.
    let mut devices = tree.network.iter().flat_map(NamespaceImage::plugged);
    let leads_out = devices.any(|own| own.flags.get() & DEVICE_CLOSED == 0);
    let odd = leads_out.then(|| "other hosts reach its network directly".to_owned());
    let comes = |port: &SocketAddr| {
        let mut moved = tree.host_addresses();
        let is_it = |own: &MovedAddress| {
            inet::image::address_of(own.family.get(), own.address) == port.ip()
        };
        port.ip().is_unspecified() || port.ip().is_loopback() || moved.any(is_it)
    };
    let stays = one.ports.iter().find(|port| !comes(port));
    let stays = stays.map(|port| {
        let address = port.ip();
        format!("its port {port} needs the address {address}, which stays here without --address")
    });
    let odd = odd.or(stays);
    match one.odd.clone().or(odd) {
        None => Found::new(&obstacle::source::CONTAINER_MOVES, &one.name),
        Some(odd) => {
            let text = format!("{} ({odd})", one.name);
            Found::new(&obstacle::source::CONTAINER_KIND, text)
        }
    }
}

/// Returns obstacles for processes that can have `CAP_MKNOD` and are kept from using devices only by their cgroup's BPF
/// device filter.
fn device_filter_obstacles(tree: &Tree) -> Vec<Found> {
    /// `CAP_MKNOD` of include/uapi/linux/capability.h
    const CAP_MKNOD: u64 = 1 << 27;
    // Without `no_new_privs`, root regains the bounding set at every `execve`.
    let has = |one: &ThreadImage| {
        let Some(own) = &one.credentials else {
            return false;
        };
        let own = &own.credentials;
        let is_bound = one.thread.flags.get() & NO_NEW_PRIVS != 0;
        let all = if is_bound {
            own.permitted
        } else {
            own.bounding
        };
        all.get() & CAP_MKNOD != 0
    };
    let is_filtered = |one: &Image| {
        let group = cgroup_directory(one.host_pid()).and_then(File::open);
        match group.and_then(|group| bpf::device_filters(group.as_fd())) {
            Ok(count) => count != 0,
            // Without a mounted cgroup v2 hierarchy, or without cgroup BPF, nobody has attached a filter.
            Err(error) => !matches!(
                error.raw_os_error(),
                Some(libc::ENOENT | libc::EBADF | libc::EINVAL | libc::ENOSYS)
            ),
        }
    };
    let may = |one: &&Image| one.threads.iter().any(has) && is_filtered(one);
    let all = tree.processes.iter().filter(may);
    all.map(|one| {
        Found::new(
            &obstacle::source::DEVICE_FILTER,
            format!("process {}", one.pid()),
        )
    })
    .collect()
}

/// Returns a note for each overlayfs mount, whose upper layer moves too.
fn overlays(tree: &Tree) -> impl Iterator<Item = Found> + '_ {
    let all = tree.mounts.iter();
    let all = all.filter(|one| one.source == MountSource::Overlay);
    let paths = all.map(|one| String::from_utf8_lossy(&one.path));
    paths.map(|path| Found::new(&obstacle::source::OVERLAY_MOVES, path))
}

/// Returns obstacles for the mounts that cannot be recreated on another host.
pub(crate) fn unsupported_mounts(tree: &Tree) -> Vec<Found> {
    let some = tree.spaces.iter().flat_map(|space| &space.mounts);
    let odd = tree.mounts.iter().chain(some);
    let odd = odd.filter(|one| one.source == MountSource::Other);
    odd.map(|one| {
        let [path, what] = [&one.path, &one.from].map(|bytes| String::from_utf8_lossy(bytes));
        Found::new(&obstacle::source::MOUNT_KIND, format!("{path} ({what})"))
    })
    .collect()
}

/// Returns the namespaces of the processes, if they differ from the host's.
pub(crate) fn view_of(tree: &Tree) -> Result<Option<NamespaceView>, Failure> {
    let Some(first) = tree.first().filter(|_| unsupported_mounts(tree).is_empty()) else {
        return Ok(None);
    };
    let has_mounts = !tree.mounts.is_empty()
        || tree.homefs.client.is_some()
        || tree.copied.inherited_mounts.is_some();
    let view = NamespaceView::of(first.host_tid(), has_mounts);
    view.map_err(failure(FailureCode::CaptureFailed))
}
