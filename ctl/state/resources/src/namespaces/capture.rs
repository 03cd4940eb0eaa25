// SPDX-License-Identifier: GPL-2.0
//! Captures the namespaces in which the tree differs from the host, and recognizes those that pmig creates itself: a
//! PID namespace when a PID is taken, and a time namespace when clocks differ.

use crate::engine::cause;
use crate::namespaces::census;
use crate::namespaces::users;
use crate::netns;
use crate::sysctls::settings;
use nix::sched::setns;
use nix::sched::unshare;
use nix::sched::CloneFlags;
use nix::sys::utsname::uname;
use pmig_host::namespaces::HostNamespaces;
use pmig_host::process_tree::first_alive;
use pmig_host::view::namespace;
use pmig_host::view::namespace_of;
use pmig_image::cause::Cause;
use pmig_image::namespaces::NamespaceImage;
use pmig_image::namespaces::UtsImage;
use pmig_image::namespaces::IPC_SYSCTLS;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_runtime::container::image::ContainerImage;
use pmig_runtime::lifecycle::exec;
use pmig_sys::gone::UnlessGone;
use pmig_sys::namespace;
use pmig_sys::procfs;
use pmig_sys::procfs::path::THREAD_SELF;
use pmig_sys::procfs::status::Status;
use pmig_sys::procfs::tasks;
use pmig_wire::process::InnerNumber;
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::sync::OnceLock;

/// The `comm` that the vessel program gives the init of a PID namespace created by pmig.
const INIT_NAME: &str = "pmig-init";

/// Returns the `NSpid` list of a process: its PIDs from this namespace inwards.
fn numbers(pid: u32) -> Vec<u32> {
    Status::read(pid).unwrap_or_default().namespace_pids()
}

/// Returns the parent of a process, or `None` if the process is gone or hidden.
fn parent(pid: u32) -> io::Result<Option<u32>> {
    Ok(Status::read(pid)
        .unless_unreadable()?
        .and_then(|status| status.ppid()))
}

/// Returns whether a thread is in a nested PID namespace.
pub(crate) fn has_own_pid_namespace(tid: u32) -> bool {
    numbers(tid).len() > 1
}

/// Returns whether a process is in a PID or time namespace that pmig created.
pub(crate) fn is_pmig(pid: u32) -> bool {
    match numbers(pid).len() {
        1 => return has_own_time_namespace(pid),
        2 => {}
        _ => return false,
    }
    let Ok(own) = namespace(pid, "pid") else {
        return false;
    };
    let mut ancestor = pid;
    // The process is a descendant of the init, or of the main process of a service, whose parent is systemd.
    for _ in 0..64 {
        let Ok(Some(next)) = parent(ancestor) else {
            return false;
        };
        if next == 0 || !namespace(next, "pid").is_ok_and(|theirs| theirs == own) {
            let has_keeper =
                |own| census::members("pid", own).is_ok_and(|all| all.into_iter().any(is_keeper));
            return numbers(ancestor).last() != Some(&1) && own.is_some_and(has_keeper);
        }
        ancestor = next;
        if numbers(ancestor).last() == Some(&1) {
            return is_init(ancestor);
        }
    }
    false
}

/// Fails unless a process is the init of its PID namespace, and all other members are its descendants.
pub fn require_whole(pid: u32) -> Result<(), Cause> {
    let numbers = numbers(pid);
    let is_init = numbers.len() > 1 && numbers.last() == Some(&1);
    // Another owner is refused with the user namespace.
    if !is_init {
        return Err(Cause::new(
            "its init stays behind",
            "select the namespace's init (its PID 1)",
        ));
    }
    entered_by(pid)?.map_or(Ok(()), |other| {
        Err(Cause::new(
            format!("process {other} has entered it from outside"),
            "end that process, or wait until it exits",
        ))
    })
}

/// Finds a process that has entered the PID namespace of `init` from outside.
fn entered_by(init: u32) -> io::Result<Option<u32>> {
    let Some(own) = namespace(init, "pid")? else {
        return Ok(None);
    };
    for other in census::members("pid", own)?
        .into_iter()
        .filter(|pid| *pid != init)
    {
        // A parent that has just exited has had its children reparented inside the namespace.
        let around = parent(other)?.map_or(Ok(None), |pid| namespace(pid, "pid"))?;
        if around.is_some_and(|around| around != own) && !exec::is_transient(other, init)? {
            return Ok(Some(other));
        }
    }
    Ok(None)
}

/// Returns whether a process is in a time namespace created by the host's root, as a migrated process is that kept its
/// PID. Whether pmig created it is unknown and irrelevant: it holds only two offsets, which every capture records.
fn has_own_time_namespace(pid: u32) -> bool {
    let host = Some(HostNamespaces::own().time.into());
    namespace(pid, "time").is_ok_and(|own| own != host) && is_of_host(pid, "time")
}

/// Returns whether a namespace is owned by the host's user namespace, so that root of another one has no capabilities
/// over it.
pub fn is_of_host(pid: u32, kind: &str) -> bool {
    owner(pid, kind).ok() == Some(HostNamespaces::own().user.into())
}

fn owner(pid: u32, kind: &str) -> io::Result<u64> {
    let file = File::open(procfs::path::ns(first_alive(pid), kind))?;
    Ok(File::from(namespace::users(file.as_fd())?)
        .metadata()?
        .ino())
}

/// Returns whether a namespace of a process has the owner that it would have on the destination: the host's user
/// namespace, that of a system container, or one of the user of a rootless container.
pub(crate) fn keeps_owner(tree: &Tree, pid: u32, kind: &str) -> bool {
    if let Some(uid) = tree.container_user() {
        let file = File::open(procfs::path::ns(first_alive(pid), kind));
        return matches!(
            file.and_then(|own| namespace::belongs_to(own.as_fd(), uid)),
            Ok(true)
        );
    }
    match tree.system_container().and(tree.first()) {
        Some(init) => owner(pid, kind).ok() == Some(init.namespaces.user.get().into()),
        None => is_of_host(pid, kind),
    }
}

/// Like [`keeps_owner`], with the cause.
pub(crate) fn require_same_owner(tree: &Tree, pid: u32, kind: &str) -> Result<(), Cause> {
    keeps_owner(tree, pid, kind)
        .then_some(())
        .ok_or_else(Cause::foreign_owner)
}

/// Fails if a namespace has a [`stranger`].
fn require_exclusive(tid: u32, kind: &str, pids: &[u32]) -> Result<(), Cause> {
    stranger(tid, kind, pids)?.map_or(Ok(()), |pid| Err(Cause::shared_with(pid)))
}

/// Captures the namespace `inode`, unless it is the `host`'s.
fn unless_hosts<T>(
    tree: &mut Tree,
    inode: u32,
    host: u32,
    capture: impl FnOnce(&Tree) -> Result<T, Cause>,
) -> Option<T> {
    if inode == host {
        return None;
    }
    cause::or_record(capture(tree), tree, inode)
}

/// Captures the tree's UTS, IPC, network, cgroup and user namespaces where they differ from the host's. One that cannot
/// be captured remains an obstacle.
pub fn describe(tree: &mut Tree) {
    let Some((tid, theirs)) = tree
        .first()
        .map(|first| (first.host_tid(), first.namespaces))
    else {
        return;
    };
    let own = HostNamespaces::own();
    tree.host_names = unless_hosts(tree, theirs.uts.get(), own.uts, |tree| {
        require_same_owner(tree, tid, "uts")?;
        Ok(host_names(tid)?)
    });
    let mut pids: Vec<u32> = tree.processes.iter().map(Image::host_pid).collect();
    refuse_entered(tree, &pids);
    // The other containers of a pod move too, and the destination has another infra container.
    if let Some(own) = &tree.container {
        pids.extend(own.infra.iter().chain(&own.sibling_pids));
    }
    tree.ipc_namespace = unless_hosts(tree, theirs.ipc.get(), own.ipc, |tree| {
        require_same_owner(tree, tid, "ipc")?;
        require_exclusive(tid, "ipc", &pids)?;
        Ok(ipc(tid)?)
    });
    tree.network = unless_hosts(tree, theirs.net.get(), own.net, |tree| {
        require_same_owner(tree, tid, "net")?;
        require_exclusive(tid, "net", &pids)?;
        if tree.container_user().is_some() {
            return Ok(netns::capture::of_rootless(tid)?);
        }
        let container = tree.container.as_ref();
        netns::capture::describe(tid, container.is_some_and(ContainerImage::is_renumbered))
    });
    tree.cgroup_namespace = unless_hosts(tree, theirs.cgroup.get(), own.cgroup, |tree| {
        require_same_owner(tree, tid, "cgroup")?;
        cgroup(tree, tid)
    });
    describe_users(tree);
}

/// Captures only the user namespace.
pub(crate) fn describe_users(tree: &mut Tree) {
    let first = tree
        .first()
        .map(|first| (first.host_tid(), first.namespaces.user.get()));
    tree.user_namespace = first.and_then(|(tid, inode)| {
        unless_hosts(tree, inode, HostNamespaces::own().user, |tree| {
            users::describe(tree, tid)
        })
    });
}

/// Drops the records of nested PID namespaces that contain outside processes or are owned by another user namespace.
fn refuse_entered(tree: &mut Tree, pids: &[u32]) {
    let all = tree.inner_numbers.values().flatten();
    let all: BTreeSet<u32> = all.map(|one| one.namespace.get()).collect();
    let mut is_own = |namespace: &u32| {
        let mut images = tree.processes.iter().filter(|image| image.is_alive());
        let inside = images.find(|image| image.namespaces.pid.get() == *namespace);
        // A namespace with only zombies in it is gone.
        inside.map(Image::host_tid).is_some_and(|tid| {
            let checked = match is_of_host(tid, "pid") {
                true => require_exclusive(tid, "pid", pids),
                false => Err(Cause::foreign_owner()),
            };
            cause::or_record(checked, tree, *namespace).is_some()
        })
    };
    let odd: BTreeSet<u32> = all.into_iter().filter(|one| !is_own(one)).collect();
    let is_odd = |one: &InnerNumber| odd.contains(&one.namespace.get());
    for inner in tree.inner_numbers.values_mut() {
        let rest = inner.iter().position(is_odd);
        inner.truncate(rest.unwrap_or(inner.len()));
    }
    tree.inner_numbers.retain(|_, inner| !inner.is_empty());
}

/// Finds a process that shares the `kind` namespace of thread `tid` and is neither in `own` nor a descendant of one of
/// them.
pub fn stranger(tid: u32, kind: &str, own: &[u32]) -> io::Result<Option<u32>> {
    let Some(number) = namespace(tid, kind)? else {
        return Ok(None);
    };
    for pid in census::members(kind, number)? {
        if !is_below(pid, own)
            && !is_keeper(pid)
            && !is_creator(pid, kind)?
            && !exec::is_transient(pid, tid)?
        {
            return Ok(Some(pid));
        }
    }
    Ok(None)
}

/// Returns whether only the leader of a process is in its network namespace. Go ends a thread that has created one, as in
/// `podman run`, unless that is the leader, which then sleeps in it for good (`mexit()`, runtime/proc.go).
fn is_creator(pid: u32, kind: &str) -> io::Result<bool> {
    if kind != "net" {
        return Ok(false);
    }
    let (own, mut others) = (namespace_of(pid, kind)?, Vec::new());
    for tid in tasks::threads_unless_gone(pid)?
        .into_iter()
        .filter(|tid| *tid != pid)
    {
        others.extend(namespace_of(tid, kind)?);
    }
    Ok(own.is_some_and(|own| !others.is_empty() && !others.contains(&own)))
}

/// Returns whether a process is known to be in `all`, to descend from one of them (such as a child forked during the
/// scan), or to have exited.
pub fn is_below(mut pid: u32, all: &[u32]) -> bool {
    // Only init and processes that entered from another PID namespace have PPID 0.
    while pid != 0 && !all.contains(&pid) {
        match Status::read(pid).map(|status| status.ppid()).unless_gone() {
            Ok(Some(Some(parent))) => pid = parent,
            unknown => return matches!(unknown, Ok(None)),
        }
    }
    pid != 0
}

/// Captures an IPC namespace as the sysctls that differ from those of a new one.
fn ipc(tid: u32) -> io::Result<NamespaceImage> {
    static DEFAULTS: OnceLock<Vec<(String, String)>> = OnceLock::new();
    let kind = CloneFlags::CLONE_NEWIPC;
    let paths = IPC_SYSCTLS.map(str::to_owned);
    if DEFAULTS.get().is_none() {
        let found = pmig_sys::setns::aside(|| {
            unshare(kind)?;
            settings(&paths)
        });
        let _ = DEFAULTS.set(found?);
    }
    let file = pmig_sys::setns::file(&tid.to_string(), kind)?;
    let mut settings = pmig_sys::setns::aside(|| {
        setns(&file, kind)?;
        settings(&paths)
    })?;
    let usual = DEFAULTS.get().map_or(&[][..], Vec::as_slice);
    settings.retain(|one| !usual.contains(one));
    Ok(NamespaceImage {
        settings,
        ..NamespaceImage::default()
    })
}

/// Returns the cgroup of a thread as its own cgroup namespace shows it.
pub(crate) fn own_cgroup(tid: u32) -> io::Result<String> {
    let file = File::open(procfs::path::ns(tid, "cgroup"))?;
    let text = pmig_sys::setns::aside(|| {
        setns(&file, CloneFlags::CLONE_NEWCGROUP)?;
        procfs::cgroup::read(tid)
    })?;
    Ok(procfs::cgroup::path_in(&text, "").unwrap_or_default())
}

/// Captures the cgroup namespace of `tid`, a thread of the root process. It must be rooted where it will be on the
/// destination: at the tree's top cgroup, or without one at the thread's.
fn cgroup(tree: &Tree, tid: u32) -> Result<NamespaceImage, Cause> {
    let (shown, first) = (own_cgroup(tid)?, tree.first().map_or(0, Image::pid));
    let is_rooted = match tree
        .groups
        .iter()
        .find(|group| group.processes.contains(&first))
    {
        Some(group) => shown.trim_start_matches('/') == group.path,
        None => tree.groups.is_empty() && shown == "/",
    };
    is_rooted.then(NamespaceImage::default).ok_or_else(|| {
        Cause::new(
            format!("its root cgroup stays behind: the topmost process is in {shown}"),
            "migrate the whole container: select its init process",
        )
    })
}

pub(crate) fn host_names(tid: u32) -> io::Result<UtsImage> {
    let file = File::open(procfs::path::ns(tid, "uts"))?;
    let names = pmig_sys::setns::aside(|| {
        setns(&file, CloneFlags::CLONE_NEWUTS)?;
        Ok(uname()?)
    })?;
    Ok(UtsImage {
        host: names.nodename().as_bytes().to_vec(),
        domain: names.domainname().as_bytes().to_vec(),
    })
}

/// Returns whether a process is the placeholder init of a PID namespace that pmig created.
pub fn is_keeper(pid: u32) -> bool {
    numbers(pid).last() == Some(&1) && is_init(pid)
}

/// Returns whether a process is pmig's init. Any user can create a PID namespace and choose a `comm`, but not as root
/// of the initial user namespace.
fn is_init(pid: u32) -> bool {
    let name = procfs::read_to_string(procfs::path::of(pid, "comm")).unwrap_or_default();
    let uids = Status::read(pid).unwrap_or_default().uids();
    let root = uids == Some([0; 4]);
    name.trim() == INIT_NAME
        && root
        && namespace(pid, "user").is_ok_and(|own| own == Some(HostNamespaces::own().user.into()))
}

/// Returns whether all processes are in this IPC namespace.
pub(crate) fn are_in_ipc_namespace(tree: &Tree, namespace: u64) -> bool {
    // A process that has just exited has no namespaces.
    let mut all = tree.processes.iter().filter(|image| image.is_alive());
    all.all(|image| u64::from(image.namespaces.ipc.get()) == namespace)
}

/// Returns whether the processes are in the IPC namespace of the calling thread.
pub fn shares_ipc_namespace(tree: &Tree) -> bool {
    matches!(namespace_of(THREAD_SELF, "ipc"), Ok(Some(own)) if are_in_ipc_namespace(tree, own))
}

/// Returns whether a process and its descendants can keep their PIDs on another host: they are in a PID namespace that
/// pmig created, or in one that contains only them.
pub fn has_movable_pids(pid: u32) -> bool {
    is_pmig(pid) || require_whole(pid).is_ok()
}
