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

    /// Moves the `backup` of the file `origin` into a holder beside the path `neighbour`.
    pub(super) fn gather(
        &mut self,
        backup: &[u8],
        origin: &[u8],
        neighbour: &[u8],
    ) -> io::Result<()> {
        let directory = ancestor_directories(neighbour).pop().unwrap_or_default();
        let holder = [
            directory,
            b"/.pmig-",
            self.migration.as_bytes(),
            b"-replaced",
        ]
        .concat();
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
