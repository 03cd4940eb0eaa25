// SPDX-License-Identifier: GPL-2.0
//! Restores processes on the destination.
//!
//! A vessel is a new process with the PID and TIDs of a migrated one. It only executes lists of system calls, which the
//! agent writes into memory that all vessels share. The first vessel is the restore helper: it opens all files, and the
//! others descend from it. In the order of a migration:
//!
//! 1. [`check`] lists the obstacles on this host, before anything is created.
//! 2. [`Fleet::spawn`] creates the restore helper and its namespaces.
//! 3. [`Fleet::build`] takes the images of the frozen processes, opens the files and creates processes in their
//!    sessions. The agent registers those of [`Fleet::take_unlisted`] with the module (`Command::Vessel` with
//!    [`Fleet::stub`]), then and whenever there are new ones.
//! 4. [`Fleet::fill`] and [`Fleet::filled`] create the mappings, one process at a time. The module receives the pages
//!    in between.
//! 5. [`Fleet::shares`] tells the module which threads share structures with tasks other than their creators.
//!    [`Fleet::settle`] and [`Fleet::finish`] restore what needs all processes or the pages, or drops privileges.
//! 6. [`Fleet::restore_records`] returns the state that the module restores in the frozen vessels. Vessels of stopped
//!    processes stop at the thaw.
//! 7. [`Fleet::release`] leaves the vessels to the module. Dropping the tree restorer before that kills them.
#![forbid(unsafe_code)]

#[allow(
    dead_code,
    unreachable_pub,
    reason = "shared with the vessel, which uses the rest"
)]
#[path = "../../vessel/abi.rs"]
mod abi;
mod ahead;
mod aio;
mod autogroups;
mod batch;
mod bpf;
mod cgroups_v1;
mod check;
mod clock;
mod contents;
mod control;
mod copies;
mod credentials;
mod directories;
mod error;
mod events;
mod fifos;
mod files;
mod fleet;
mod former_names;
mod group_place;
mod groups;
mod hugepages;
pub(crate) mod hull;
mod identity;
mod inet;
mod inventory;
mod kernel_files;
mod keys;
mod kinship;
mod labels;
mod landlock;
mod late;
mod layout;
mod ledger;
mod links;
mod list;
mod locks;
mod logins;
mod logs;
mod made;
mod memory;
mod mounts;
mod mqueue;
mod names;
mod namespaces;
mod netlink;
mod numbers;
mod objects;
mod offers;
mod opener;
mod options;
mod outline;
mod owners;
mod packet;
mod paths;
mod pidfds;
mod pipes;
mod places;
mod plan;
mod planner;
mod policy;
mod remnants;
mod removed;
mod rings;
mod service;
mod settings;
mod socket_paths;
mod spaces;
mod spawn;
mod store;
mod subjects;
pub(crate) mod surroundings;
mod sysv;
mod terminals;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
mod threads;
mod timers;
mod trace;
mod tun;
mod unix;
mod vessel;
mod watched;

use crate::image::Tree;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

pub use ahead::regions;
pub use ahead::Ahead;
pub use ahead::Intake;
pub use ahead::Region;
pub use check::available_memory;
pub use copies::Copies;
pub use error::VesselError;
pub use fleet::Fleet;
pub use group_place::PreparedGroup;
pub use groups::remove as remove_groups;
pub use hull::clean_up as clean_up_containers;
pub use hull::Hull;
pub use ledger::Ledger;
pub use ledger::Plug;
pub use outline::Outline;
pub use remnants::note as note_remnants;
pub use remnants::of as remnants_of;
pub use service::clean_up as clean_up_services;
pub use service::directories as directories_of_service;
pub use service::Standby;
pub use surroundings::Plugs;
pub use surroundings::Surroundings;

/// An obstacle to a migration, or a note about it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// Code of an obstacle in `pmig_core::obstacle`.
    pub code: &'static str,
    /// The affected object.
    pub object: String,
    /// The message for the user.
    pub message: String,
}

/// The PID namespace in which the processes get their PIDs and TIDs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum PidPlace {
    /// The host's if all IDs are free there, otherwise a new one.
    #[default]
    Auto,
    /// The host's; fail if an ID is in use.
    Host,
    /// A new PID namespace.
    Namespace,
}

/// Options for spawning vessels.
#[derive(Debug, Clone)]
pub struct SpawnOptions {
    /// Time namespace offset of `CLOCK_MONOTONIC`, in nanoseconds.
    pub monotonic_offset: i64,
    /// Time namespace offset of `CLOCK_BOOTTIME`, in nanoseconds.
    pub boottime_offset: i64,
    /// Directory of the cgroup (v2) to start in. Defaults to the agent's.
    pub cgroup: Option<PathBuf>,
    /// The PID namespace to use.
    pub place: PidPlace,
    /// The namespaces to start in. Defaults to the host's. The spawning thread must have entered their view.
    pub surroundings: Option<Arc<Surroundings>>,
    /// The container whose init the process becomes.
    pub hull: Option<Arc<Hull>>,
    /// How long one list of system calls may take.
    pub timeout: Duration,
}

impl Default for SpawnOptions {
    fn default() -> Self {
        Self {
            monotonic_offset: 0,
            boottime_offset: 0,
            cgroup: None,
            place: PidPlace::Auto,
            surroundings: None,
            hull: None,
            timeout: Duration::from_secs(30),
        }
    }
}

/// Whether the files of an image may still change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moment {
    /// A survey of running processes: sizes and times of files that they write are not compared.
    Running,
    /// The processes are frozen and their files are stable: everything is compared.
    Frozen,
}

/// Lists what this host lacks to recreate the tree's mounts. [`check`] inspects the files in them.
pub fn check_mounts(tree: &Tree) -> Vec<Finding> {
    check::mounts(tree)
}

/// Creates the tree's private namespaces, as far as they can exist before the processes. `group` is the directory of
/// the cgroup that the processes will be in.
pub fn surroundings(
    tree: &Tree,
    group: &Path,
    plugs: Plugs,
) -> Result<Option<Surroundings>, VesselError> {
    surroundings::make(tree, group, plugs)
}

/// Like [`surroundings()`], for a container that podman has created. The process `pid` is in it.
pub fn surroundings_of_container(tree: &Tree, pid: u32) -> Result<Surroundings, VesselError> {
    surroundings::of_container(tree, pid)
}

/// Updates the mounts whose contents migrate. `before` is the survey that they were created from.
pub fn refresh_mounts(before: &Tree, tree: &Tree) -> Result<(), VesselError> {
    mounts::refresh(before, tree)
}

/// Lists the obstacles to restoring this tree on this host. `resident` is the resident memory of the processes on the
/// source in bytes, or 0 if unknown.
pub fn check(tree: &Tree, moment: Moment, resident: u64) -> Vec<Finding> {
    check::check(tree, moment, resident, None)
}

/// Like [`check`], for frozen processes whose `survey` had no obstacles. Unchanged files are skipped; they are verified
/// when they are opened.
pub fn check_again(tree: &Tree, survey: &Tree, resident: u64) -> Vec<Finding> {
    check::check(tree, Moment::Frozen, resident, Some(survey))
}

/// Removes what an earlier agent left behind when it died during a migration.
pub fn clean_up() {
    inventory::clean_up::<sysv::Made>();
    inventory::clean_up::<mqueue::Name>();
    remnants::clean_up();
}

/// Returns the open file IDs of unix sockets that cannot be reconnected, because their peers are unnamed and connected
/// to other sockets.
pub fn one_sided(tree: &Tree) -> Vec<u32> {
    unix::one_sided(tree)
}
