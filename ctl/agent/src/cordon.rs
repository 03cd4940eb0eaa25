// SPDX-License-Identifier: GPL-2.0
//! The cordon: the marker of a drained host. Its agent refuses incoming migrations; otherwise two hosts that shut down
//! together would send their processes back and forth.
//!
//! The marker is a file beside the agent's socket, so it survives an agent restart but not a reboot. A temporary drain
//! also sets [`Maintenance`], from which an agent that starts sets the cordon again.

use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_sys::atomic_file;
use pmig_sys::atomic_file::Durability;
use pmig_sys::stored;
use std::fs;
use std::io;
use std::path::Path;
use std::path::PathBuf;

/// The path of the marker. The default has no path and is never set.
#[derive(Clone, Debug, Default)]
pub struct Cordon(PathBuf);

impl Cordon {
    /// Returns the cordon of the agent at `socket`.
    pub fn of(socket: &Path) -> Self {
        Self(socket.with_extension("drained"))
    }

    /// Returns whether the host refuses incoming migrations, as it does if that cannot be told.
    pub fn is_set(&self) -> bool {
        self.0.try_exists().unwrap_or(true)
    }

    /// Fails if the cordon is set.
    pub(crate) fn ensure_lifted(&self) -> Result<(), Failure> {
        let text = "the destination is drained: it refuses migrations until `pmigctl undrain`";
        match self.is_set() {
            true => Err(Failure::new(FailureCode::Drained, text)),
            false => Ok(()),
        }
    }

    /// Sets the cordon.
    pub fn set(&self) -> io::Result<()> {
        fs::write(&self.0, "")
    }

    /// Lifts the cordon. Returns whether it was set.
    pub fn lift(&self) -> io::Result<bool> {
        stored::remove(&self.0)
    }
}

/// The marker of a drain that lasts across reboots. `packaging/drain-unit` reads it too.
#[derive(Clone, Debug)]
pub struct Maintenance(Cordon);

impl Maintenance {
    /// Returns the marker in the agent's `state` directory.
    pub fn of(state: &Path) -> Self {
        Self(Cordon(state.join("maintenance")))
    }

    /// Returns whether it is set, or that cannot be told.
    pub fn is_set(&self) -> bool {
        self.0.is_set()
    }

    /// Sets it durably.
    pub fn begin(&self) -> io::Result<()> {
        let Self(Cordon(path)) = self;
        atomic_file::replace(path, &[], 0o644, Durability::Full).map(drop)
    }

    /// Removes it durably. Returns whether it was set.
    pub fn end(&self) -> io::Result<bool> {
        let Self(marker) = self;
        let was_set = marker.lift()?;
        if was_set {
            atomic_file::sync_directory(&marker.0)?;
        }
        Ok(was_set)
    }

    /// Sets the `cordon` that a reboot has removed.
    pub fn restore(&self, cordon: &Cordon) -> io::Result<()> {
        match self.is_set() {
            true => cordon.set(),
            false => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maintenance_lasts_across_reboots_until_it_is_ended() -> io::Result<()> {
        let state = tempfile::tempdir()?;
        let maintenance = Maintenance::of(state.path());
        let boots_drained = || {
            let run = tempfile::tempdir()?;
            let cordon = Cordon::of(&run.path().join("agent.sock"));
            maintenance.restore(&cordon).map(|()| cordon.is_set())
        };
        maintenance.begin()?;
        assert!(boots_drained()? && boots_drained()?);
        assert!(maintenance.end()?);
        assert!(!boots_drained()? && !maintenance.end()?);
        Ok(())
    }

    #[test]
    fn only_a_missing_marker_admits_migrations() {
        let directory = tempfile::tempdir().expect("a directory");
        let cordon = Cordon::of(&directory.path().join("agent.sock"));
        assert!(!cordon.is_set() && !Cordon::default().is_set());
        std::os::unix::fs::symlink(&cordon.0, &cordon.0).expect("a loop");
        assert!(cordon.ensure_lifted().is_err());
    }
}
