// SPDX-License-Identifier: GPL-2.0
//! The mark of a host that was drained: its agent takes nothing in, or two hosts that go down together would send their work to and fro.
//!
//! It is a file beside the agent's socket. So it outlives the agent, and not the boot.

use crate::proto::Failure;
use crate::proto::FailureCode;
use std::fs;
use std::io;
use std::path::Path;
use std::path::PathBuf;

/// Where the mark is; by default nowhere, and never set.
#[derive(Clone, Debug, Default)]
pub struct Cordon(PathBuf);

impl Cordon {
    /// That of the agent at `socket`.
    pub fn of(socket: &Path) -> Self {
        Self(socket.with_extension("drained"))
    }

    /// Whether the host takes nothing in.
    pub fn is_set(&self) -> bool {
        self.0.exists()
    }

    /// Fails if that is so.
    pub fn ensure_lifted(&self) -> Result<(), Failure> {
        let text = "the destination was drained: it takes nothing in until `pmigctl undrain`";
        match self.is_set() {
            true => Err(Failure::new(FailureCode::Drained, text)),
            false => Ok(()),
        }
    }

    /// From now on it does not.
    pub fn set(&self) -> io::Result<()> {
        fs::write(&self.0, "")
    }

    /// From now on it does. Says whether that is new.
    pub fn lift(&self) -> io::Result<bool> {
        match fs::remove_file(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            removed => removed.map(|()| true),
        }
    }
}
