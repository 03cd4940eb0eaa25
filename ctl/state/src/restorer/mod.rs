// SPDX-License-Identifier: GPL-2.0
//! Restores processes on the destination.
//!
//! A vessel is a new process with the PID and TIDs of a migrated one. It only executes lists of system calls, which the
//! agent writes into memory that all vessels share. The first vessel is the restore helper: it opens all files, and the
//! others descend from it. The stub is the vessel's own code and data, in a range that the migrated program does not
//! use. In the order of a migration, with the methods of [`TreeRestorer`](tree_restorer::TreeRestorer):
//!
//! 1. [`check`] lists the obstacles on this host, before anything is created.
//! 2. `spawn` creates the restore helper and its namespaces. After a pre-copy, `prebuild` does part of the next two steps.
//! 3. `build` takes the images of the frozen processes, opens the files and creates processes in their sessions.
//!    Whenever `take_unlisted` returns new vessels, the agent registers them with the module (`Command::Vessel`, with
//!    the range from `stub`).
//! 4. `fill` and `filled` create the mappings of a process. The module receives its pages in between.
//! 5. `shares` tells the module which threads share structures with tasks other than their creators. `settle` installs
//!    the file descriptors, and `finish` restores the remaining state once the pages have arrived.
//! 6. `restore_records` returns the state that the module restores in the frozen vessels. Vessels of stopped processes
//!    stop at the thaw.
//! 7. `release` leaves the vessels to the module. Dropping the tree restorer before that kills them.
//!
//! # Vessels
//!
//! A vessel is created by `clone3(set_tid)`. It maps memory, installs files, starts threads and takes on credentials
//! and limits with its own system calls, so the kernel makes every check that it would make for the program. Where a
//! PID is taken, the tree gets a new PID namespace. A time namespace keeps `CLOCK_MONOTONIC` and `CLOCK_BOOTTIME`
//! continuous.
//!
//! Some vessels are still root when others already belong to a user, and all share the memory of their syscall lists.
//! So the module makes them dumpable only when all are frozen. The restore helper and all temporary helpers exit before
//! the thaw.

#[allow(
    dead_code,
    unreachable_pub,
    reason = "shared with the vessel, which uses the rest"
)]
#[path = "../../vessel/abi.rs"]
pub(crate) mod abi;
pub mod batch;
pub mod check;
pub mod cleanup_list;
pub mod clone;
pub mod clone_flags;
pub mod control;
pub mod error;
pub mod fd_limit;
pub mod fd_passing;
pub mod fdstore;
pub mod fork_planner;
pub mod host_pids;
pub mod late_files;
pub mod layout;
pub mod open_files;
pub mod plan;
mod prebuild;
pub mod process;
pub mod report;
pub mod restore_plan;
pub mod security_state;
pub mod spawn;
pub mod spawn_options;
pub mod syscall_list;
pub mod task;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
pub mod tree_restorer;
pub mod undo_log;
pub mod vessel;

use crate::image::capture_mode::CaptureMode;
use crate::image::tree::Tree;
use crate::registry::RESOURCES;
use crate::resources::mounts::nodes;
use crate::resources::namespaces;
use crate::resources::unix;
use crate::restorer;
use crate::restorer::report::Finding;
use std::path::Path;

use crate::resources::namespaces::prepare::HostVethMode;
use crate::resources::namespaces::prepare::PreparedNamespaces;
use crate::restorer::error::VesselError;

/// Lists what this host lacks to recreate the tree's mounts. [`check`] inspects the files in them.
pub fn check_mounts(tree: &Tree) -> Vec<Finding> {
    restorer::check::mounts(tree)
}

/// Creates the tree's private namespaces, as far as they can exist before the processes. `group` is the directory of
/// the cgroup that the processes will be in.
pub fn surroundings(
    tree: &Tree,
    group: &Path,
    plugs: HostVethMode,
) -> Result<Option<PreparedNamespaces>, VesselError> {
    namespaces::prepare::make(tree, group, plugs)
}

/// Like [`surroundings()`], for a container that podman has created. The process `pid` is in it.
pub fn container_namespaces(tree: &Tree, pid: u32) -> Result<PreparedNamespaces, VesselError> {
    namespaces::prepare::of_container(tree, pid)
}

/// Updates the mounts whose contents migrate. `before` is the survey that they were created from.
pub fn refresh_mounts(before: &Tree, tree: &Tree) -> Result<(), VesselError> {
    nodes::refresh(before, tree)
}

/// Lists the obstacles to restoring this tree on this host. `resident` is the resident memory of the processes on the
/// source in bytes, or 0 if unknown.
pub fn check(tree: &Tree, capture_mode: CaptureMode, resident: u64) -> Vec<Finding> {
    restorer::check::check(tree, capture_mode, resident, None)
}

/// Like [`check`], for frozen processes whose `survey` had no obstacles. Unchanged files are skipped; they are verified
/// when they are opened.
pub fn check_again(tree: &Tree, survey: &Tree, resident: u64) -> Vec<Finding> {
    restorer::check::check(tree, CaptureMode::Frozen, resident, Some(survey))
}

/// Removes what an earlier agent left behind when it died during a migration.
pub fn clean_up() {
    RESOURCES.iter().for_each(|resource| resource.recover());
}

/// Returns the open file IDs of unix sockets that cannot be reconnected, because their peers are unnamed and connected
/// to other sockets.
pub fn unconnectable_unix_sockets(tree: &Tree) -> Vec<u32> {
    unix::restore::one_sided(tree)
}
