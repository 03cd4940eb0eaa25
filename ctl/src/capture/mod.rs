// SPDX-License-Identifier: GPL-2.0
//! The part of a capture that the source agent does in user space.
//!
//! For frozen processes, call [`settle_files`], [`pipe_contents`] and [`describe`] in this order; the records are then
//! complete and can be sent. [`scan_pages`] lists the pages for the module to send. Nothing here has an effect that the
//! processes can observe.
#![forbid(unsafe_code)]

mod access;
mod attributes;
mod behind;
mod bpf;
mod builds;
mod contents;
mod deltas;
mod directories;
mod events;
mod fanotify;
mod files;
mod groups;
mod guards;
mod hard_links;
mod in_flight;
mod inet;
mod inherit;
mod inotify;
mod kernel_files;
mod labels;
mod landlock;
mod locks;
mod logs;
mod membership;
mod mounts;
mod mqueue;
mod namespace;
mod netlink;
mod network;
mod offers;
pub(crate) mod options;
mod owners;
mod packet;
mod pages;
mod pidfds;
mod pipes;
mod placement;
mod polling;
mod remnants;
mod rounds;
mod socket_files;
mod soft_dirty;
mod spaces;
mod sysv;
#[cfg(test)]
mod tests;
mod tun;
mod watched;

use crate::host::podman::Container;
use crate::host::tree::first_alive;
use crate::image::Image;
use crate::image::NamespaceImage;
use crate::image::Tree;
use crate::proto::CopyMode;
use crate::restore::Moment;
use crate::restore::Outline;
use crate::restore::VesselError;
use pmig_wire::pages::PageRange;

pub use behind::leave_behind;
pub use contents::send_end;
pub use contents::Content;
pub use deltas::Delta;
pub use deltas::Deltas;
pub use in_flight::borrow_in_flight;
pub use inet::moving;
pub use inet::stranded;
pub use rounds::has_unnoticed_writes;
pub use rounds::leave_out;
pub use rounds::watchable_pages;
pub use rounds::Watched;
pub use sysv::Leftovers;

/// Why the agent's part of a capture failed.
#[derive(Debug, thiserror::Error)]
pub enum CaptureError {
    /// A system call failed.
    #[error("cannot {what}: {source}")]
    Io {
        /// The operation that failed.
        what: String,
        /// The underlying error.
        source: std::io::Error,
    },
    /// Some state could not be captured and would be lost.
    #[error("{0}")]
    Lost(String),
}

fn io(what: impl Into<String>) -> impl FnOnce(std::io::Error) -> CaptureError {
    let what = what.into();
    move |source| CaptureError::Io { what, source }
}

/// Lists the pages that the process owns in its private mappings, in ascending order. The cost depends on the populated
/// pages, not on the mapped size.
pub fn scan_pages(image: &Image) -> Result<Vec<PageRange>, CaptureError> {
    pages::scan(image)
}

/// Returns the pages to send for each process, in tree order, and records which pages children share with their
/// parents.
pub fn scan_tree(tree: &mut Tree) -> Result<Vec<Vec<PageRange>>, CaptureError> {
    let lost = |error: VesselError| CaptureError::Lost(error.to_string());
    let heirs = Outline::of(tree).map_err(lost)?.heirs;
    let scan = |image: &Image| match image.sharing.memory.get() {
        0 => pages::scan(image),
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
            Some(parent) => inherit::share(parent, (image, own))?,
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
    pages::ordinary_bytes(image, ranges)
}

/// Returns the ghost files and shared memory objects whose data must be sent.
pub fn contents(tree: &Tree) -> Result<Vec<Content>, CaptureError> {
    contents::contents(tree)
}

/// Copies the data queued in the pipes of frozen processes into the tree, without consuming it.
pub fn pipe_contents(tree: &mut Tree) -> Result<(), CaptureError> {
    pipes::contents(tree)
}

/// Captures the mounts that differ from the host's, or between processes of the tree. `container` is the Podman
/// container that the tree runs as.
pub fn describe_mounts(tree: &mut Tree, container: Option<&Container>) {
    mounts::describe(tree, container);
    // The location of a socket file decides whether it is in a private mount.
    socket_files::describe(tree);
    spaces::describe(tree);
}

/// Captures the network namespace of a process. Returns `None` if that is not possible.
pub fn network(pid: u32) -> Option<NamespaceImage> {
    network::describe(pid).ok().flatten()
}

/// Marks private mounts as unsupported if a process outside the tree uses them too. `pids` are the processes of the
/// tree.
pub fn refuse_common_mounts(tree: &mut Tree, pids: &[u32]) {
    mounts::refuse_common(tree, pids);
}

/// Captures the state that the module leaves to the agent, such as ghost files, event file descriptors, file locks,
/// guard regions and CPU affinity. In a survey (`Moment::Running`), state that changes meanwhile may be missing. With
/// `copies`, files that the destination may lack are offered.
///
/// The calling thread must see the mounts of the processes.
pub fn describe(
    tree: &mut Tree,
    moment: Moment,
    copies: Option<CopyMode>,
) -> Result<(), CaptureError> {
    if moment == Moment::Running {
        files::find_names(tree);
    }
    hard_links::describe(tree);
    contents::describe(tree, moment)?;
    mounts::contents(tree);
    remnants::follow(tree);
    builds::describe(tree);
    access::describe(tree);
    if let Some(mode) = copies {
        offers::describe(tree, mode, moment)?;
        remnants::leave(tree);
    }
    directories::describe(tree, copies);
    attributes::describe(tree, moment)?;
    events::describe(tree, moment)?;
    polling::describe(tree, moment)?;
    let mut search = watched::Search::default();
    inotify::describe(tree, &mut search, moment)?;
    fanotify::describe(tree, &mut search, moment)?;
    pidfds::describe(tree, moment)?;
    kernel_files::describe(tree, moment)?;
    owners::describe(tree, moment)?;
    inet::describe(tree, moment)?;
    netlink::describe(tree, moment)?;
    packet::describe(tree, moment)?;
    bpf::describe(tree, moment)?;
    logs::describe(tree);
    groups::describe(tree);
    namespace::describe(tree);
    tun::describe(tree, moment)?;
    inet::translate(tree)?;
    locks::describe(tree, moment)?;
    sysv::describe(tree, moment)?;
    labels::describe(tree, moment);
    landlock::describe(tree, &mut search);
    membership::describe(tree)?;
    for image in &mut tree.processes {
        guards::describe(image, moment)?;
        placement::describe(image)?;
    }
    Ok(())
}

/// Flushes the files that frozen processes have written, and refreshes their sizes, timestamps and names in the tree. A
/// file whose path does not resolve to it gets [`pmig_wire::file::open::UNLINKED`], so admission must run afterwards.
pub fn settle_files(tree: &mut Tree) -> Result<(), CaptureError> {
    files::settle(tree)
}

/// Returns how much free memory the destination needs for a process: the PSS of its anonymous, shared and swapped
/// pages, in bytes.
pub fn resident_bytes(pid: u32) -> u64 {
    let thread = first_alive(pid);
    let text = std::fs::read_to_string(format!("/proc/{thread}/smaps_rollup")).unwrap_or_default();
    let kilobytes = |name: &str| -> u64 {
        let line = text.lines().find_map(|line| line.strip_prefix(name));
        let word = line.and_then(|line| line.split_ascii_whitespace().next());
        word.and_then(|word| word.parse().ok()).unwrap_or(0)
    };
    // File-backed pages are already cached on the destination, or are read on demand.
    let names = ["Pss_Anon:", "Pss_Shmem:", "SwapPss:"];
    names
        .into_iter()
        .map(kilobytes)
        .fold(0, u64::saturating_add)
        .saturating_mul(1024)
}

/// Returns whether a process and its descendants can keep their PIDs on another host: they are in a PID namespace that
/// pmig created, or in one that contains only them.
pub fn has_movable_numbers(pid: u32) -> bool {
    namespace::is_pmig(pid) || namespace::is_whole(pid)
}
