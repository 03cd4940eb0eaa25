// SPDX-License-Identifier: GPL-2.0
//! Begins a restore whose first vessel is the deputy of the arriving process.

use crate::image::tree::Tree;
use crate::registry;
use crate::resources::namespaces::restore::PreparedUserNamespace;
use crate::restorer::tree_restorer::helper::slots;
use crate::restorer::tree_restorer::TreeRestorer;
use crate::vessels::control;
use crate::vessels::layout;
use crate::vessels::spawn;
use crate::vessels::spawn::HelperNamespaces;
use crate::vessels::spawn_options::SpawnOptions;
use pmig_host::error::VesselError;
use std::io;
use std::ops::Range;
use std::os::fd::BorrowedFd;

impl TreeRestorer {
    /// Like [`Self::spawn`] for the frozen `tree`, in the namespaces and the cgroup of the deputy `pid`. `launch` gets the
    /// vessel program with its control memory, and the range of the stub. It must register the deputy with the module.
    pub fn recall(
        tree: &Tree,
        pid: u32,
        options: &SpawnOptions,
        launch: impl FnOnce([BorrowedFd<'_>; 2], Range<u64>) -> io::Result<()>,
    ) -> Result<Self, VesselError> {
        if let Some(tid) = Self::taken(tree) {
            return Err(VesselError::PidTaken { tid });
        }
        let needs = registry::needs(tree);
        if let Some(index) = needs.taken_pty() {
            return Err(VesselError::TerminalTaken { index });
        }
        let slots = slots(tree, &needs);
        let size = control::stub_size(slots);
        let address = layout::places(tree, size).first().copied();
        let address = address.ok_or(VesselError::NoGap { size })?;
        let spawned = spawn::recall(slots, address, pid, options, launch)?;
        let mut restorer = Self::from_spawned(spawned, HelperNamespaces::default(), options);
        (restorer.recalled, restorer.group) = (Some(pid), None);
        restorer.users = PreparedUserNamespace::of(None, tree)?;
        Ok(restorer)
    }
}
