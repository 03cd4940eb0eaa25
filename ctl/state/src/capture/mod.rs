// SPDX-License-Identifier: GPL-2.0
//! The part of a capture that the source agent does in user space.
//!
//! [`describe_mounts`] and then [`describe`] complete the module's records, and [`scan_precopied`] lists the pages for the
//! module to send. Nothing here has an effect that the processes can observe.

pub mod leftovers;
#[cfg(test)]
mod shortage_tests;
#[cfg(test)]
mod tests;

use pmig_host::error::VesselError;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::credentials::assume_user;
use pmig_image::error::CaptureError;
use pmig_image::limits::MAX_RANGES;
use pmig_image::page_scan;
use pmig_image::parallel;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_memory::cow;
use pmig_memory::precopy::rounds::CleanPages;
use pmig_proto::CopyMode;
use pmig_resources::engine::stage::Capture;
use pmig_resources::mm::guard_regions;
use pmig_resources::registry::stage;
use pmig_resources::threads;
use pmig_runtime::container::image::Container;
use pmig_vessels::restore_plan::RestorePlan;
use pmig_wire::pages::PageRange;
use std::collections::HashMap;

/// Returns the pages to send for each process, in tree order, and records which pages children share with their parents.
/// `clean` has the pre-copied pages, by host PID. A staged process inherits nothing.
pub fn scan_precopied(
    tree: &mut Tree,
    clean: &HashMap<u32, CleanPages>,
) -> Result<Vec<Vec<PageRange>>, CaptureError> {
    let clean = |image: &Image| clean.get(&image.host_pid());
    let lost = |error: VesselError| CaptureError::Lost(error.to_string());
    let cow_children = RestorePlan::of(tree).map_err(lost)?.cow_children;
    let scan = |image: &Image| match (image.sharing.memory.get(), clean(image)) {
        (0, Some(clean)) => page_scan::scan(image, &clean.scanned),
        (0, None) => page_scan::scan_pages(image),
        _ => Ok(Vec::new()),
    };
    let present: Result<Vec<_>, _> = parallel::map(&tree.processes, scan).into_iter().collect();
    let present = present?;
    let mut all = Vec::with_capacity(present.len());
    let (mut inherited, mut room) = (Vec::with_capacity(present.len()), MAX_RANGES);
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
        // Beyond that, the child gets copies of its pages.
        let share = share.filter(|share| share.apart.len() <= room);
        room -= share.as_ref().map_or(0, |share| share.apart.len());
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

/// Captures the mounts that differ from the host's, or between processes of the tree. `container` is the
/// container that the tree runs as.
pub fn describe_mounts(tree: &mut Tree, container: Option<&Container>) {
    stage!(CaptureMounts).for_each(|run| run(tree, container));
    stage!(CaptureView).for_each(|run| run(tree));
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
        copies,
        ..Capture::new(capture_mode)
    };
    let _user = assume_user(tree)?;
    stage!(CaptureEventQueues)
        .chain(stage!(CaptureFileList))
        .chain(stage!(CaptureFileMetadata))
        .chain(stage!(CaptureOpenFiles))
        .chain(stage!(CaptureEnvironment))
        .try_for_each(|run| run(tree, &mut capture))?;
    guard_regions::describe(tree, capture_mode)?;
    let mut all = tree.processes.iter_mut();
    all.try_for_each(threads::capture::describe)
}
