// SPDX-License-Identifier: GPL-2.0
//! Sets aside the files of this host's own that a migration has replaced.
//!
//! The log's user gathers them under their whole paths, in one directory for each place that their backups have. Root then renames
//! only those directories.

use crate::undo_log::files::rename_new;
use pmig_host::paths::ancestor_directories;
use pmig_host::paths::path_of;
use pmig_host::set_aside::directory::Directory;
use pmig_host::set_aside::Candidate;
use pmig_host::set_aside::Store;
use pmig_host::symlinks::Parent;
use pmig_sys::setns;
use std::collections::BTreeSet;
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::fs::MetadataExt;

/// The replaced files of one migration.
pub(super) struct ReplacedFiles {
    migration: String,
    /// The directories that hold them.
    holders: BTreeSet<Vec<u8>>,
}

fn create_private(path: &[u8]) -> io::Result<()> {
    let parent = Parent::of(path)?;
    DirBuilder::new().mode(0o700).create(parent.reach(path))
}

impl ReplacedFiles {
    pub(super) fn new(migration: String) -> Self {
        Self {
            migration,
            holders: BTreeSet::new(),
        }
    }

    fn holder_in(&self, directory: &[u8]) -> Vec<u8> {
        [
            directory,
            b"/.pmig-",
            self.migration.as_bytes(),
            b"-replaced",
        ]
        .concat()
    }

    /// Takes over the holders of `uid` that a crash or an error has left above the `origins`.
    pub(super) fn resume(&mut self, origins: &BTreeSet<Vec<u8>>, uid: u32) {
        let ancestors = origins.iter().flat_map(|path| ancestor_directories(path));
        let mut directories = BTreeSet::from_iter(ancestors);
        directories.extend(origins.first().map(|_| &b""[..]));
        for directory in directories {
            let holder = self.holder_in(directory);
            let status = path_of(&holder).symlink_metadata();
            if status.is_ok_and(|status| status.is_dir() && status.uid() == uid) {
                self.holders.insert(holder);
            }
        }
    }

    /// Moves the `backup` of the file `origin` into a holder beside the path `neighbour`.
    pub(super) fn gather(
        &mut self,
        backup: &[u8],
        origin: &[u8],
        neighbour: &[u8],
    ) -> io::Result<()> {
        let directory = ancestor_directories(neighbour).pop().unwrap_or_default();
        let holder = self.holder_in(directory);
        // One that exists already may be another user's.
        if !self.holders.contains(&holder) {
            create_private(&holder)?;
            self.holders.insert(holder.clone());
        }
        for ancestor in ancestor_directories(origin) {
            match create_private(&[&holder, ancestor].concat()) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                created => created?,
            }
        }
        rename_new(backup, &[&holder, origin].concat())
    }

    /// Moves the holders into `store`. Returns a message for each that stays where it is.
    pub(super) fn set_aside(&self, store: &Store) -> Vec<String> {
        let add = |holder: &[u8]| {
            let candidate = Candidate {
                directory: Directory::at(path_of(holder))?,
                role: "replaced files".to_owned(),
                managed_ancestors: 0,
                may_copy: false,
            };
            let owner = format!("migration {}", self.migration);
            setns::outside(|| store.add(&candidate, &owner, "copies have replaced them"))
        };
        let failure = |holder: &Vec<u8>| {
            let (error, path) = (add(holder).err()?, path_of(holder).display());
            Some(format!("the files that were replaced stay in {path}, since they cannot be set aside: {error}"))
        };
        self.holders.iter().filter_map(failure).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_agent_finds_the_files_that_were_gathered() -> io::Result<()> {
        let root = tempfile::tempdir()?;
        let root = root.path().canonicalize()?;
        let at = |name: &str| root.join(name).into_os_string().into_encoded_bytes();
        let (backup, origin) = (at("backup"), at("directory/file"));
        std::fs::write(path_of(&backup), "theirs")?;
        let mut crashed = ReplacedFiles::new("id".to_owned());
        crashed.gather(&backup, &origin, &backup)?;
        let (origins, uid) = (BTreeSet::from([origin]), root.metadata()?.uid());
        let mut next = ReplacedFiles::new("id".to_owned());
        next.resume(&origins, uid + 1);
        assert!(next.holders.is_empty());
        next.resume(&origins, uid);
        assert_eq!(next.holders, BTreeSet::from([at(".pmig-id-replaced")]));
        Ok(())
    }
}
