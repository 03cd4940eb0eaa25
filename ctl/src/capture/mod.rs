// SPDX-License-Identifier: GPL-2.0
//! What the source agent reads of frozen processes itself.
//!
//! For frozen processes, in this order: [`settle_files`], [`pipe_contents`], [`describe`], then the records are complete
//! and can be sent; [`scan_pages`] says which pages the module shall send. Nothing here changes what the processes can see.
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

/// Why the agent's share of a capture failed.
#[derive(Debug, thiserror::Error)]
pub enum CaptureError {
    /// A system call failed.
    #[error("cannot {what}: {source}")]
    Io {
        /// What was tried.
        what: String,
        /// Why it failed.
        source: std::io::Error,
    },
    /// State that would be lost.
    #[error("{0}")]
    Lost(String),
}

fn io(what: impl Into<String>) -> impl FnOnce(std::io::Error) -> CaptureError {
    let what = what.into();
    move |source| CaptureError::Io { what, source }
}

/// Lists the pages of the process that its private mappings hold, in ascending order. The cost grows with what is present,
/// not with what is mapped.
pub fn scan_pages(image: &Image) -> Result<Vec<PageRange>, CaptureError> {
    pages::scan(image)
}

/// The pages of each process that have to be sent, in the order of the tree. Says in the tree what children share with their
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

/// Bytes of ordinary memory that pages of a process take. Huge pages come from a pool of their own.
pub fn ordinary_bytes(image: &Image, ranges: &[PageRange]) -> u64 {
    pages::ordinary_bytes(image, ranges)
}

/// The files whose contents have to be sent.
pub fn contents(tree: &Tree) -> Result<Vec<Content>, CaptureError> {
    contents::contents(tree)
}

/// Copies what waits in the pipes of frozen processes into the tree. Nothing is consumed.
pub fn pipe_contents(tree: &mut Tree) -> Result<(), CaptureError> {
    pipes::contents(tree)
}

/// Describes what is mounted for the processes and not for this host, or for some of them only. `container` is that of podman which they are.
pub fn describe_mounts(tree: &mut Tree, container: Option<&Container>) {
    mounts::describe(tree, container);
    // Whether a socket's file is in a mount of its own depends on where it is.
    socket_files::describe(tree);
    spaces::describe(tree);
}

/// Describes the network that a process is in. None if that is not possible.
pub fn network(pid: u32) -> Option<NamespaceImage> {
    network::describe(pid).ok().flatten()
}

/// Refuses to take files along that processes use as well which stay here: all but `pids`, which the tree describes.
pub fn refuse_common_mounts(tree: &mut Tree, pids: &[u32]) {
    mounts::refuse_common(tree, pids);
}

/// Describes what the module leaves to the agent: files that are made anew, descriptors that wait for events, locks on files,
/// guard regions, where threads run. Of processes that still run (`Moment::Running`) what changes meanwhile may be missing.
/// With `copies`, files are offered that the destination may lack. The calling thread sees the mounts that the processes see.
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

/// Writes what frozen processes have written to files out to storage, and brings sizes, times and names in the tree up to
/// date: a file whose name no longer leads to it gets [`pmig_wire::file::open::UNLINKED`], so admission must follow.
pub fn settle_files(tree: &mut Tree) -> Result<(), CaptureError> {
    files::settle(tree)
}

/// Bytes that a process has in memory or in swap and that the destination must have free; its share of what several have.
pub fn resident_bytes(pid: u32) -> u64 {
    let thread = first_alive(pid);
    let text = std::fs::read_to_string(format!("/proc/{thread}/smaps_rollup")).unwrap_or_default();
    let kilobytes = |name: &str| -> u64 {
        let line = text.lines().find_map(|line| line.strip_prefix(name));
        let word = line.and_then(|line| line.split_ascii_whitespace().next());
        word.and_then(|word| word.parse().ok()).unwrap_or(0)
    };
    // Pages of files are there already, or are read when they are needed.
    let names = ["Pss_Anon:", "Pss_Shmem:", "SwapPss:"];
    names
        .into_iter()
        .map(kilobytes)
        .fold(0, u64::saturating_add)
        .saturating_mul(1024)
}

/// Whether a process and all below it have PIDs that they can have elsewhere: in a PID namespace that pmig has made, or in one that is
/// all theirs.
pub fn has_movable_numbers(pid: u32) -> bool {
    namespace::is_pmig(pid) || namespace::is_whole(pid)
}
