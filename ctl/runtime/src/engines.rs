// SPDX-License-Identifier: GPL-2.0
//! The table of the container engines.

use crate::bwrap::engine::Bubblewrap;
use crate::container::engine::Engine;
use crate::container::foreground::Foreground;
use crate::container::image::EngineKind;
use crate::docker::engine::Docker;
use crate::incus::engine::Incus;
use crate::lxc::engine::Lxc;
use crate::podman::cli::Podman;
use std::io;

/// Leads from the kind of an engine to its implementation.
pub(crate) trait Dispatch {
    fn engine(self) -> Box<dyn Engine>;

    /// Like [`Engine::foreground`], and fails for an engine that has none.
    fn foreground(self) -> io::Result<Box<dyn Foreground>>;
}

impl Dispatch for EngineKind {
    fn foreground(self) -> io::Result<Box<dyn Foreground>> {
        let none = || io::Error::other(format!("no client of {} stays attached", self.label()));
        self.engine().foreground().ok_or_else(none)
    }

    fn engine(self) -> Box<dyn Engine> {
        match self {
            Self::Podman | Self::Rootless(_) => Box::new(Podman { user: self.user() }),
            Self::Sandbox(uid) => Box::new(Bubblewrap(uid)),
            Self::Docker => Box::new(Docker),
            Self::Lxc => Box::new(Lxc),
            Self::Incus => Box::new(Incus),
        }
    }
}
