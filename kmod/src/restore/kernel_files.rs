// SPDX-License-Identifier: GPL-2.0

//! Files that the kernel makes up: some of them ask with which privileges they were opened, and some have unread text.

use super::garbled;
use super::Finder;
use crate::kx::netlink::Failure;
use crate::kx::ring::file_of;
use crate::kx::seq_file::SeqFile;
use kernel::prelude::*;
use pmig_wire::kernel_file::KernelFile;
use pmig_wire::kernel_file::KernelText;
use pmig_wire::kernel_file::KERNEL_TEXT_FIRST;
use pmig_wire::kernel_file::MAX_KERNEL_TEXT;
use pmig_wire::record::Record;

/// procfs, sysfs, cgroup2 (include/uapi/linux/magic.h).
const FILE_SYSTEMS: [u64; 3] = [0x9fa0, 0x6265_6572, 0x6367_7270];

/// Makes a file of the kernel that the agent has opened one that the process has opened itself.
#[inline(never)]
pub(super) fn restore_opener(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (one, _) = record
        .parse::<KernelFile>()
        .map_err(|_| garbled(record.kind))?;
    let fd = one.fd.get();
    let opener = finder.holder(one.tid.get())?.hold()?;
    let file = file_of(opener.task(), fd)?;
    if !FILE_SYSTEMS.contains(&file.attributes()?.magic) {
        return Err(Failure::new(
            EBADF,
            format_args!("descriptor {fd} is no file of the kernel"),
        ));
    }
    file.set_opener(&opener);
    Ok(())
}

/// Gives a file that the agent has read to its end a piece of the text that was unread on the source.
#[inline(never)]
pub(super) fn restore_text(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (one, text) = record
        .parse::<KernelText>()
        .map_err(|_| garbled(record.kind))?;
    let (fd, flags) = (one.fd.get(), one.flags.get());
    // The kernel adds what is read to the position, unchecked.
    let position = i32::try_from(one.position.get()).map_err(|_| garbled(record.kind))?;
    if flags & !KERNEL_TEXT_FIRST != 0 {
        return Err(garbled(record.kind));
    }
    let holder = finder.holder(one.tid.get())?.hold()?;
    let file = file_of(holder.task(), fd)?;
    let seq = SeqFile::of(&file)
        .ok_or_else(|| Failure::new(EBADF, format_args!("descriptor {fd} is no seq_file")))?;
    let mut guard = seq.try_lock().ok_or(EBUSY)?;
    if flags == KERNEL_TEXT_FIRST {
        guard.restart_at(position.into());
    }
    if guard.unread().len().saturating_add(text.len()) > MAX_KERNEL_TEXT {
        return Err(garbled(record.kind));
    }
    Ok(guard.append(text)?)
}
