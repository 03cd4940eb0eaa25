// SPDX-License-Identifier: GPL-2.0
//! Gives the file server the locks of the frozen processes.

use crate::homefs::locks::file::has_local_locks;
use crate::homefs::locks::file::unlock;
use crate::homefs::locks::file::Reference;
use nix::fcntl;
use nix::fcntl::FcntlArg;
use nix::fcntl::OFlag;
use nix::sys::stat::Mode;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_relay::mailbox;
use pmig_relay::mailbox::Order;
use pmig_sys::credentials;
use pmig_sys::credentials::FileCredentials;
use pmig_sys::credentials::Privileges;
use pmig_sys::kernel::Kernel;
use pmig_sys::procfs;
use pmig_wire::file::open;
use pmig_wire::file::FileLock;
use pmig_wire::file::LockKind;
use std::collections::HashMap;
use std::collections::HashSet;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;

/// An open file with `flock` or OFD locks, or a process with POSIX locks on one inode.
#[derive(Debug)]
struct Owner {
    file: Reference,
    posix_locks: Vec<FileLock>,
}

/// The locks on served files. Unless it is [kept](Self::keep), dropping it leaves the POSIX locks to the processes alone.
#[derive(Debug, Default)]
pub(crate) struct Loan {
    pids: Vec<u32>,
    user: Option<FileCredentials>,
    /// In the order in which they are restored.
    owners: Vec<Owner>,
    /// The open files that hold the POSIX locks a second time, as OFD locks.
    duplicates: Vec<OwnedFd>,
}

impl Loan {
    /// Finds the locks of the captured `tree`.
    pub(crate) fn new(tree: &Tree) -> Self {
        let mut loan = Self {
            pids: tree.processes.iter().map(Image::host_pid).collect(),
            user: tree
                .file_credentials()
                .map(|user| user.with(Privileges::None)),
            owners: Vec::new(),
            duplicates: Vec::new(),
        };
        let uses = tree.uses();
        let tables = tree.processes.iter().flat_map(Image::tables);
        let of_tables =
            tables.flat_map(|table| table.locks.iter().map(move |lock| (table.host_tid, lock)));
        let (mut files, mut processes) = (HashSet::new(), HashMap::new());
        for (tid, lock) in tree
            .detached_locks
            .iter()
            .map(|lock| (0, lock))
            .chain(of_tables)
        {
            // A deleted file is created anew.
            let of = tree
                .file(lock.file.get())
                .filter(|of| tree.homefs.serves(&of.path) && !of.has(open::UNLINKED));
            let Some((of, file)) = of.zip(Reference::first(tree, &uses, lock.file.get())) else {
                continue;
            };
            let owner = Owner {
                file,
                posix_locks: Vec::new(),
            };
            if lock.kind.get() != LockKind::Process as u32 {
                // The server takes each kind of lock over by itself.
                loan.owners
                    .extend(files.insert((of.id(), lock.kind.get())).then_some(owner));
            } else if has_local_locks(&of.path) {
                let index = *processes
                    .entry((tid, of.file.device.get(), of.file.inode.get()))
                    .or_insert_with(|| {
                        loan.owners.push(owner);
                        loan.owners.len() - 1
                    });
                loan.owners[index].posix_locks.push(*lock);
            }
        }
        loan
    }

    /// Sends the locks to the mailbox `server`. The processes are frozen in `session`.
    pub(crate) fn send(
        &mut self,
        server: BorrowedFd<'_>,
        kernel: &mut dyn Kernel,
        session: u32,
    ) -> io::Result<()> {
        let mut files = Vec::new();
        for owner in &self.owners {
            let mut file = owner.file.duplicate(kernel)?;
            if !owner.posix_locks.is_empty() {
                file = reopen(&file, self.user.as_ref())?;
                self.duplicates.push(file.try_clone()?);
            }
            for mut lock in owner.posix_locks.iter().copied() {
                lock.kind.set(LockKind::OpenFile as u32);
                kernel
                    .duplicate_lock(session, self.pids[0], file.as_fd(), &lock)
                    .map_err(io::Error::other)?;
            }
            files.push(file);
        }
        let files: Vec<_> = files.iter().map(AsFd::as_fd).collect();
        mailbox::send(server, &Order::Lend(self.pids.clone()), &files)
    }

    /// Leaves the locks to the server.
    pub(crate) fn keep(&mut self) {
        self.duplicates.clear();
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        for file in &self.duplicates {
            if let Err(error) = unlock(file.as_fd()) {
                tracing::warn!(%error, "the file server holds a lock until it has ended");
            }
        }
    }
}

/// Opens a file for a lock owner. Its later locks may be of either type, as far as `user` could take them.
fn reopen(file: &OwnedFd, user: Option<&FileCredentials>) -> io::Result<OwnedFd> {
    let link = procfs::path::own_fd(file.as_raw_fd());
    let open = |access| {
        Ok(fcntl::open(
            &*link,
            access | OFlag::O_CLOEXEC,
            Mode::empty(),
        )?)
    };
    let access = OFlag::from_bits_retain(fcntl::fcntl(file, FcntlArg::F_GETFL)?) & OFlag::O_ACCMODE;
    let both: io::Result<OwnedFd> = {
        let _user = credentials::assume(user)?;
        open(OFlag::O_RDWR)
    };
    both.or_else(|_| open(access))
}
