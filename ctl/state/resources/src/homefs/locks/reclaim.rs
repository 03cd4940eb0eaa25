// SPDX-License-Identifier: GPL-2.0
//! Gives processes that come home the locks that their file server holds for them.
//!
//! The server takes no part in this, so it may be of any release: procfs shows its locks.

use crate::homefs::locks::file::has_local_locks;
use crate::homefs::locks::file::unlock;
use crate::homefs::locks::file::Reference;
use crate::locks::capture;
use pmig_host::paths::path_of;
use pmig_image::homefs::ClaimedLock;
use pmig_image::tree::Tree;
use pmig_sys::gone::UnlessGone;
use pmig_sys::kernel::Kernel;
use pmig_sys::process;
use pmig_sys::procfs;
use pmig_sys::procfs::tasks;
use pmig_wire::file::open;
use pmig_wire::file::FileLock;
use pmig_wire::file::LockKind;
use serde::Deserialize;
use serde::Serialize;
use std::collections::HashMap;
use std::collections::HashSet;
use std::fs;
use std::fs::File;
use std::fs::Metadata;
use std::io;
use std::mem;
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;
use std::os::unix::fs::MetadataExt;

/// A device and an inode number.
type Inode = (u64, u64);

fn inode(metadata: &Metadata) -> Inode {
    (metadata.dev(), metadata.ino())
}

/// A file descriptor through which the server holds locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerFile {
    fd: u32,
    inode: Inode,
}

impl ServerFile {
    /// Releases its locks. `server` is a pidfd.
    pub fn unlock(self, server: BorrowedFd<'_>) -> io::Result<()> {
        let file = match process::pidfd_getfd(server, self.fd) {
            Err(error) if error.raw_os_error() == Some(libc::EBADF) => None,
            file => file.unless_gone()?.map(File::from),
        };
        match file {
            Some(file) if inode(&file.metadata()?) == self.inode => unlock(file.as_fd()),
            // The server has closed it.
            _ => Ok(()),
        }
    }
}

fn is_flock(lock: &FileLock) -> bool {
    lock.kind.get() == LockKind::Whole as u32
}

fn is_advisory(lock: &FileLock) -> bool {
    matches!(
        LockKind::from_wire(lock.kind.get()),
        Some(LockKind::Whole | LockKind::OpenFile | LockKind::Process)
    )
}

/// Returns whether `held` excludes all that `wanted` does.
fn covers(held: &FileLock, wanted: &FileLock) -> bool {
    is_flock(held) == is_flock(wanted)
        && held.exclusive.get() >= wanted.exclusive.get()
        && held.start.get() <= wanted.start.get()
        && held.last.get() >= wanted.last.get()
}

/// Returns the locks of the process `server`, each with its file descriptor, by inode.
fn locks_of(server: u32) -> io::Result<HashMap<Inode, Vec<(u32, FileLock)>>> {
    let mut all: HashMap<_, Vec<_>> = HashMap::new();
    for fd in tasks::fds(server)? {
        let fd = fd?;
        let text = procfs::read_to_string(procfs::path::fdinfo(server, fd)).unless_gone()?;
        let mut locks = capture::parse(&text.unwrap_or_default(), fd).map_err(io::Error::other)?;
        locks.retain(is_advisory);
        if locks.is_empty() {
            continue;
        }
        if let Some(file) = fs::metadata(procfs::path::fd(server, fd)).unless_gone()? {
            all.entry(inode(&file))
                .or_default()
                .extend(locks.into_iter().map(|lock| (fd, lock)));
        }
    }
    Ok(all)
}

/// Returns whether the process `server` holds a lock on a network file system, which it cannot pass on.
pub fn has_remote_locks(server: u32) -> io::Result<bool> {
    for fd in tasks::fds(server)? {
        let fd = fd?;
        let is_locked = || {
            let text = procfs::read_to_string(procfs::path::fdinfo(server, fd)).unless_gone()?;
            io::Result::Ok(text.is_some_and(|text| text.contains("\nlock:")))
        };
        // A file that is closed meanwhile looks remote too.
        if is_locked()? && !has_local_locks(procfs::path::fd(server, fd).as_bytes()) && is_locked()?
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Leaves the locks of the frozen `tree` that the process `server` holds to [`restore`]. Returns the files that have to be
/// unlocked before the thaw, or the processes would conflict with themselves.
pub fn claim(tree: &mut Tree, server: u32) -> io::Result<Vec<ServerFile>> {
    let detached = mem::take(&mut tree.detached_locks).into_iter();
    let mut wanted: Vec<_> = detached.map(|lock| (None, lock)).collect();
    for (index, image) in tree.processes.iter_mut().enumerate() {
        wanted.extend(image.locks.drain(..).map(|lock| (Some(index), lock)));
    }
    if wanted.is_empty() {
        return Ok(Vec::new());
    }
    let held = locks_of(server)?;
    let mut owners: HashMap<Inode, HashSet<_>> = HashMap::new();
    for (process, lock) in wanted {
        let of = tree.file(lock.file.get()).filter(|of| {
            is_advisory(&lock) && !of.has(open::UNLINKED) && has_local_locks(&of.path)
        });
        let file = of.map(|of| fs::metadata(path_of(&of.path))).transpose()?;
        let is_held = |inode: &Inode| {
            held.get(inode)
                .into_iter()
                .flatten()
                .any(|(_, held)| covers(held, &lock))
        };
        match (file.as_ref().map(inode).filter(is_held), process) {
            (Some(inode), _) => {
                owners.entry(inode).or_default().insert((
                    process,
                    lock.file.get(),
                    lock.kind.get(),
                ));
                tree.claimed_locks.push(ClaimedLock {
                    process,
                    inode,
                    lock,
                });
            }
            (None, Some(index)) => tree.processes[index].locks.push(lock),
            (None, None) => tree.detached_locks.push(lock),
        }
    }
    let mut files = Vec::new();
    for (inode, owners) in owners {
        let fds: HashSet<u32> = held[&inode].iter().map(|(fd, _)| *fd).collect();
        // The server has one for each owner, and does not show whose it is.
        if fds.len() > owners.len() {
            return Err(io::Error::other(
                "another part of the job has locked the same file: try again when one has unlocked it",
            ));
        }
        files.extend(fds.into_iter().map(|fd| ServerFile { fd, inode }));
    }
    Ok(files)
}

/// Gives the vessels `pids`, which are frozen in `session`, the locks that [`claim`] has left.
pub fn restore(tree: &Tree, pids: &[u32], kernel: &mut dyn Kernel, session: u32) -> io::Result<()> {
    let claims = &tree.claimed_locks;
    if claims.is_empty() {
        return Ok(());
    }
    let uses = tree.uses();
    let find = |claim: &ClaimedLock| {
        let id = claim.lock.file.get();
        let Some(index) = claim.process else {
            let (index, vma) = uses.vmas(id).first()?;
            let (pid, start) = (*pids.get(*index)?, vma.start.get());
            return Some((pid, Reference::Mapping { pid, start }));
        };
        let fd = uses
            .descriptors(id)
            .iter()
            .find(|holder| holder.place == index)?
            .fd();
        let pid = *pids.get(index)?;
        Some((
            pid,
            Reference::Descriptor {
                tid: pmig_host::process_tree::first_alive(pid),
                fd,
            },
        ))
    };
    for claim in claims {
        let (pid, reference) =
            find(claim).ok_or_else(|| io::Error::other("a locked file is not open"))?;
        let file = File::from(reference.duplicate(kernel)?);
        if inode(&file.metadata()?) != claim.inode {
            return Err(io::Error::other("a locked file has been replaced"));
        }
        kernel
            .duplicate_lock(session, pid, file.as_fd(), &claim.lock)
            .map_err(io::Error::other)?;
    }
    Ok(())
}
