// SPDX-License-Identifier: GPL-2.0
//! Carries out requests on the directories of this host. The requests are not trusted.

mod loans;
mod locks;
mod merge;
mod saved;
#[cfg(test)]
mod tests;

use crate::paths;
use crate::paths::Inode;
use crate::paths::Roots;
use crate::programs;
use crate::protocol::failed;
use crate::protocol::failure;
use crate::protocol::Answer;
use crate::protocol::Handle;
use crate::protocol::LockAction;
use crate::protocol::Outcome;
use crate::protocol::Request;
use crate::protocol::SessionId;
use crate::protocol::Target;
use crate::protocol::MAX_DATA;
use crate::store::loans::Loan;
use crate::store::locks::deadlock::Waiter;
use crate::store::locks::Locks;
use crate::store::merge::Bases;
use nix::errno::Errno;
use nix::fcntl;
use nix::fcntl::FallocateFlags;
use nix::sys::statvfs;
use nix::unistd;
use nix::unistd::AccessFlags;
use pmig_relay::guard::Guard;
use pmig_sys::file;
use pmig_sys::xattr;
use std::collections::HashMap;
use std::collections::HashSet;
use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStringExt;
use std::sync::Arc;
use std::time::Duration;
use std::time::Instant;

pub(crate) use merge::SavedBase;
pub(crate) use saved::SavedStore;

/// How often a lock that somebody waits for is tried.
pub(crate) const LOCK_INTERVAL: Duration = Duration::from_millis(10);
/// How often the waits are searched for a deadlock, which a process at home may have completed.
const DEADLOCK_INTERVAL: Duration = Duration::from_millis(200);
/// The most requests that may wait.
const MAX_WAITING: usize = 4096;

/// About so many of the longest names fit a frame.
const MAX_NAMES: usize = 3000;

/// What a request has come to.
pub(crate) enum Done {
    Answer(Answer),
    /// The file that it has found, made, opened or changed.
    File(File),
    /// [`Store::retry`] answers it.
    Waiting,
}

#[derive(Debug)]
struct OpenFile {
    file: File,
    inode: Inode,
    /// Whether only a worker may use it, because its file system may hang.
    is_remote: bool,
    program: Option<Arc<Guard>>,
}

/// What the sessions have open in the served directories.
#[derive(Debug, Default)]
pub(crate) struct Store {
    files: HashMap<(SessionId, Handle), OpenFile>,
    /// Those that have not outlived a reboot. They give `EIO`.
    lost: HashSet<(SessionId, Handle)>,
    locks: Locks,
    bases: Bases,
    /// The frozen copies of the processes, which have their files open for a while.
    pub(crate) frozen: Vec<u32>,
    /// The socket of the last [`crate::protocol::New::Socket`], until the caller takes it.
    pub(crate) bound: Option<OwnedFd>,
    waiting: Vec<(SessionId, u64, Request)>,
    /// When `waiting` was last searched for a deadlock.
    searched_at: Option<Instant>,
    /// To requests that wait no more.
    answers: Vec<(SessionId, u64, Answer)>,
    /// Without them, no file counts as remote.
    has_workers: bool,
    loans: HashMap<Inode, Loan>,
    /// In a part that is lent: how many pages the bases of the lender keep.
    other_copies: usize,
}

fn offset(number: u64) -> io::Result<i64> {
    i64::try_from(number).map_err(|_| Errno::EINVAL.into())
}

/// Carries out a [`Request::Sync`] or a [`Request::SyncFs`].
pub(crate) fn sync(file: &File, request: &Request) -> io::Result<()> {
    match request {
        Request::Sync(_, true) => file.sync_data(),
        Request::Sync(_, false) => file.sync_all(),
        _ => Ok(unistd::syncfs(file)?),
    }
}

/// Carries out a [`Request::Read`] or a [`Request::Write`].
fn transfer(file: &File, request: &Request, data: &[u8]) -> io::Result<Answer> {
    match request {
        Request::Read(_, start, size) => {
            let mut bytes = vec![0; MAX_DATA.min(*size) as usize];
            let count = paths::read_at(file, &mut bytes, *start)?;
            bytes.truncate(count);
            Ok((Outcome::Done, bytes))
        }
        Request::Write(_, start) => {
            let count = file::write_at(file.as_fd(), data, *start)?;
            Ok((Outcome::Written(count as u32), Vec::new()))
        }
        _ => Err(Errno::EOPNOTSUPP.into()),
    }
}

impl Store {
    /// Takes the open files through which the frozen processes `pids` hold locks.
    pub(crate) fn borrow(&mut self, pids: Vec<u32>, files: Vec<OwnedFd>) -> io::Result<()> {
        self.frozen.clone_from(&pids);
        self.locks.borrow(pids, files)
    }

    /// Carries out a request whose places start from `roots`. Returns `None` if it has to wait.
    pub(crate) fn apply(
        &mut self,
        roots: &Roots,
        call: (SessionId, u64),
        request: Request,
        data: &[u8],
    ) -> Option<Answer> {
        let answer = match self.execute(roots, call, request, data) {
            Ok(Done::Waiting) => return None,
            Ok(Done::Answer(answer)) => Ok(answer),
            Ok(Done::File(file)) => {
                paths::stat(&file).map(|own| (Outcome::Attributes(own), Vec::new()))
            }
            Err(error) => Err(error),
        };
        Some(answer.unwrap_or_else(|error| failure(&error)))
    }

    /// Like [`Self::apply`], for a caller that describes files itself.
    pub(crate) fn execute(
        &mut self,
        roots: &Roots,
        (session, id): (SessionId, u64),
        request: Request,
        data: &[u8],
    ) -> io::Result<Done> {
        self.prepare_base(roots, session, &request, data)?;
        let done = self.attempt(roots, session, &request, data)?;
        self.update_base(session, &request, data, &done)?;
        if matches!(done, Done::Waiting) {
            if self.waiting.len() >= MAX_WAITING {
                return Err(Errno::ENOLCK.into());
            }
            self.waiting.push((session, id, request));
        }
        Ok(done)
    }

    /// Returns when [`Self::retry`] is due.
    pub(crate) fn timeout(&self) -> Option<Duration> {
        (!self.waiting.is_empty()).then_some(LOCK_INTERVAL)
    }

    /// Returns the answers to requests that have waited long enough.
    pub(crate) fn retry(&mut self) -> Vec<(SessionId, u64, Answer)> {
        let deadlocked = self.take_deadlocked();
        self.retry_some(false);
        self.answers.drain(..).chain(deadlocked).collect()
    }

    /// In a worker: tries the locks that are waited for. The lender's [`Self::retry`] has the answers.
    pub(crate) fn retry_remote(&mut self) {
        self.retry_some(true);
    }

    fn retry_some(&mut self, is_remote: bool) {
        for (session, id, request) in std::mem::take(&mut self.waiting) {
            let answer = match request {
                Request::Cancel(_) => Some(failed(Errno::EINTR)),
                _ if self.awaited(session, &request).is_some() != is_remote => {
                    self.waiting.push((session, id, request));
                    None
                }
                _ => self.apply(&Roots::default(), (session, id), request, &[]),
            };
            self.answers
                .extend(answer.map(|answer| (session, id, answer)));
        }
    }

    /// Returns the inode that a waiting request is about, if it is remote.
    fn awaited(&self, session: SessionId, request: &Request) -> Option<Inode> {
        self.remote_inode(session, request.handle()?)
    }

    /// Returns the remote inodes on which a session waits for a lock, and that are not lent.
    pub(crate) fn awaited_remote(&self, session: SessionId) -> HashSet<Inode> {
        let own = self.waiting.iter().filter(|(own, ..)| *own == session);
        let all = own.filter_map(|(.., request)| self.awaited(session, request));
        all.filter(|inode| !self.is_lent(*inode)).collect()
    }

    /// Ends the latest wait that is part of a deadlock, and returns its answer.
    fn take_deadlocked(&mut self) -> Option<(SessionId, u64, Answer)> {
        if self.waiting.is_empty()
            || self
                .searched_at
                .is_some_and(|at| at.elapsed() < DEADLOCK_INTERVAL)
        {
            return None;
        }
        self.searched_at = Some(Instant::now());
        let waiter =
            |(index, (session, _, request)): (usize, &(SessionId, u64, Request))| match request {
                Request::Lock(lock) if lock.action == LockAction::Wait && !lock.is_whole => {
                    let inode = self.files.get(&(*session, lock.handle))?.inode;
                    Some((index, Waiter::new(*session, inode, lock)))
                }
                _ => None,
            };
        let (indices, waiters): (Vec<_>, Vec<_>) =
            self.waiting.iter().enumerate().filter_map(waiter).unzip();
        // After an error the next search finds it.
        let found = self.locks.deadlocked(&waiters).ok()??;
        let (session, id, _) = self.waiting.remove(*indices.get(found)?);
        Some((session, id, failed(Errno::EDEADLK)))
    }

    /// Notes that a shared mapping of an open file has been written to.
    fn note_write_back(&mut self, session: SessionId, handle: Handle) -> io::Result<()> {
        let inode = paths::inode(self.file(session, handle)?)?;
        self.locks.seize(inode)
    }

    /// Returns whether a lock owner has an open file of its own on this inode.
    pub(crate) fn has_lock_holder(&self, file: &File) -> io::Result<bool> {
        Ok(self.locks.has_any() && self.locks.has_holder(paths::inode(file)?))
    }

    /// Returns whether any session has a file open in a mode that includes that of `flags`.
    pub(crate) fn is_open(&self, file: &File, flags: i32) -> io::Result<bool> {
        let inode = paths::inode(file)?;
        for other in self.files.values().filter(|other| other.inode == inode) {
            let access = fcntl::fcntl(&other.file, fcntl::FcntlArg::F_GETFL)? & libc::O_ACCMODE;
            if [flags & libc::O_ACCMODE, libc::O_RDWR].contains(&access) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Takes a file that the caller has opened for a session.
    pub(crate) fn insert(
        &mut self,
        session: SessionId,
        handle: Handle,
        file: File,
    ) -> io::Result<Done> {
        let (found, inode) = (file.try_clone()?, paths::inode(&file)?);
        self.add_base((session, inode), handle, &file)?;
        let is_remote = self.has_workers && file::may_be_shared(file.as_fd());
        let own = OpenFile {
            file,
            inode,
            is_remote,
            program: None,
        };
        self.files.insert((session, handle), own);
        Ok(Done::File(found))
    }

    /// Keeps an open file from being overwritten, if it is a program.
    pub(crate) fn protect(&mut self, session: SessionId, handle: Handle) -> io::Result<()> {
        let open = self.files.get_mut(&(session, handle)).ok_or(Errno::EBADF)?;
        open.program = programs::guard(&open.file)?;
        Ok(())
    }

    pub(crate) fn close(&mut self, session: SessionId, handle: Handle) {
        self.files.remove(&(session, handle));
        self.lost.remove(&(session, handle));
        self.remove_base(session, handle);
        self.locks.close(session, handle);
    }

    pub(crate) fn file(&self, session: SessionId, handle: Handle) -> io::Result<&File> {
        let missing = || match self.lost.contains(&(session, handle)) {
            true => Errno::EIO,
            false => Errno::EBADF,
        };
        Ok(&self.files.get(&(session, handle)).ok_or_else(missing)?.file)
    }

    /// The result may have `O_PATH`.
    pub(crate) fn find(
        &self,
        roots: &Roots,
        session: SessionId,
        target: &Target,
    ) -> io::Result<File> {
        match target {
            Target::Path(place) => roots.find(place),
            Target::Open(handle) => self.file(session, *handle)?.try_clone(),
        }
    }

    fn attempt(
        &mut self,
        roots: &Roots,
        session: SessionId,
        request: &Request,
        data: &[u8],
    ) -> io::Result<Done> {
        let file = |handle: &Handle| self.file(session, *handle);
        let find = |target: &Target| self.find(roots, session, target);
        let done = |()| Outcome::Done;
        let mut bytes = Vec::new();
        let outcome = match request {
            Request::Stat(target) => return find(target).map(Done::File),
            Request::Change(target, changes) => {
                let found = find(target)?;
                paths::change(&found, changes)?;
                return Ok(Done::File(found));
            }
            Request::Access(target, mask) => {
                let mask = AccessFlags::from_bits_truncate(*mask);
                paths::check_access(&find(target)?, mask).map(done)?
            }
            Request::ReadLink(target) => {
                bytes = fcntl::readlinkat(find(target)?, "")?.into_vec();
                Outcome::Done
            }
            Request::StatFs(target) => {
                let own = statvfs::fstatvfs(find(target)?)?;
                Outcome::Space([
                    own.blocks(),
                    own.blocks_free(),
                    own.blocks_available(),
                    own.files(),
                    own.files_free(),
                    own.fragment_size(),
                    own.name_max(),
                ])
            }
            Request::Create(place, new, creator) => {
                let (file, socket) = roots.create(place, new, *creator, find)?;
                self.bound = socket;
                return Ok(Done::File(file));
            }
            Request::Remove {
                place,
                is_directory,
            } => roots.remove(place, *is_directory).map(done)?,
            Request::Rename(from, to, flags) => roots.rename(from, to, *flags).map(done)?,
            Request::Open {
                handle,
                target,
                flags,
                mode,
                creator,
            } => {
                let opened = match target {
                    Target::Path(place) => roots.open(place, *flags, *mode, *creator)?,
                    Target::Open(other) => paths::reopen(file(other)?, *flags)?,
                };
                return self.insert(session, *handle, opened);
            }
            Request::Close(handle) => {
                self.close(session, *handle);
                Outcome::Done
            }
            Request::Read(handle, ..) | Request::Write(handle, _) => {
                return transfer(file(handle)?, request, data).map(Done::Answer)
            }
            Request::List(handle, start) => {
                Outcome::Entries(file::entries(file(handle)?.as_fd(), offset(*start)?)?)
            }
            Request::Names(place, start) => {
                let directory = paths::reopen(&roots.find(place)?, libc::O_DIRECTORY)?;
                let (mut all, mut next) = (Vec::new(), Some(*start));
                while let Some(start) = next.filter(|_| all.len() < MAX_NAMES) {
                    let some = file::entries(directory.as_fd(), offset(start)?)?;
                    next = some.last().map(|(_, next, ..)| *next);
                    all.extend(some);
                }
                bytes.extend(next.map(|_| 1));
                Outcome::Entries(all)
            }
            Request::Sync(handle, _) | Request::SyncFs(handle) => {
                sync(file(handle)?, request).map(done)?
            }
            Request::Allocate(handle, mode, start, length) => {
                let mode = FallocateFlags::from_bits_retain(*mode);
                fcntl::fallocate(file(handle)?, mode, offset(*start)?, offset(*length)?)
                    .map(done)?
            }
            Request::GetXattr(target, name) => {
                let found = find(target)?;
                let link = paths::link(&found)?;
                bytes = match name {
                    Some(name) => {
                        xattr::value(&link, &CString::new(name.clone())?)?.ok_or(Errno::ENODATA)?
                    }
                    None => xattr::names(&link)?,
                };
                Outcome::Done
            }
            Request::SetXattr(target, name, flags) => {
                let (found, name) = (find(target)?, CString::new(name.clone())?);
                let value = flags.map(|flags| (data, flags));
                xattr::change(&paths::link(&found)?, &name, value).map(done)?
            }
            Request::Lock(lock) => {
                let file = file(&lock.handle)?.try_clone()?;
                match self.locks.apply(session, &file, lock)? {
                    Some(outcome) => outcome,
                    None => return Ok(Done::Waiting),
                }
            }
            Request::Flush(handle, owner) => {
                self.locks
                    .flush(session, paths::inode(file(handle)?)?, *owner);
                Outcome::Done
            }
            Request::Cancel(id) => {
                self.cancel(session, Some(*id));
                Outcome::Done
            }
            Request::Locks(handle) => Outcome::Locks(self.locks.of(session, *handle)?),
            Request::Hello
            | Request::Socket(_)
            | Request::Members(_)
            | Request::With(_)
            | Request::As(_)
            | Request::Forget(_)
            | Request::WantLeases
            | Request::Return(_)
            | Request::Prefetch(_) => return Err(Errno::EOPNOTSUPP.into()),
        };
        Ok(Done::Answer((outcome, bytes)))
    }
}
