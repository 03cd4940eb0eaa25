// SPDX-License-Identifier: GPL-2.0
//! The open files through which locks are held.

use nix::fcntl::fcntl;
use nix::fcntl::FcntlArg;
use pmig_files::manifest;
use pmig_image::tree::Tree;
use pmig_image::tree::Uses;
use pmig_sys::file;
use pmig_sys::kernel::Kernel;
use pmig_sys::process;
use std::ffi::CString;
use std::io;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;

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
                kernel.mapped_file(pid, start).map_err(io::Error::other)
            }
        }
    }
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
