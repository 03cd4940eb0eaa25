// SPDX-License-Identifier: GPL-2.0
//! Keeps the backup of a replaced file on disk during the thaw, but out of the directory that the processes use.
//!
//! It is renamed into a private directory of its own, in the highest ancestor that the caller can write on that mount. The next
//! agent finds it there by its name and inode number, so nothing is logged during the downtime.

use crate::undo_log::files::remove_directory;
use crate::undo_log::files::rename;
use crate::undo_log::files::Stamp;
use pmig_host::paths::ancestor_directories;
use pmig_host::paths::path_of;
use pmig_host::symlinks::Parent;
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::fs::MetadataExt;

/// A place for a backup.
pub(super) struct HiddenBackup {
    pub(super) directory: Vec<u8>,
    file: Vec<u8>,
}

impl HiddenBackup {
    /// Returns the possible places, the highest first.
    fn candidates(backup: &[u8], stamp: Stamp) -> Vec<Self> {
        let name = path_of(backup).file_name().unwrap_or_default();
        let name = format!("/{}-{}", name.to_string_lossy(), stamp.version().0);
        let mut ancestors = ancestor_directories(backup);
        ancestors.insert(0, b"");
        // Its own directory hides nothing.
        ancestors.pop();
        let below = |ancestor: &[u8]| Self {
            directory: [ancestor, name.as_bytes()].concat(),
            file: [ancestor, name.as_bytes(), b"/file"].concat(),
        };
        ancestors.into_iter().map(below).collect()
    }

    /// Moves `backup` away. It stays where it is if no ancestor can take it.
    pub(super) fn hide(backup: &[u8], stamp: Stamp) {
        let device_of_parent = |path: &[u8]| Some(path_of(path).parent()?.metadata().ok()?.dev());
        let device = device_of_parent(backup);
        for candidate in Self::candidates(backup, stamp) {
            if device_of_parent(&candidate.directory) == device && candidate.receive(backup).is_ok()
            {
                return;
            }
        }
    }

    fn receive(&self, backup: &[u8]) -> io::Result<()> {
        let parent = Parent::of(&self.directory)?;
        DirBuilder::new()
            .mode(0o700)
            .create(parent.reach(&self.directory))?;
        rename(backup, &self.file).inspect_err(|_| remove_directory(&self.directory))
    }

    /// Returns where [`Self::hide`] has put `backup`, if anywhere.
    pub(super) fn find(backup: &[u8], expected: Option<Stamp>) -> Option<Self> {
        let stamp = expected?;
        Self::candidates(backup, stamp).into_iter().find(|candidate| {
            matches!(Stamp::of_path(&candidate.file), Ok(Some(found)) if found.version().0 == stamp.version().0)
        })
    }

    /// Has `dispose` rename or unlink the file, and removes its directory.
    pub(super) fn take(self, dispose: impl FnOnce(&[u8]) -> io::Result<()>) -> io::Result<()> {
        dispose(&self.file)?;
        remove_directory(&self.directory);
        Ok(())
    }
}
