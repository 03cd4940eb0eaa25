// SPDX-License-Identifier: GPL-2.0
//! Vessels: how the destination agent rebuilds processes.
//!
//! A vessel is a fresh process with the PID and TIDs of a moved one that does nothing but execute lists of system calls which
//! the agent writes into memory that all of them share. One of them, the keeper, is made first; it opens all files, and the
//! others descend from it. In the order of a migration:
//!
//! 1. [`check`]: what stands against this tree on this host, before anything is made;
//! 2. [`Fleet::spawn`]: the keeper and its namespaces;
//! 3. [`Fleet::build`], once the images of the frozen processes are there: files, and processes in their sessions. The agent
//!    gives those of [`Fleet::take_unlisted`] to the module (`Command::Vessel` with [`Fleet::stub`]), now and whenever there
//!    are new ones;
//! 4. [`Fleet::fill`] and [`Fleet::filled`], for one process after the other: mappings. The module receives the pages in
//!    between;
//! 5. [`Fleet::shares`]: what the module gives to threads that have something in common with others than their makers;
//!    [`Fleet::settle`] and [`Fleet::finish`]: what needs all processes, the pages, or takes away privileges;
//! 6. [`Fleet::restore_records`]: what the module gives to the frozen vessels; those of stopped processes stop at the thaw;
//! 7. [`Fleet::release`]: the module owns them from here on. Vessels whose fleet is dropped before are killed.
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

/// Something that stands against a migration, or a note about one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// Code of an obstacle in `pmig_core::obstacle`.
    pub code: &'static str,
    /// What it is about.
    pub object: String,
    /// For the user.
    pub message: String,
}

/// Where the process gets its PID and TIDs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum PidPlace {
    /// On the host if all numbers are free there, else in a PID namespace of its own.
    #[default]
    Auto,
    /// On the host or not at all.
    Host,
    /// In a PID namespace of its own.
    Namespace,
}

/// How a vessel is made.
#[derive(Debug, Clone)]
pub struct SpawnOptions {
    /// What a time namespace must add to this host's monotonic clock, nanoseconds.
    pub monotonic_offset: i64,
    /// What a time namespace must add to this host's boottime clock, nanoseconds.
    pub boottime_offset: i64,
    /// Directory of the cgroup (version 2) that the process is put into; the agent's own without.
    pub cgroup: Option<PathBuf>,
    /// Where it gets its numbers.
    pub place: PidPlace,
    /// What it sees; what this host does without. Who makes the vessel has entered the view.
    pub surroundings: Option<Arc<Surroundings>>,
    /// The container that it is the first process of.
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
    /// A survey of a process that runs: sizes and times of what it writes are not compared.
    Running,
    /// The process is frozen and its files are settled: all is compared.
    Frozen,
}

/// Lists what this host lacks to mount what the processes see. [`check`] looks at what is mounted.
pub fn check_mounts(tree: &Tree) -> Vec<Finding> {
    check::mounts(tree)
}

/// Makes the namespaces that the processes have and this host has not, as far as they can be made before the processes. These will
/// be in the cgroup with the directory `group`.
pub fn surroundings(
    tree: &Tree,
    group: &Path,
    plugs: Plugs,
) -> Result<Option<Surroundings>, VesselError> {
    surroundings::make(tree, group, plugs)
}

/// The same of a container that podman has made; the process `pid` is in it.
pub fn surroundings_of_container(tree: &Tree, pid: u32) -> Result<Surroundings, VesselError> {
    surroundings::of_container(tree, pid)
}

/// Brings the files of those mounts up to date that have files of their own: `before` is the survey that they were made by.
pub fn refresh_mounts(before: &Tree, tree: &Tree) -> Result<(), VesselError> {
    mounts::refresh(before, tree)
}

/// Lists what stands against making this tree on this host. `resident` is the number of bytes that the processeses
/// have in memory on the source, 0 if that is not known.
pub fn check(tree: &Tree, moment: Moment, resident: u64) -> Vec<Finding> {
    check::check(tree, moment, resident, None)
}

/// The same for frozen processes whose `survey` nothing stood against. Files that are as they were then are not looked at again: that is
/// done when they are opened.
pub fn check_again(tree: &Tree, survey: &Tree, resident: u64) -> Vec<Finding> {
    check::check(tree, Moment::Frozen, resident, Some(survey))
}

/// Removes what an earlier agent of this host left when it died in the middle of a migration.
pub fn clean_up() {
    inventory::clean_up::<sysv::Made>();
    inventory::clean_up::<mqueue::Name>();
    remnants::clean_up();
}

/// The unix sockets, by their open files, that cannot be connected again: their peers have no name, and are connected to
/// others.
pub fn one_sided(tree: &Tree) -> Vec<u32> {
    unix::one_sided(tree)
}
