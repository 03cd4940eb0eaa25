// SPDX-License-Identifier: GPL-2.0
//! The part of a capture that the source agent does in user space.
//!
//! For frozen processes, call [`settle_files`], [`pipe_contents`] and [`describe`] in this order; the records are then
//! complete and can be sent. [`scan_pages`] lists the pages for the module to send. Nothing here has an effect that the
//! processes can observe.

pub mod error;
pub mod leftovers;
#[cfg(test)]
mod shortage_tests;
#[cfg(test)]
mod tests;

use std::collections::HashMap;

use pmig_proto::CopyMode;
use pmig_sys::credentials::CredentialsGuard;
use pmig_sys::procfs;
use pmig_wire::pages::PageRange;

use crate::capture::error::CaptureError;
use crate::host::process_tree::first_alive;
use crate::image::capture_mode::CaptureMode;
use crate::image::process::Image;
use crate::image::tree::Tree;
use crate::memory::cow;
use crate::memory::precopy::rounds::CleanPages;
use crate::memory::scan;
use crate::parallel;
use crate::registry::RESOURCES;
use crate::resource::Capture;
use crate::resource::CaptureStage;
use crate::resources::files;
use crate::resources::fsnotify::capture::Search;
use crate::resources::ghost_files;
use crate::resources::ghost_files::capture::Content;
use crate::resources::mm::guard_regions;
use crate::resources::mounts;
use crate::resources::namespaces;
use crate::resources::namespaces::image::NamespaceImage;
use crate::resources::netns;
use crate::resources::pipe;
use crate::resources::sockopt;
use crate::resources::threads;
use crate::restorer::error::VesselError;
use crate::restorer::restore_plan::RestorePlan;
use crate::runtime::podman::container::Container;

/// Lists the pages that the process owns in its private mappings, in ascending order. The cost depends on the populated
/// pages, not on the mapped size.
pub fn scan_pages(image: &Image) -> Result<Vec<PageRange>, CaptureError> {
    scan::scan(image, &[])
}

/// Returns the pages to send for each process, in tree order, and records which pages children share with their
/// parents.
pub fn scan_tree(tree: &mut Tree) -> Result<Vec<Vec<PageRange>>, CaptureError> {
    scan_precopied(tree, &HashMap::new())
}

/// Like [`scan_tree`], for processes that have `clean` pages, by host PID. A staged process inherits nothing.
pub fn scan_precopied(
    tree: &mut Tree,
    clean: &HashMap<u32, CleanPages>,
) -> Result<Vec<Vec<PageRange>>, CaptureError> {
    let clean = |image: &Image| clean.get(&image.host_pid());
    let lost = |error: VesselError| CaptureError::Lost(error.to_string());
    let cow_children = RestorePlan::of(tree).map_err(lost)?.cow_children;
    let scan = |image: &Image| match image.sharing.memory.get() {
        0 => scan::scan(image, clean(image).map_or(&[], |clean| &clean.pages)),
        _ => Ok(Vec::new()),
    };
    let present: Result<Vec<_>, _> = parallel::map(&tree.processes, scan).into_iter().collect();
    let present = present?;
    let mut all = Vec::with_capacity(present.len());
    let mut inherited = Vec::with_capacity(present.len());
    for (place, (image, own)) in tree.processes.iter().zip(&present).enumerate() {
        let parent = tree
            .place_of(image.process.parent_pid.get())
            .filter(|_| cow_children.contains(&place) && image.sharing.memory.get() == 0)
            .filter(|_| !clean(image).is_some_and(|clean| clean.is_staged))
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
    let _user = assume_user(tree)?;
    ghost_files::capture::contents(tree)
}

/// Copies the data queued in the pipes of frozen processes into the tree, without consuming it.
pub fn pipe_contents(tree: &mut Tree) -> Result<(), CaptureError> {
    pipe::capture::contents(tree)
}

/// Captures the mounts that differ from the host's, or between processes of the tree. `container` is the Podman
/// container that the tree runs as.
pub fn describe_mounts(tree: &mut Tree, container: Option<&Container>) {
    let mut capture = Capture {
        mode: CaptureMode::Running,
        copies: None,
        container,
        search: Search::default(),
        followed: Default::default(),
    };
    if let Err(error) = run(CaptureStage::Mounts, tree, &mut capture) {
        tracing::warn!(%error, "cannot capture the mounts");
    }
    if tree.copied.is_unprivileged {
        mounts::capture::leave_inherited(tree);
    }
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
    capture_mode: CaptureMode,
    copies: Option<CopyMode>,
) -> Result<(), CaptureError> {
    let mut capture = Capture {
        mode: capture_mode,
        copies,
        container: None,
        search: Search::default(),
        followed: Default::default(),
    };
    let _user = assume_user(tree)?;
    for stage in [
        CaptureStage::FileList,
        CaptureStage::FileMetadata,
        CaptureStage::OpenFiles,
        CaptureStage::Environment,
    ] {
        run(stage, tree, &mut capture)?;
    }
    sockopt::capture::name_unknown(tree, capture_mode)?;
    for image in &mut tree.processes {
        guard_regions::describe(image, capture_mode)?;
        threads::capture::describe(image)?;
    }
    Ok(())
}

fn assume_user(tree: &Tree) -> Result<CredentialsGuard, CaptureError> {
    tree.assume_user()
        .map_err(error::io("assume the credentials of the processes"))
}

/// Makes one pass over the resources.
fn run(
    stage: CaptureStage,
    tree: &mut Tree,
    capture: &mut Capture<'_>,
) -> Result<(), CaptureError> {
    RESOURCES
        .iter()
        .try_for_each(|resource| resource.capture(stage, tree, capture))
}

/// Flushes the files that frozen processes have written, and refreshes their sizes, timestamps and names in the tree. A
/// file whose path does not resolve to it gets [`pmig_wire::file::open::UNLINKED`], so admission must run afterwards.
pub fn settle_files(tree: &mut Tree) -> Result<(), CaptureError> {
    let _user = assume_user(tree)?;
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
