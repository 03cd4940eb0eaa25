// SPDX-License-Identifier: GPL-2.0
//! Holds the file locks of migrated processes, so that they exclude the processes at home.
//!
//! Each lock owner has an open file of its own here, with OFD or `flock` locks. A restored owner shares the open file of
//! its predecessor: that of an earlier session, or the frozen process's own. So no lock is free in between.
//!
//! For the POSIX locks of a frozen process the agent lends an open file that holds them too. A network file system does not
//! allow that, so the agent refuses a write lock there.

pub(super) mod deadlock;
mod mapped;

use crate::credentials;
use crate::paths;
use crate::paths::Inode;
use crate::protocol::Handle;
use crate::protocol::Lock;
use crate::protocol::LockAction;
use crate::protocol::Outcome;
use crate::protocol::SessionId;
use crate::store::locks::mapped::Mapped;
use nix::errno::Errno;
use nix::fcntl::fcntl;
use nix::fcntl::FcntlArg;
use pmig_relay::files::LockOwner;
use pmig_relay::files::LockRange;
use pmig_sys::file;
use pmig_sys::procfs;
use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::OwnedFd;
use std::sync::Arc;

/// The last byte of a lock without an end.
const END: u64 = i64::MAX as u64;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Key {
    session: SessionId,
    inode: Inode,
    owner: u64,
    is_whole: bool,
}

#[derive(Debug)]
struct Holder {
    file: Arc<File>,
    /// The handle and the PID of its last request.
    handle: Handle,
    pid: u32,
}

#[derive(Debug, Default)]
pub(super) struct Locks {
    holders: HashMap<Key, Holder>,
    /// The frozen processes, and those of their open files that no owner has taken over yet.
    frozen: Vec<u32>,
    borrowed: Vec<(Inode, Arc<File>)>,
    /// The owner that has last tested a lock through each handle.
    testers: HashMap<(SessionId, Handle), u64>,
    mapped: HashMap<Inode, Mapped>,
}

/// Opens a file again for a new lock owner.
fn open_for_owner(through: &File, is_whole: bool) -> io::Result<File> {
    let access = fcntl(through, FcntlArg::F_GETFL)? & libc::O_ACCMODE;
    // Its later POSIX locks may be of either type.
    let both = (!is_whole).then(|| paths::reopen(through, libc::O_RDWR).ok());
    match both.flatten() {
        Some(file) => Ok(file),
        // An open file can be locked whatever its mode has become.
        None => credentials::as_root(|| paths::reopen(through, access)),
    }
}

fn raw(range: LockRange, is_unlock: bool) -> libc::flock {
    let kind = match (is_unlock, range.is_exclusive) {
        (true, _) => libc::F_UNLCK,
        (_, true) => libc::F_WRLCK,
        (_, false) => libc::F_RDLCK,
    };
    libc::flock {
        l_type: kind as i16,
        l_whence: libc::SEEK_SET as i16,
        l_start: range.start as i64,
        l_len: match range.last {
            END.. => 0,
            last => last.saturating_sub(range.start) as i64 + 1,
        },
        l_pid: 0,
    }
}

/// Returns a lock that keeps `file` from taking `range`, with its PID.
fn conflict(file: &File, range: LockRange) -> io::Result<Option<(LockRange, u32)>> {
    let mut lock = raw(range, false);
    fcntl(file, FcntlArg::F_OFD_GETLK(&mut lock))?;
    let range = LockRange {
        start: lock.l_start as u64,
        last: match lock.l_len {
            0 => END,
            length => (lock.l_start + (length - 1)) as u64,
        },
        is_exclusive: lock.l_type == libc::F_WRLCK as i16,
    };
    let pid = u32::try_from(lock.l_pid).unwrap_or(0);
    Ok((lock.l_type != libc::F_UNLCK as i16).then_some((range, pid)))
}

/// Returns the `flock` or the OFD locks of an open file.
fn held(file: &File, is_whole: bool) -> io::Result<Vec<LockRange>> {
    let path = procfs::path::fdinfo(std::process::id(), file.as_raw_fd());
    let parse = |line: &str| {
        let words: Vec<&str> = line.split_ascii_whitespace().collect();
        let ["lock:", _, kind, _, how, _, _, start, last] = words[..] else {
            return None;
        };
        let range = LockRange {
            start: start.parse().ok()?,
            last: last.parse().unwrap_or(END),
            is_exclusive: how == "WRITE",
        };
        (kind == if is_whole { "FLOCK" } else { "OFDLCK" }).then_some(range)
    };
    let text = procfs::read_to_string(path)?;
    Ok(text.lines().filter_map(parse).collect())
}

impl Locks {
    pub(super) fn borrow(&mut self, pids: Vec<u32>, files: Vec<OwnedFd>) -> io::Result<()> {
        self.frozen.extend(pids);
        for file in files.into_iter().map(File::from) {
            self.borrowed.push((paths::inode(&file)?, Arc::new(file)));
        }
        Ok(())
    }

    /// Carries out an operation through the open file `through`. Returns `None` if it has to wait.
    pub(super) fn apply(
        &mut self,
        session: SessionId,
        through: &File,
        lock: &Lock,
    ) -> io::Result<Option<Outcome>> {
        let key = Key {
            session,
            inode: paths::inode(through)?,
            owner: lock.owner,
            is_whole: lock.is_whole,
        };
        match lock.action {
            LockAction::Test => {
                self.testers.insert((session, lock.handle), lock.owner);
                let other = self.shadow(key).unwrap_or(through);
                let file = self.holders.get(&key).map_or(other, |own| &own.file);
                return Ok(match conflict(file, lock.range)? {
                    Some((_, pid)) if self.frozen.contains(&pid) => None,
                    Some((range, _)) => Some(Outcome::Conflict(range)),
                    None => Some(Outcome::Done),
                });
            }
            LockAction::Unlock if !self.holders.contains_key(&key) => {
                return Ok(Some(Outcome::Done))
            }
            LockAction::Restore => {
                if let Some(file) = self.predecessor(key, lock.range)? {
                    self.insert(key, lock, file);
                    return Ok(Some(Outcome::Done));
                }
            }
            LockAction::Try | LockAction::Wait if self.is_incoherent(key) => {
                return Err(Errno::ENOLCK.into())
            }
            _ => {}
        }
        let file = match self.holders.get(&key) {
            Some(holder) => holder.file.clone(),
            None => Arc::new(open_for_owner(
                self.shadow(key).unwrap_or(through),
                key.is_whole,
            )?),
        };
        self.insert(key, lock, file.clone());
        let outcome = self.set(lock, &file);
        if lock.action == LockAction::Unlock {
            self.release_unlocked();
        }
        outcome
    }

    /// Takes out those of some inodes, whose open files are those that it `has`.
    pub(super) fn split_off(
        &mut self,
        is_wanted: impl Fn(Inode) -> bool,
        has: impl Fn(SessionId, Handle) -> bool,
    ) -> Self {
        Self {
            holders: self
                .holders
                .extract_if(|key, _| is_wanted(key.inode))
                .collect(),
            frozen: self.frozen.clone(),
            borrowed: self
                .borrowed
                .extract_if(.., |own| is_wanted(own.0))
                .collect(),
            testers: self
                .testers
                .extract_if(|key, _| has(key.0, key.1))
                .collect(),
            mapped: self
                .mapped
                .extract_if(|inode, _| is_wanted(*inode))
                .collect(),
        }
    }

    pub(super) fn merge(&mut self, part: Self) {
        self.holders.extend(part.holders);
        self.borrowed.extend(part.borrowed);
        self.testers.extend(part.testers);
        self.mapped.extend(part.mapped);
    }

    /// Returns the session of each lock owner.
    pub(super) fn sessions(&self) -> impl Iterator<Item = SessionId> + '_ {
        self.holders.keys().map(|key| key.session)
    }

    pub(super) fn has_any(&self) -> bool {
        !self.holders.is_empty()
    }

    pub(super) fn has_holder(&self, inode: Inode) -> bool {
        self.holders.keys().any(|key| key.inode == inode)
    }

    pub(super) fn has_locks(&self, session: SessionId) -> io::Result<bool> {
        let mut own = self
            .holders
            .iter()
            .filter(|(key, _)| key.session == session);
        own.try_fold(false, |found, (key, holder)| {
            Ok(found || !held(&holder.file, key.is_whole)?.is_empty())
        })
    }

    fn insert(&mut self, key: Key, lock: &Lock, file: Arc<File>) {
        let old = self.holders.remove(&key);
        let holder = Holder {
            file,
            handle: lock.handle,
            pid: match (&old, lock.action) {
                // FUSE sends no PID with an unlock.
                (Some(old), LockAction::Unlock) => old.pid,
                _ => lock.pid,
            },
        };
        self.holders.insert(key, holder);
    }

    fn set(&self, lock: &Lock, file: &File) -> io::Result<Option<Outcome>> {
        let is_unlock = lock.action == LockAction::Unlock;
        let raw = raw(lock.range, is_unlock);
        let result = match lock.is_whole {
            true => file::flock(
                file.as_fd(),
                (!is_unlock).then_some(lock.range.is_exclusive),
            ),
            false => fcntl(file, FcntlArg::F_OFD_SETLK(&raw))
                .map(drop)
                .map_err(Into::into),
        };
        match result {
            Ok(()) => return Ok(Some(Outcome::Done)),
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
            Err(_) if lock.action == LockAction::Wait => return Ok(None),
            Err(error) if lock.is_whole => return Err(error),
            Err(_) => {}
        }
        match conflict(file, lock.range)? {
            Some((_, pid)) if !self.frozen.contains(&pid) || lock.action == LockAction::Restore => {
                Err(Errno::EAGAIN.into())
            }
            // The frozen copy is about to end.
            _ => Ok(None),
        }
    }

    /// Returns the open file that holds exactly this lock for the owner's predecessor.
    fn predecessor(&mut self, key: Key, range: LockRange) -> io::Result<Option<Arc<File>>> {
        let locked = self.shadow(key).map_or(Ok(key.inode), paths::inode)?;
        // Several owners may have a read lock. The one with the fewest others brings none that this owner lacks.
        let lock_count = |file: &File| {
            if paths::inode(file)? != locked {
                return io::Result::Ok(None);
            }
            let all = held(file, key.is_whole)?;
            Ok(all.contains(&range).then_some(all.len()))
        };
        if let Some(own) = self.holders.get(&key)
            && lock_count(&own.file)?.is_some()
        {
            return Ok(Some(own.file.clone()));
        }
        let mut borrowed = Vec::new();
        for (index, (_, file)) in self.borrowed.iter().enumerate() {
            borrowed.extend(lock_count(file)?.map(|count| (count, index)));
        }
        if let Some((_, index)) = borrowed.into_iter().min() {
            return Ok(Some(self.borrowed.remove(index).1));
        }
        let has = |session, file| {
            let mut all = self.holders.iter();
            all.any(|(other, own)| other.session == session && Arc::ptr_eq(&own.file, file))
        };
        let mut free = Vec::new();
        for (other, Holder { file, .. }) in &self.holders {
            if other.inode == key.inode && !has(key.session, file) {
                free.extend(lock_count(file)?.map(|count| (count, other.session, file)));
            }
        }
        // If parts of the job on several hosts have this read lock, a wrong guess would let one release another's.
        let best = free.iter().min_by_key(|(count, ..)| *count);
        let certain =
            best.filter(|(_, session, _)| free.iter().all(|(.., file)| has(*session, file)));
        Ok(certain.map(|(.., file)| Arc::clone(file)))
    }

    /// Releases the POSIX locks of an owner on a file.
    pub(super) fn flush(&mut self, session: SessionId, inode: Inode, owner: u64) {
        self.holders.remove(&Key {
            session,
            inode,
            owner,
            is_whole: false,
        });
        self.release_unlocked();
    }

    /// Releases the locks of an open file.
    pub(super) fn close(&mut self, session: SessionId, handle: Handle) {
        self.testers.remove(&(session, handle));
        self.holders
            .retain(|key, holder| (key.session, holder.handle) != (session, handle));
        self.release_unlocked();
    }

    pub(super) fn end(&mut self, session: SessionId) {
        self.testers.retain(|(own, _), _| *own != session);
        self.holders.retain(|key, _| key.session != session);
        self.release_unlocked();
    }

    /// Returns the requests that take the locks of a handle again.
    pub(super) fn requests_for(
        &self,
        (session, handle): (SessionId, Handle),
    ) -> io::Result<Vec<Lock>> {
        let mut all = Vec::new();
        for (key, holder) in self
            .holders
            .iter()
            .filter(|(key, own)| (key.session, own.handle) == (session, handle))
        {
            all.extend(
                held(&holder.file, key.is_whole)?
                    .into_iter()
                    .map(|range| Lock {
                        handle,
                        owner: key.owner,
                        pid: holder.pid,
                        is_whole: key.is_whole,
                        range,
                        action: LockAction::Try,
                    }),
            );
        }
        Ok(all)
    }

    pub(super) fn is_mapped(&self, inode: Inode) -> bool {
        self.mapped.contains_key(&inode)
    }

    /// Returns the locks that were taken through a handle. FUSE does not tell an OFD lock from a POSIX lock, so the caller
    /// first shows the open file's token with `F_OFD_GETLK`.
    pub(super) fn of(
        &self,
        session: SessionId,
        handle: Handle,
    ) -> io::Result<Vec<(LockOwner, LockRange)>> {
        let mut all = Vec::new();
        let holders = self.holders.iter();
        for (key, holder) in
            holders.filter(|(key, own)| (key.session, own.handle) == (session, handle))
        {
            let owner = match self.testers.get(&(session, handle)) {
                _ if key.is_whole => LockOwner::Whole,
                Some(tester) if *tester == key.owner => LockOwner::OpenFile,
                _ => LockOwner::Process(holder.pid),
            };
            let ranges = held(&holder.file, key.is_whole)?.into_iter();
            all.extend(ranges.map(|range| (owner, range)));
        }
        Ok(all)
    }
}
