// SPDX-License-Identifier: GPL-2.0
//! The host-wide objects that migrated processes leave behind.

use pmig_image::capture_mode::CaptureMode;
use pmig_image::tree::Tree;
use pmig_resources::engine::resource::Leftover;
use pmig_resources::engine::stage::Capture;
use pmig_resources::namespaces;
use pmig_resources::registry::stage;
use pmig_resources::registry::RESOURCES;
use std::fmt::Debug;

/// The IPC objects and cgroups that migrated processes leave on the source.
#[derive(Debug, Default)]
pub struct Leftovers(Vec<Box<dyn Leftover>>);

impl Leftovers {
    /// Collects those of a tree.
    pub fn of(tree: &Tree) -> Self {
        let all = RESOURCES.iter().filter_map(|one| one.leftovers(tree));
        Self(all.collect())
    }

    /// Collects those of frozen processes that were captured earlier.
    pub fn found(tree: &mut Tree) -> Self {
        if !namespaces::capture::shares_ipc_namespace(tree) {
            return Self::default();
        }
        let mut capture = Capture::new(CaptureMode::Frozen);
        match stage!(CaptureLeftovers).try_for_each(|run| run(tree, &mut capture)) {
            Ok(()) => Self::of(tree),
            Err(error) => {
                tracing::warn!(%error, "System V IPC objects may be left behind");
                Self::default()
            }
        }
    }

    /// Removes them. Call this once the processes are dead.
    pub fn remove(&mut self) {
        self.0.drain(..).for_each(|mut one| one.remove());
    }
}
