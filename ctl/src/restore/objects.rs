// SPDX-License-Identifier: GPL-2.0
//! Restores shared anonymous memory. Each object is created once, however many processes map parts of it.

use super::list::args;
use super::list::List;
use super::made::huge_flags;
use super::store::FileRestorer;
use super::VesselError;
use crate::image::HugeImage;
use crate::image::OpenFile;
use pmig_core::vma::MAP_HUGETLB;
use pmig_wire::file::FileKind;
use pmig_wire::mm::vma;
use pmig_wire::PAGE_SIZE;
use std::collections::BTreeMap;

/// Creates all objects. Open files with the same inode are one object.
pub(super) fn make(maker: &FileRestorer<'_>) -> Result<(), VesselError> {
    let uses = maker.tree.uses();
    let is_anonymous = |of: &&OpenFile| {
        let mut views = uses.vmas(of.id()).iter();
        of.kind() == FileKind::Memfd
            && !of.is_memory_file()
            && views.any(|(_, one)| one.flags.get() & vma::SHARED_ANONYMOUS != 0)
    };
    let mut objects: BTreeMap<(u64, u64), Vec<&OpenFile>> = BTreeMap::new();
    for of in maker.tree.files.iter().filter(is_anonymous) {
        // Each page size has its own device.
        let inode = (of.file.device.get(), of.file.inode.get());
        objects.entry(inode).or_default().push(of);
    }
    for files in objects.into_values() {
        let size = files.iter().map(|of| of.file.size.get()).max();
        let huge = files.iter().find_map(|of| maker.tree.huge_file(of.id()));
        let page = huge.map_or(PAGE_SIZE, HugeImage::page_size);
        let size = size.unwrap_or(0).next_multiple_of(page).max(page);
        let number = anonymous(maker, size, huge)?;
        for of in files {
            maker.keep(of.id(), number);
        }
    }
    Ok(())
}

/// Creates an object of `size` bytes, and opens its backing file through `/proc/self/map_files`.
fn anonymous(
    maker: &FileRestorer<'_>,
    size: u64,
    huge: Option<&HugeImage>,
) -> Result<u32, VesselError> {
    let mut list = List::new();
    let prot = libc::PROT_READ | libc::PROT_WRITE;
    let how = libc::MAP_SHARED | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
    let how = how as u32 | huge_flags(huge, MAP_HUGETLB);
    let arguments = args![0, size, prot, how, -1, 0];
    let what = "create shared memory";
    let made = list.call(what, libc::SYS_mmap, arguments);
    let start = maker.keeper.run(&list)?.of(made) as u64;
    let mut list = List::new();
    let path = format!(
        "/proc/self/map_files/{start:x}-{:x}",
        start.saturating_add(size)
    );
    let path = list.path(path.as_bytes());
    let how = libc::O_RDWR | libc::O_CLOEXEC;
    let arguments = args![libc::AT_FDCWD, path, how, 0];
    let opened = list.call("open shared memory", libc::SYS_openat, arguments);
    let number = maker.lift(&mut list, opened);
    list.call("unmap shared memory", libc::SYS_munmap, args![start, size]);
    Ok(maker.keeper.run(&list)?.of(number) as u32)
}
