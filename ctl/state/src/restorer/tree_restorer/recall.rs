// SPDX-License-Identifier: GPL-2.0
//! Begins a restore whose first vessel is the deputy of the arriving process.

use crate::image::tree::Tree;
use crate::resources::namespaces::restore::Users;
use crate::resources::tty;
use crate::restorer::control;
use crate::restorer::error::VesselError;
use crate::restorer::layout;
use crate::restorer::spawn;
use crate::restorer::spawn::Own;
use crate::restorer::spawn_options::SpawnOptions;
use crate::restorer::tree_restorer::helper::slots;
use crate::restorer::tree_restorer::TreeRestorer;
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
        if let Some(index) = tty::restore::taken(tree) {
            return Err(VesselError::TerminalTaken { index });
        }
        let slots = slots(tree);
        let size = control::stub_size(slots);
        let address = layout::places(tree, size).first().copied();
        let address = address.ok_or(VesselError::NoGap { size })?;
        let spawned = spawn::recall(slots, address, pid, options, launch)?;
        let mut restorer = Self::from_spawned(spawned, Own::default(), options);
        (restorer.recalled, restorer.group) = (Some(pid), None);
        restorer.users = Users::of(None, tree)?;
        Ok(restorer)
    }
}
