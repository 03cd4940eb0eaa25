// SPDX-License-Identifier: GPL-2.0
//! The open files through which locks are held.

use crate::files::manifest;
use crate::image::tree::Tree;
use crate::image::tree::Uses;
use nix::fcntl::fcntl;
use nix::fcntl::FcntlArg;
use pmig_sys::file;
use pmig_sys::kernel::netlink::Netlink;
use pmig_sys::kernel::Device;
use pmig_sys::kernel::Kernel;
use pmig_sys::kernel::KernelError;
use pmig_sys::process;
use pmig_sys::setns;
use std::ffi::CString;
use std::io;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;

const OLD_MODULE: &str =
    "the loaded pmig module is too old for a lock that only a mapping keeps: reload it";

/// What keeps an open file open in a process.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Reference {
    Descriptor { tid: u32, fd: u32 },
    Mapping { pid: u32, start: u64 },
}

impl Reference {
    /// Returns the first reference to the open file `id` of captured processes.
    pub(crate) fn first(tree: &Tree, uses: &Uses<'_>, id: u32) -> Option<Self> {
        if let Some(holder) = uses.descriptors(id).first() {
            let (tid, fd) = holder.name();
            return Some(Self::Descriptor { tid, fd });
        }
        let (index, vma) = uses.vmas(id).first()?;
        Some(Self::Mapping {
            pid: tree.processes.get(*index)?.host_pid(),
            start: vma.start.get(),
        })
    }

    /// Returns that very open file. Its procfs link would give a new one.
    pub(crate) fn duplicate(self, kernel: &mut dyn Kernel) -> io::Result<OwnedFd> {
        match self {
            Self::Descriptor { tid, fd } => process::copy_descriptor((tid, fd)),
            Self::Mapping { pid, start } => {
                kernel
                    .mapped_file(pid, start)
                    .map_err(|error| match is_unknown_request(&error) {
                        true => io::Error::other(OLD_MODULE),
                        false => io::Error::other(error),
                    })
            }
        }
    }
}

/// Modules up to 0.4.0 take [`Kernel::mapped_file`] for another request that lacks an attribute.
fn is_unknown_request(error: &KernelError) -> bool {
    error.errno() == Some(libc::EINVAL)
}

/// Returns whether the module can give a lock a second owner. An earlier one stays loaded after an upgrade.
pub fn duplicates_locks() -> io::Result<bool> {
    // It has either both requests or neither. No mapping starts at this address.
    let probe = || Netlink.open()?.mapped_file(std::process::id(), 1);
    setns::outside(|| match probe() {
        Err(error) if is_unknown_request(&error) => Ok(false),
        Err(error) if error.errno() != Some(libc::ENOENT) => Err(io::Error::other(error)),
        _ => Ok(true),
    })
}

/// Returns whether only this host's kernel knows the locks of a file, so that one can get a second owner.
pub(super) fn has_local_locks(path: &[u8]) -> bool {
    CString::new(path).is_ok_and(|path| !manifest::is_elsewhere(&path))
}

/// Releases the `flock` and OFD locks of an open file, for all who have it.
pub(super) fn unlock(file: BorrowedFd<'_>) -> io::Result<()> {
    let all = libc::flock {
        l_type: libc::F_UNLCK as i16,
        l_whence: 0,
        l_start: 0,
        l_len: 0,
        l_pid: 0,
    };
    fcntl(file, FcntlArg::F_OFD_SETLK(&all))?;
    file::flock(file, None)
}
