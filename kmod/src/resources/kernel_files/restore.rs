// SPDX-License-Identifier: GPL-2.0

//! Restores the opener's credentials and the unread text of procfs, sysfs and cgroup2 files.

use crate::kx::file::file_of;
use crate::kx::netlink::Failure;
use crate::kx::prelude::*;
use crate::kx::seq_file::SeqFile;
use crate::resources::vessel::malformed;
use crate::resources::vessel::Finder;
use pmig_wire::kernel_file::KernelFile;
use pmig_wire::kernel_file::KernelText;
use pmig_wire::kernel_file::KERNEL_TEXT_FIRST;
use pmig_wire::kernel_file::MAX_KERNEL_TEXT;
use pmig_wire::record::Record;

/// procfs, sysfs, cgroup2 (include/uapi/linux/magic.h).
const FILE_SYSTEMS: [u64; 3] = [0x9fa0, 0x6265_6572, 0x6367_7270];

/// Makes a file that the agent has opened look as if the process had opened it. Some of these files check `f_cred`.
#[inline(never)]
pub(crate) fn restore_opener(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (one, _) = record
        .parse::<KernelFile>()
        .map_err(|_| malformed(record.kind))?;
    let fd = one.fd.get();
    let opener = finder.holder(one.tid.get())?.hold()?;
    let file = file_of(opener.task(), fd)?;
    if !FILE_SYSTEMS.contains(&file.attributes()?.magic) {
        return Err(Failure::new(
            EBADF,
            format_args!("fd {fd} is not on procfs, sysfs or cgroup2"),
        ));
    }
    file.set_opener(&opener);
    Ok(())
}

/// Appends a piece of the source's unread text to a file that the agent has read to its end.
#[inline(never)]
pub(crate) fn restore_text(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (one, text) = record
        .parse::<KernelText>()
        .map_err(|_| malformed(record.kind))?;
    let (fd, flags) = (one.fd.get(), one.flags.get());
    // The kernel adds to the position without an overflow check.
    let position = i32::try_from(one.position.get()).map_err(|_| malformed(record.kind))?;
    if flags & !KERNEL_TEXT_FIRST != 0 {
        return Err(malformed(record.kind));
    }
    let holder = finder.holder(one.tid.get())?.hold()?;
    let file = file_of(holder.task(), fd)?;
    let seq = SeqFile::of(&file)
        .ok_or_else(|| Failure::new(EBADF, format_args!("fd {fd} is not a seq_file")))?;
    let mut guard = seq.try_lock().ok_or(EBUSY)?;
    if flags == KERNEL_TEXT_FIRST {
        guard.restart_at(position.into());
    }
    if guard.unread().len().saturating_add(text.len()) > MAX_KERNEL_TEXT {
        return Err(malformed(record.kind));
    }
    Ok(guard.append(text)?)
}
