// SPDX-License-Identifier: GPL-2.0

//! Restores the inode numbers of pidfds, by which programs identify processes.

use crate::kx::file::file_of;
use crate::kx::netlink::Failure;
use crate::kx::prelude::*;
use crate::resources::vessel::malformed;
use crate::resources::vessel::Finder;
use pmig_wire::pidfd::PidfdInode;
use pmig_wire::record::Record;

/// `PID_FS_MAGIC` of include/uapi/linux/magic.h.
const FILE_SYSTEM: u64 = 0x5049_4446;

/// Sets the inode number of a process's pidfds. It lasts as long as one of them is open (fs/pidfs.c).
#[inline(never)]
pub(crate) fn restore_inode(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (one, _) = record
        .parse::<PidfdInode>()
        .map_err(|_| malformed(record.kind))?;
    if one.inode.get() == 0 {
        // No pidfd has inode number 0.
        return Err(malformed(record.kind));
    }
    let fd = one.fd.get();
    let holder = finder.holder(one.tid.get())?.hold()?;
    let file = file_of(holder.task(), fd)?;
    if file.attributes()?.magic != FILE_SYSTEM {
        return Err(Failure::new(EBADF, format_args!("fd {fd} is not a pidfd")));
    }
    file.set_inode_number(one.inode.get());
    Ok(())
}
