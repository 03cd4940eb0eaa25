// SPDX-License-Identifier: GPL-2.0

//! Files that the kernel makes up: some of them ask with which privileges they were opened.

use super::garbled;
use super::Finder;
use crate::kx::netlink::Failure;
use crate::kx::ring::file_of;
use kernel::prelude::*;
use pmig_wire::kernel_file::KernelFile;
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
