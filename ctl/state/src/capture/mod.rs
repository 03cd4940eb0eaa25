// SPDX-License-Identifier: GPL-2.0
//! The part of a capture that the source agent does in user space.
//!
//! For frozen processes, call [`settle_files`], [`pipe_contents`] and [`describe`] in this order; the records are then
//! complete and can be sent. [`scan_pages`] lists the pages for the module to send. Nothing here has an effect that the
//! processes can observe.

pub mod error;
#[cfg(test)]
mod tests;

use crate::capture::error::CaptureError;
use crate::filesync::directories;
use crate::filesync::manifest;
use crate::filesync::stale_copies;
use crate::host::process_tree::first_alive;
use crate::image::capture_mode::CaptureMode;
use crate::image::process::Image;
use crate::image::tree::Tree;
use crate::memory::cow;
use crate::memory::scan;
use crate::resources::apparmor;
use crate::resources::bpf;
use crate::resources::cgroup;
use crate::resources::events;
use crate::resources::events::busy_poll;
use crate::resources::files;
use crate::resources::files::build_ids;
use crate::resources::files::hard_links;
use crate::resources::files::ownership;
use crate::resources::fown;
use crate::resources::fsnotify;
use crate::resources::fsnotify::fanotify;
use crate::resources::fsnotify::inotify;
use crate::resources::ghost_files;
use crate::resources::ghost_files::xattr;
use crate::resources::inet;
use crate::resources::kernel_files;
use crate::resources::landlock;
use crate::resources::locks;
use crate::resources::membership;
use crate::resources::mm::guard_regions;
use crate::resources::mounts;
use crate::resources::mounts::contents;
use crate::resources::namespaces;
use crate::resources::namespaces::image::NamespaceImage;
use crate::resources::nested_namespaces;
use crate::resources::netlink;
use crate::resources::netns;
use crate::resources::packet;
use crate::resources::pidfd;
use crate::resources::pipe;
use crate::resources::syslog;
use crate::resources::sysv;
use crate::resources::threads;
use crate::resources::tun;
use crate::resources::unix;
use crate::restorer::error::VesselError;
use crate::restorer::outline::RestorePlan;
use crate::runtime::podman::container::Container;
use pmig_proto::CopyMode;
use pmig_sys::procfs;
use pmig_wire::pages::PageRange;

use crate::resources::ghost_files::capture::Content;

/// Lists the pages that the process owns in its private mappings, in ascending order. The cost depends on the populated
/// pages, not on the mapped size.
pub fn scan_pages(image: &Image) -> Result<Vec<PageRange>, CaptureError> {
    scan::scan(image)
}

/// Returns the pages to send for each process, in tree order, and records which pages children share with their
/// parents.
pub fn scan_tree(tree: &mut Tree) -> Result<Vec<Vec<PageRange>>, CaptureError> {
    let lost = |error: VesselError| CaptureError::Lost(error.to_string());
    let heirs = RestorePlan::of(tree).map_err(lost)?.heirs;
    let scan = |image: &Image| match image.sharing.memory.get() {
        0 => scan::scan(image),
        _ => Ok(Vec::new()),
    };
    let present: Result<Vec<_>, _> = tree.processes.iter().map(scan).collect();
    let present = present?;
    let mut all = Vec::with_capacity(present.len());
    let mut inherited = Vec::with_capacity(present.len());
    for (place, (image, own)) in tree.processes.iter().zip(&present).enumerate() {
        let parent = tree
            .place_of(image.process.parent_pid.get())
            .filter(|_| heirs.contains(&place) && image.sharing.memory.get() == 0)
            .map(|parent| tree.memory_of(parent));
        let parent = parent.and_then(|place| {
            let theirs = present.get(place)?;
            Some((tree.processes.get(place)?, theirs.as_slice()))
        });
        let share = match parent {
            Some(parent) => cow::capture::share(parent, (image, own))?,
            None => None,
        };
        let (ranges, apart) = match share {
            Some(share) => (share.ranges, Some(share.apart)),
            None => (own.clone(), None),
        };
        all.push(ranges);
        inherited.push(apart);
    }
    for (image, apart) in tree.processes.iter_mut().zip(inherited) {
        image.inherited = apart;
    }
    Ok(all)
}

/// Returns the size of `ranges` in bytes, excluding hugetlb pages, which come from a separate pool.
pub fn ordinary_bytes(image: &Image, ranges: &[PageRange]) -> u64 {
    scan::ordinary_bytes(image, ranges)
}

/// Returns the ghost files and shared memory objects whose data must be sent.
pub fn contents(tree: &Tree) -> Result<Vec<Content>, CaptureError> {
    ghost_files::capture::contents(tree)
}

/// Copies the data queued in the pipes of frozen processes into the tree, without consuming it.
pub fn pipe_contents(tree: &mut Tree) -> Result<(), CaptureError> {
    pipe::capture::contents(tree)
}

/// Captures the mounts that differ from the host's, or between processes of the tree. `container` is the Podman
/// container that the tree runs as.
pub fn describe_mounts(tree: &mut Tree, container: Option<&Container>) {
    mounts::capture::describe(tree, container);
    // The location of a socket file decides whether it is in a private mount.
    unix::capture::describe(tree);
    nested_namespaces::capture::describe(tree);
}

/// Captures the network namespace of a process. Returns `None` if that is not possible.
pub fn network(pid: u32) -> Option<NamespaceImage> {
    netns::capture::describe(pid).ok().flatten()
}

/// Marks private mounts as unsupported if a process outside the tree uses them too. `pids` are the processes of the
/// tree.
pub fn refuse_shared_mounts(tree: &mut Tree, pids: &[u32]) {
    mounts::capture::refuse_common(tree, pids);
}

/// Captures the state that the module leaves to the agent, such as ghost files, event file descriptors, file locks,
/// guard regions and CPU affinity. In a survey (`CaptureMode::Running`), state that changes meanwhile may be missing. With
/// `copies`, files that the destination may lack are offered.
///
/// The calling thread must see the mounts of the processes.
pub fn describe(
    tree: &mut Tree,
    moment: CaptureMode,
    copies: Option<CopyMode>,
) -> Result<(), CaptureError> {
    if moment == CaptureMode::Running {
        files::capture::find_names(tree);
    }
    hard_links::describe(tree);
    ghost_files::capture::describe(tree, moment)?;
    contents::contents(tree);
    stale_copies::capture::follow(tree);
    build_ids::describe(tree);
    ownership::describe(tree);
    if let Some(mode) = copies {
        manifest::describe(tree, mode, moment)?;
        stale_copies::capture::leave(tree);
    }
    directories::capture::describe(tree, copies);
    xattr::describe(tree, moment)?;
    events::capture::describe(tree, moment)?;
    busy_poll::describe(tree, moment)?;
    let mut search = fsnotify::capture::Search::default();
    inotify::describe(tree, &mut search, moment)?;
    fanotify::describe(tree, &mut search, moment)?;
    pidfd::capture::describe(tree, moment)?;
    kernel_files::capture::describe(tree, moment)?;
    fown::capture::describe(tree, moment)?;
    inet::capture::describe(tree, moment)?;
    netlink::capture::describe(tree, moment)?;
    packet::capture::describe(tree, moment)?;
    bpf::capture::describe(tree, moment)?;
    syslog::capture::describe(tree);
    cgroup::capture::describe(tree);
    namespaces::capture::describe(tree);
    tun::capture::describe(tree, moment)?;
    inet::capture::translate(tree)?;
    locks::capture::describe(tree, moment)?;
    sysv::capture::describe(tree, moment)?;
    apparmor::capture::describe(tree, moment);
    landlock::capture::describe(tree, &mut search);
    membership::capture::describe(tree)?;
    for image in &mut tree.processes {
        guard_regions::describe(image, moment)?;
        threads::capture::describe(image)?;
    }
    Ok(())
}

/// Flushes the files that frozen processes have written, and refreshes their sizes, timestamps and names in the tree. A
/// file whose path does not resolve to it gets [`pmig_wire::file::open::UNLINKED`], so admission must run afterwards.
pub fn settle_files(tree: &mut Tree) -> Result<(), CaptureError> {
    files::capture::settle(tree)
}

/// Returns how much free memory the destination needs for a process: the PSS of its anonymous, shared and swapped
/// pages, in bytes.
pub fn resident_bytes(pid: u32) -> u64 {
    let thread = first_alive(pid);
    let text = procfs::read_to_string(procfs::path::of(thread, "smaps_rollup")).unwrap_or_default();
    // File-backed pages are already cached on the destination, or are read on demand.
    let names = ["Pss_Anon:", "Pss_Shmem:", "SwapPss:"];
    names
        .into_iter()
        .filter_map(|name| procfs::size_field(&text, name))
        .fold(0, u64::saturating_add)
}

/// Returns whether a process and its descendants can keep their PIDs on another host: they are in a PID namespace that
/// pmig created, or in one that contains only them.
pub fn has_movable_pids(pid: u32) -> bool {
    namespaces::capture::is_pmig(pid) || namespaces::capture::is_whole(pid)
}
