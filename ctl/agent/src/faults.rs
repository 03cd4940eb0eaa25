// SPDX-License-Identifier: GPL-2.0
//! Fault injection at the phases of a migration, for tests.

use pmig_core::phase::Edge;
use pmig_core::phase::Fault;
use pmig_core::phase::FaultAction;
use pmig_core::phase::Phase;
use pmig_proto::Role;
use pmig_sys::sync::lock;
use std::fmt;
use std::sync::Mutex;

/// Faults to inject, for tests. Each fires once.
pub struct Faults {
    pending: Mutex<Vec<Fault>>,
    pub(crate) kill: Box<dyn Fn() + Send + Sync>,
}

impl fmt::Debug for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Faults")
            .field("pending", &self.pending)
            .finish_non_exhaustive()
    }
}

impl Default for Faults {
    fn default() -> Self {
        Self::new(Vec::new())
    }
}

impl Faults {
    /// Injects `faults`. Kill faults kill this process.
    pub fn new(faults: Vec<Fault>) -> Self {
        Self::with_kill(faults, Box::new(kill_self))
    }

    /// Injects `faults`. Kill faults call `kill` instead.
    pub fn with_kill(faults: Vec<Fault>, kill: Box<dyn Fn() + Send + Sync>) -> Self {
        Self {
            pending: Mutex::new(faults),
            kill,
        }
    }

    pub(crate) fn take(&self, role: Role, phase: Phase, edge: Edge) -> Option<FaultAction> {
        let mut pending = lock(&self.pending);
        let index = pending.iter().position(|fault| {
            fault.role == role.into() && fault.phase == phase && fault.edge == edge
        })?;
        Some(pending.remove(index).action)
    }
}

fn kill_self() {
    // Nothing may run after this, not even a destructor.
    let _ = nix::sys::signal::raise(nix::sys::signal::Signal::SIGKILL);
    std::process::abort();
}
