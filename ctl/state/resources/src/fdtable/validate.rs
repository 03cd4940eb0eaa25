// SPDX-License-Identifier: GPL-2.0
//! Validates threads that do not share the `files_struct`, `fs_struct` or `SEM_UNDO` list of their process.

use pmig_image::error::ImageError;
use pmig_image::fdtable::FdTableView;
use pmig_image::process::Image;
use pmig_image::references::invalid;
use pmig_image::references::resolve;
use pmig_image::references::unresolved;
use pmig_image::references::FD_END;
use pmig_image::tree::Tree;
use pmig_wire::record::Kind;
use pmig_wire::thread::Apart;
use std::collections::HashSet;

/// Returns the TIDs of the first users of a thread's `files_struct`, `fs_struct` and `SEM_UNDO` list.
fn owners(own: &Apart) -> [u32; 3] {
    [own.descriptors, own.directories, own.undo].map(|owner| owner.get())
}

/// Returns the first user of each structure, as (index in [`owners`], PID or TID).
fn first(tree: &Tree) -> HashSet<(usize, u32)> {
    let processes = tree.processes.iter().flat_map(|image| {
        let own = &image.sharing;
        let common = [own.descriptors, own.directories, own.undo].map(|first| first.get());
        let own = common
            .into_iter()
            .enumerate()
            .filter(|(_, first)| *first == 0);
        own.map(|(kind, _)| (kind, image.pid()))
    });
    let threads = tree.processes.iter().flat_map(|image| &image.apart);
    let threads = threads.flat_map(|one| {
        let tid = one.apart.tid.get();
        let own = owners(&one.apart).into_iter().enumerate();
        own.filter(move |(_, owner)| *owner == tid)
    });
    processes.chain(threads).collect()
}

/// Checks that each record names a thread of its process, and that each structure is recorded only with its first user.
pub(crate) fn apart(tree: &Tree) -> Result<(), ImageError> {
    let first = first(tree);
    let processes = tree.processes.iter();
    for image in processes.filter(|image| !image.apart.is_empty()) {
        threads(tree, image, &first)?;
    }
    Ok(())
}

fn threads(tree: &Tree, image: &Image, first: &HashSet<(usize, u32)>) -> Result<(), ImageError> {
    if image.apart.is_empty() {
        return Ok(());
    }
    let mut threads = image.tids();
    for one in &image.apart {
        let own = &one.apart;
        let tid = own.tid.get();
        let wrong = |reason| invalid(Kind::Apart, tid.into(), reason);
        if tid == image.pid() {
            return wrong("the leader must use the structures of its process");
        }
        if !threads.remove(&tid) {
            return unresolved(Kind::Apart, tid, Kind::Thread, tid);
        }
        let strange = owners(own)
            .into_iter()
            .enumerate()
            .find(|owner| owner.1 != 0 && !first.contains(owner));
        if let Some((_, owner)) = strange {
            return unresolved(Kind::Apart, tid, Kind::Apart, owner);
        }
        let is_empty = one.descriptors.is_empty() && one.locks.is_empty();
        if own.descriptors.get() != tid && !is_empty {
            return wrong("shared state is recorded twice");
        }
        let places = [own.working_directory.get(), own.root_directory.get()];
        if !one.has_own_directories() && (places != [0; 2] || own.umask.get() != 0) {
            return wrong("shared state is recorded twice");
        }
        if own.memory.get() != 0 {
            return wrong("only processes can record a shared address space");
        }
        if own.umask.get() & !0o777 != 0 {
            return wrong("invalid umask");
        }
        for id in places.into_iter().filter(|id| *id != 0) {
            resolve(tree, Kind::Apart, tid.into(), id)?;
        }
    }
    Ok(())
}

/// Checks that the fds of a table are unique and in range, and refer to open files.
pub(crate) fn descriptors(tree: &Tree, table: &FdTableView<'_>) -> Result<(), ImageError> {
    let mut last = None;
    for descriptor in table.descriptors {
        let fd = descriptor.fd.get();
        if fd >= FD_END {
            return invalid(Kind::Descriptor, fd.into(), "fd out of range");
        }
        if last == Some(fd) {
            return Err(ImageError::Duplicate(Kind::Descriptor, fd.into()));
        }
        last = Some(fd);
        if descriptor.flags.get() & !pmig_wire::file::DESCRIPTOR_CLOEXEC != 0 {
            return invalid(Kind::Descriptor, fd.into(), "unknown flags");
        }
        resolve(tree, Kind::Descriptor, fd.into(), descriptor.file.get())?;
    }
    Ok(())
}
