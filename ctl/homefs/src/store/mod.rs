// SPDX-License-Identifier: GPL-2.0
//! Carries out requests on the directories of this host. The requests are not trusted.

mod locks;
mod paths;
#[cfg(test)]
mod tests;

use crate::protocol::failed;
use crate::protocol::Answer;
use crate::protocol::Handle;
use crate::protocol::Outcome;
use crate::protocol::Request;
use crate::protocol::Target;
use crate::protocol::MAX_DATA;
use crate::store::locks::Locks;
use crate::store::paths::Roots;
use nix::errno::Errno;
use nix::fcntl;
use nix::fcntl::FallocateFlags;
use nix::sys::statvfs;
use nix::unistd;
use nix::unistd::AccessFlags;
use pmig_sys::file;
use pmig_sys::xattr;
use std::collections::HashMap;
use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::FileExt;
use std::time::Duration;

/// Names a client.
pub(crate) type SessionId = u32;

/// How often a lock that somebody waits for is tried.
const LOCK_INTERVAL: Duration = Duration::from_millis(10);
/// The most requests that may wait.
const MAX_WAITING: usize = 4096;

/// The served directories, and what the sessions have open in them.
#[derive(Debug)]
pub(crate) struct Store {
    roots: Roots,
    files: HashMap<(SessionId, Handle), File>,
    locks: Locks,
    waiting: Vec<(SessionId, u64, Request)>,
}

fn offset(number: u64) -> io::Result<i64> {
    i64::try_from(number).map_err(|_| Errno::EINVAL.into())
}

impl Store {
    pub(crate) fn new(roots: impl Iterator<Item = (u32, OwnedFd)>) -> Self {
        Self {
            roots: Roots::new(roots),
            files: HashMap::new(),
            locks: Locks::default(),
            waiting: Vec::new(),
        }
    }

    /// Takes the open files through which the frozen processes `pids` hold locks.
    pub(crate) fn borrow(&mut self, pids: Vec<u32>, files: Vec<OwnedFd>) {
        self.locks.borrow(pids, files);
    }

    /// Carries out a request. Returns `None` if it has to wait; [`Self::retry`] then answers it.
    pub(crate) fn apply(
        &mut self,
        session: SessionId,
        id: u64,
        request: Request,
        data: &[u8],
    ) -> Option<Answer> {
        match self.attempt(session, &request, data) {
            Ok(None) if self.waiting.len() >= MAX_WAITING => Some(failed(Errno::ENOLCK)),
            Ok(None) => {
                self.waiting.push((session, id, request));
                None
            }
            Ok(answer) => answer,
            Err(error) => Some(failed(
                error.raw_os_error().map_or(Errno::EIO, Errno::from_raw),
            )),
        }
    }

    /// Returns when [`Self::retry`] is due.
    pub(crate) fn timeout(&self) -> Option<Duration> {
        (!self.waiting.is_empty()).then_some(LOCK_INTERVAL)
    }

    /// Returns the answers to requests that have waited long enough.
    pub(crate) fn retry(&mut self) -> Vec<(SessionId, u64, Answer)> {
        let all = std::mem::take(&mut self.waiting).into_iter();
        all.filter_map(|(session, id, request)| {
            let answer = match request {
                Request::Cancel(_) => failed(Errno::EINTR),
                request => self.apply(session, id, request, &[])?,
            };
            Some((session, id, answer))
        })
        .collect()
    }

    /// Closes the files of a session.
    pub(crate) fn end(&mut self, session: SessionId) {
        self.files.retain(|(own, _), _| *own != session);
        self.waiting.retain(|(own, ..)| *own != session);
        self.locks.end(session);
    }

    fn file(&self, session: SessionId, handle: Handle) -> io::Result<&File> {
        Ok(self.files.get(&(session, handle)).ok_or(Errno::EBADF)?)
    }

    /// Returns a file descriptor of the target, which may have `O_PATH`.
    fn find(&self, session: SessionId, target: &Target) -> io::Result<File> {
        match target {
            Target::Path(place) => self.roots.find(place),
            Target::Open(handle) => self.file(session, *handle)?.try_clone(),
        }
    }

    fn attempt(
        &mut self,
        session: SessionId,
        request: &Request,
        data: &[u8],
    ) -> io::Result<Option<Answer>> {
        let find = |target| self.find(session, target);
        let file = |handle: &Handle| self.file(session, *handle);
        let stat = |file: &File| paths::stat(file).map(Outcome::Attributes);
        let done = |()| Outcome::Done;
        let mut bytes = Vec::new();
        let outcome = match request {
            Request::Stat(target) => stat(&find(target)?)?,
            Request::Change(target, changes) => {
                let found = find(target)?;
                paths::change(&found, changes)?;
                stat(&found)?
            }
            Request::Access(target, mask) => {
                let mask = AccessFlags::from_bits_truncate(*mask);
                let how = fcntl::AtFlags::AT_EACCESS | fcntl::AtFlags::AT_EMPTY_PATH;
                unistd::faccessat(find(target)?, "", mask, how).map(done)?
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
                stat(&self.roots.create(place, new, *creator, find)?)?
            }
            Request::Remove {
                place,
                is_directory,
            } => self.roots.remove(place, *is_directory).map(done)?,
            Request::Rename(from, to, flags) => self.roots.rename(from, to, *flags).map(done)?,
            Request::Open {
                handle,
                target,
                flags,
                mode,
                creator,
            } => {
                let opened = match target {
                    Target::Path(place) => self.roots.open(place, *flags, *mode, *creator)?,
                    Target::Open(other) => paths::reopen(file(other)?, *flags)?,
                };
                let outcome = stat(&opened)?;
                self.files.insert((session, *handle), opened);
                outcome
            }
            Request::Close(handle) => {
                self.files.remove(&(session, *handle));
                self.locks.close(session, *handle);
                Outcome::Done
            }
            Request::Read(handle, start, size) => {
                bytes = vec![0; MAX_DATA.min(*size) as usize];
                let count = file(handle)?.read_at(&mut bytes, *start)?;
                bytes.truncate(count);
                Outcome::Done
            }
            Request::Write(handle, start) => {
                Outcome::Written(file::write_at(file(handle)?.as_fd(), data, *start)? as u32)
            }
            Request::List(handle, start) => {
                Outcome::Entries(file::entries(file(handle)?.as_fd(), offset(*start)?)?)
            }
            Request::Sync(handle, true) => file(handle)?.sync_data().map(done)?,
            Request::Sync(handle, false) => file(handle)?.sync_all().map(done)?,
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
                let outcome = self.locks.apply(session, &file, lock)?;
                return Ok(outcome.map(|outcome| (outcome, bytes)));
            }
            Request::Flush(handle, owner) => {
                let inode = paths::inode(file(handle)?)?;
                self.locks.flush(session, inode, *owner);
                Outcome::Done
            }
            Request::Cancel(id) => {
                let mut all = self.waiting.iter_mut();
                if let Some(found) = all.find(|one| (one.0, one.1) == (session, *id)) {
                    found.2 = Request::Cancel(*id);
                }
                Outcome::Done
            }
            Request::Locks(handle) => Outcome::Locks(self.locks.of(session, *handle)?),
        };
        Ok(Some((outcome, bytes)))
    }
}
