// SPDX-License-Identifier: GPL-2.0
//! Files that the processes had open at the move, and that their user could not open by name: a log that root has opened
//! for them, or a working directory below one that he may not search.
//!
//! The restore finds and opens those by their paths. It gets nothing else beside them.

use crate::credentials;
use crate::paths;
use crate::paths::Inode;
use crate::server::rights::Rights;
use nix::errno::Errno;
use pmig_relay::files::FileUser;
use pmig_relay::files::Grant;
use pmig_sys::credentials::effective_capabilities;
use pmig_sys::credentials::DAC_OVERRIDE;
use pmig_sys::credentials::DAC_READ_SEARCH;
use std::collections::HashMap;
use std::collections::HashSet;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

#[derive(Clone, Debug)]
pub(super) struct Grants {
    /// What they come on top of.
    pub(super) rights: Rights,
    /// By directory and name.
    entries: HashMap<(Inode, Vec<u8>), Arc<File>>,
    /// Each with its access mode.
    opens: HashSet<(Inode, i32)>,
    /// The directories that only lead to them, and those that the processes have themselves.
    passages: HashSet<Inode>,
    own: HashSet<Inode>,
}

impl Grants {
    pub(super) fn new(user: FileUser) -> Self {
        Self {
            rights: Rights::new(user),
            entries: HashMap::new(),
            opens: HashSet::new(),
            passages: HashSet::new(),
            own: HashSet::new(),
        }
    }

    pub(super) fn add(&mut self, all: Vec<Grant>, files: Vec<OwnedFd>) -> io::Result<()> {
        for (grant, file) in all.into_iter().zip(files.into_iter().map(File::from)) {
            let inode = paths::inode(&file)?;
            self.opens
                .extend(grant.access.map(|access| (inode, access)));
            match grant.is_passage {
                true => self.passages.insert(inode),
                false => self.own.insert(inode),
            };
            self.entries
                .insert((grant.directory, grant.name), Arc::new(file));
        }
        Ok(())
    }

    /// Returns the file of an entry that is granted.
    pub(super) fn find(&self, directory: &File, name: &[u8]) -> io::Result<Option<File>> {
        if self.entries.is_empty() {
            return Ok(None);
        }
        let found = self.entries.get(&(paths::inode(directory)?, name.to_vec()));
        let found = found.map(|file| io::Result::Ok((paths::stat(file)?.links, file)));
        match found.transpose()? {
            Some((1.., file)) => file.try_clone().map(Some),
            _ => Ok(None),
        }
    }

    /// Fails for a directory that only a grant has led to.
    pub(super) fn check(&self, directory: &File) -> io::Result<()> {
        let is_passage = !self.passages.is_empty() && {
            let inode = paths::inode(directory)?;
            self.passages.contains(&inode) && !self.own.contains(&inode)
        };
        match is_passage && effective_capabilities()? & (DAC_OVERRIDE | DAC_READ_SEARCH) == 0 {
            true => Err(Errno::EACCES.into()),
            false => Ok(()),
        }
    }

    /// Opens a file whatever its mode is, if that is granted or it `is_open` so already.
    pub(super) fn open(&self, file: &File, flags: i32, is_open: bool) -> io::Result<File> {
        let (inode, access) = (paths::inode(file)?, flags & libc::O_ACCMODE);
        let is_granted = [access, libc::O_RDWR].map(|one| self.opens.contains(&(inode, one)));
        match is_open || is_granted.contains(&true) {
            true => credentials::as_root(|| paths::reopen(file, flags & !libc::O_TRUNC)),
            false => Err(Errno::EACCES.into()),
        }
    }
}
