// SPDX-License-Identifier: GPL-2.0
//! Keeps processes at home from using a file as shared memory with migrated ones.
//!
//! Each host has its own copy of a mapped page. Programs that share one, as SQLite's WAL and LMDB do, announce themselves by
//! POSIX locks. So once a client writes back a page while it holds such a lock, the server locks the whole file until the
//! client holds none. Meanwhile the client's owners lock a memfd instead, where they still exclude each other.

use crate::paths;
use crate::paths::Inode;
use crate::store::locks::conflict;
use crate::store::locks::held;
use crate::store::locks::raw;
use crate::store::locks::Holder;
use crate::store::locks::Key;
use crate::store::locks::Locks;
use crate::store::locks::END;
use nix::errno::Errno;
use nix::fcntl::fcntl;
use nix::fcntl::FcntlArg;
use pmig_relay::files::LockRange;
use pmig_sys::memory;
use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::sync::Arc;

const WHOLE: LockRange = LockRange {
    start: 0,
    last: END,
    is_exclusive: true,
};

#[derive(Debug)]
pub(super) enum Mapped {
    /// The lock on the whole file is that of `_guard`.
    Seized { _guard: Arc<File>, shadow: File },
    /// A process at home holds a lock too. The client gets no further one, and so an error instead of other data.
    Incoherent,
}

fn set(file: &File, range: LockRange, is_unlock: bool) -> nix::Result<()> {
    fcntl(file, FcntlArg::F_OFD_SETLK(&raw(range, is_unlock))).map(drop)
}

/// An open file of lock owners, which those of two sessions may share, and its locks.
type Held = (Arc<File>, Vec<LockRange>);

/// Makes the first of `all` lock the whole file, in place of them all. If that fails, each has its locks again.
fn lock_whole(all: &[Held]) -> nix::Result<Arc<File>> {
    let ((first, _), others) = all.split_first().ok_or(Errno::ENOLCK)?;
    others
        .iter()
        .try_for_each(|(file, _)| set(file, WHOLE, true))?;
    set(first, WHOLE, false)
        .map(|()| first.clone())
        .or_else(|errno| {
            for (file, ranges) in others {
                ranges
                    .iter()
                    .try_for_each(|range| set(file, *range, false))?;
            }
            Err(errno)
        })
}

impl Locks {
    /// Returns the file that stands in for that of `key`.
    pub(super) fn shadow(&self, key: Key) -> Option<&File> {
        match self.mapped.get(&key.inode)? {
            Mapped::Seized { shadow, .. } if !key.is_whole => Some(shadow),
            _ => None,
        }
    }

    pub(super) fn is_incoherent(&self, key: Key) -> bool {
        !key.is_whole && matches!(self.mapped.get(&key.inode), Some(Mapped::Incoherent))
    }

    fn holders_of(&self, inode: Inode) -> impl Iterator<Item = &Holder> {
        let all = self.holders.iter();
        all.filter(move |(key, _)| key.inode == inode && !key.is_whole)
            .map(|(_, holder)| holder)
    }

    /// Locks the whole file, if the client holds a lock on it.
    pub(in crate::store) fn seize(&mut self, inode: Inode) -> io::Result<()> {
        if self.mapped.contains_key(&inode) {
            return Ok(());
        }
        let mut all: Vec<Held> = Vec::new();
        for holder in self.holders_of(inode) {
            if !all.iter().any(|(file, _)| Arc::ptr_eq(file, &holder.file)) {
                all.push((holder.file.clone(), held(&holder.file, false)?));
            }
        }
        if all.iter().all(|(_, ranges)| ranges.is_empty()) {
            return Ok(());
        }
        // The frozen copy is about to end, and is no process at home.
        if conflict(&all[0].0, WHOLE)?.is_some_and(|(_, pid)| self.frozen.contains(&pid)) {
            return Ok(());
        }
        let shadow = File::from(memory::memfd(c"pmig-locks", false)?);
        let mut copies = HashMap::new();
        for (file, ranges) in &all {
            let copy = paths::reopen(&shadow, libc::O_RDWR)?;
            ranges
                .iter()
                .try_for_each(|range| set(&copy, *range, false))?;
            copies.insert(Arc::as_ptr(file), Arc::new(copy));
        }
        let Ok(guard) = lock_whole(&all) else {
            self.mapped.insert(inode, Mapped::Incoherent);
            return Ok(());
        };
        for holder in self.holders.values_mut() {
            if let Some(copy) = copies.get(&Arc::as_ptr(&holder.file)) {
                holder.file = copy.clone();
            }
        }
        self.mapped.insert(
            inode,
            Mapped::Seized {
                _guard: guard,
                shadow,
            },
        );
        Ok(())
    }

    /// Gives back the files on which no lock is held any more.
    pub(super) fn release_unlocked(&mut self) {
        let is_free = |holder: &Holder| held(&holder.file, false).is_ok_and(|all| all.is_empty());
        let all = self.mapped.keys().copied();
        let free: Vec<Inode> = all
            .filter(|inode| self.holders_of(*inode).all(is_free))
            .collect();
        for inode in free {
            self.holders
                .retain(|key, _| key.inode != inode || key.is_whole);
            self.mapped.remove(&inode);
        }
    }
}
