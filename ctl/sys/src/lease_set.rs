// SPDX-License-Identifier: GPL-2.0
//! The module's lease sets ([`pmig_wire::lease`]).

use crate::check_errno;
use crate::job;
use crate::kernel::netlink::NetlinkKernel;
use crate::kernel::KernelError;
use pmig_wire::lease;
use std::io;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;
use std::time::Duration;

/// Inodes whose changes wait until this is dropped, or its term has ended.
#[derive(Debug)]
pub struct LeaseSet(OwnedFd);

impl LeaseSet {
    /// The length of a term.
    pub const TERM: Duration = Duration::from_millis(lease::TERM_MS as u64);

    /// Returns `None` without a module that has them.
    pub fn new() -> io::Result<Option<Self>> {
        let set = match NetlinkKernel::connect().and_then(|mut kernel| kernel.lease_set()) {
            Ok(file) => Self(file),
            Err(KernelError::NotLoaded | KernelError::Version { .. }) => return Ok(None),
            Err(error) if error.errno() == Some(libc::EOPNOTSUPP) => return Ok(None),
            Err(error) => return Err(io::Error::other(error)),
        };
        set.renew().map(|()| Some(set))
    }

    fn request(&self, number: u32, argument: libc::c_int) -> io::Result<()> {
        // SAFETY: no request of this file takes a pointer.
        let result = unsafe {
            libc::ioctl(
                self.0.as_raw_fd(),
                number.into(),
                libc::c_long::from(argument),
            )
        };
        check_errno(result.into()).map(drop)
    }

    /// See [`lease::ADD`].
    pub fn add(&self, file: BorrowedFd<'_>) -> io::Result<()> {
        self.request(lease::ADD, file.as_raw_fd())
    }

    /// See [`lease::ADD_ENTRIES`].
    pub fn add_entries(&self, directory: BorrowedFd<'_>) -> io::Result<()> {
        self.request(lease::ADD_ENTRIES, directory.as_raw_fd())
    }

    /// See [`lease::RENEW`].
    pub fn renew(&self) -> io::Result<()> {
        self.request(lease::RENEW, 0)
    }

    /// See [`lease::DISOWN`].
    pub fn disown(&self) -> io::Result<()> {
        self.request(lease::DISOWN, 0)
    }

    /// Returns what has an event once the set is broken.
    pub fn entry(&self) -> libc::pollfd {
        libc::pollfd {
            fd: self.0.as_raw_fd(),
            events: libc::POLLIN,
            revents: 0,
        }
    }

    /// Returns whether one of its inodes has changed.
    pub fn is_broken(&self) -> io::Result<bool> {
        let mut entries = [self.entry()];
        job::poll(&mut entries, Some(Duration::ZERO))?;
        Ok(entries[0].revents != 0)
    }
}
