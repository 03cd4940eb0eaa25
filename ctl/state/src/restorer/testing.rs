// SPDX-License-Identifier: GPL-2.0
//! The vessels of a test.

use crate::restorer::tree_restorer::TreeRestorer;
use pmig_files::staging::StagedFiles;
use pmig_host::error::VesselError;
use pmig_image::tree::Tree;
use pmig_sys::process;
use pmig_vessels::spawn_options::SpawnOptions;
use std::fs;
use std::os::fd::AsFd;

/// The tree restorer of a test.
pub(crate) struct Vessel(pub(crate) TreeRestorer);

impl Vessel {
    /// Runs all stages except [`TreeRestorer::finish`].
    pub(crate) fn build(&mut self, tree: &Tree) -> Result<(), VesselError> {
        self.0.build(tree, &StagedFiles::default())?;
        while self.0.fill(tree)?.is_some() {
            self.0.filled(tree)?;
        }
        while self.0.share_memory(tree)?.is_some() {}
        self.0.settle(tree)
    }

    pub(crate) fn finish(&mut self, tree: &Tree) -> Result<(), VesselError> {
        self.0.finish(tree)
    }

    pub(crate) fn pid(&self) -> u32 {
        self.0.pid(0).expect("made")
    }

    pub(crate) fn host_tid(&self, tid: u32) -> Option<u32> {
        self.0.host_tid(0, tid)
    }

    pub(crate) fn copy(&self, fd: u32) -> fs::File {
        let pidfd = process::pidfd_open(self.pid()).expect("alive");
        process::pidfd_getfd(pidfd.as_fd(), fd)
            .expect("getfd")
            .into()
    }

    pub(crate) fn kill(mut self) {
        self.0.clear();
    }
}

pub(crate) fn vessel(tree: &Tree, options: &SpawnOptions) -> Vessel {
    Vessel(TreeRestorer::spawn(tree, options).expect("spawn"))
}

/// Spawns and builds a vessel.
pub(crate) fn built(tree: &Tree, options: &SpawnOptions) -> Vessel {
    let mut vessel = vessel(tree, options);
    vessel.build(tree).expect("build");
    vessel
}
