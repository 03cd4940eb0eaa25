// SPDX-License-Identifier: GPL-2.0
//! Restores shared anonymous memory. Each object is created once, however many processes map parts of it.

use crate::engine::fdstore::FileRestorer;
use crate::ghost_files::nodes::huge_flags;
use crate::ghost_files::precopied_shmem;
use pmig_core::vma::MAP_HUGETLB;
use pmig_host::error::VesselError;
use pmig_image::file::OpenFile;
use pmig_image::hugetlb::HugetlbImage;
use pmig_sys::procfs;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_vessels::vessel::Vessel;
use pmig_wire::file::FileKind;
use pmig_wire::mm::vma;
use pmig_wire::PAGE_SIZE;
use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::fs::File;

/// Creates all objects. Open files with the same inode are one object.
pub(crate) fn make(restorer: &FileRestorer<'_>) -> Result<(), VesselError> {
    let uses = LazyCell::new(|| restorer.tree.uses());
    let is_anonymous = |of: &&OpenFile| {
        let mut views = uses.vmas(of.id()).iter();
        of.kind() == FileKind::Memfd
            && !of.is_memory_file()
            && views.any(|(_, one)| one.flags.get() & vma::SHARED_ANONYMOUS != 0)
    };
    let mut objects: BTreeMap<(u64, u64), Vec<&OpenFile>> = BTreeMap::new();
    for of in restorer.tree.files.iter().filter(is_anonymous) {
        // Each page size has its own device.
        let inode = (of.file.device.get(), of.file.inode.get());
        objects.entry(inode).or_default().push(of);
    }
    for files in objects.into_values() {
        let size = files.iter().map(|of| of.file.size.get()).max();
        let huge = files.iter().find_map(|of| restorer.tree.huge_file(of.id()));
        let page = huge.map_or(PAGE_SIZE, HugetlbImage::page_size);
        let size = size.unwrap_or(0).next_multiple_of(page).max(page);
        let number = match precopied_shmem::precopied(restorer, files[0])? {
            Some(number) => number,
            None => anonymous(restorer, size, huge)?,
        };
        for of in files {
            restorer.keep(of.id(), number);
        }
    }
    Ok(())
}

/// Creates an object of `size` bytes, and opens its backing file through `/proc/self/map_files`.
fn anonymous(
    restorer: &FileRestorer<'_>,
    size: u64,
    huge: Option<&HugetlbImage>,
) -> Result<u32, VesselError> {
    let start = map(restorer.restore_helper, size, huge)?;
    let mut list = List::new();
    let path = procfs::path::map_files(procfs::path::SELF, start..start.saturating_add(size));
    let path = list.path(path.as_bytes());
    let how = libc::O_RDWR | libc::O_CLOEXEC;
    let arguments = args![libc::AT_FDCWD, path, how, 0];
    let opened = list.call("open shared memory", libc::SYS_openat, arguments);
    let number = restorer.lift(&mut list, opened);
    list.call("unmap shared memory", libc::SYS_munmap, args![start, size]);
    Ok(restorer.restore_helper.run(&list)?.of(number) as u32)
}

/// Creates an object for pre-copy.
pub(crate) fn early(restore_helper: &Vessel, size: u64) -> Result<File, VesselError> {
    let start = map(restore_helper, size, None)?;
    restore_helper.take_mapped(start..start + size.next_multiple_of(PAGE_SIZE))
}

fn map(
    restore_helper: &Vessel,
    size: u64,
    huge: Option<&HugetlbImage>,
) -> Result<u64, VesselError> {
    let prot = libc::PROT_READ | libc::PROT_WRITE;
    let how = libc::MAP_SHARED | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
    let how = how as u32 | huge_flags(huge, MAP_HUGETLB);
    let arguments = args![0, size, prot, how, -1, 0];
    Ok(restore_helper.call("create shared memory", libc::SYS_mmap, arguments)? as u64)
}
