// SPDX-License-Identifier: GPL-2.0
//! Separates the restore helper from a first vessel that becomes one of the processes: an init, or a recalled deputy.

use crate::restorer::tree_restorer::TreeRestorer;
use pmig_host::error::VesselError;
use pmig_vessels::clone::CloneParams;
use pmig_vessels::clone_flags;
use pmig_vessels::vessel::Vessel;

impl TreeRestorer {
    /// Returns whether the restore helper is still the init of the PID namespace.
    pub(super) fn is_helper_init(&self) -> bool {
        self.own.is_init && self.restore_helper.own_pid() == 1
    }

    /// Has the first vessel fork the restore helper, with `pid` unless that is 0. Returns the first vessel, which shares its fd
    /// table and its `fs_struct` with the helper.
    pub(super) fn fork_helper(&mut self, pid: u32) -> Result<Vessel, VesselError> {
        let helper = self.restore_helper.spawn(CloneParams {
            pid,
            shares: clone_flags::HELPER_CLONE_FLAGS,
            exit_signal: libc::SIGCHLD as u32,
            ..CloneParams::default()
        })?;
        Ok(std::mem::replace(&mut self.restore_helper, helper))
    }
}
