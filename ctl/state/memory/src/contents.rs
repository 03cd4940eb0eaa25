// SPDX-License-Identifier: GPL-2.0
//! Receives file contents from the source and writes them to the files that the restore helper created.

use nix::sys::statfs::fstatfs;
use nix::sys::statfs::TMPFS_MAGIC;
use pmig_files::stream::pieces;
use pmig_host::error::VesselError;
use pmig_image::file::OpenFile;
use pmig_image::tree::Tree;
use pmig_resources::engine::fdstore::FdStore;
use pmig_resources::ghost_files::nodes::proc_fd_link;
use pmig_resources::ghost_files::pending_file::PendingFile;
use pmig_resources::ghost_files::pending_file::PendingFiles;
use pmig_resources::ghost_files::precopied_shmem::PrecopiedShmem;
use pmig_sys::process;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_vessels::vessel::Vessel;
use pmig_wire::file::FileKind;
use std::collections::HashMap;
use std::collections::HashSet;
use std::fs::File;
use std::io::Read;
use std::ops::Range;

/// Has the restore helper allocate pages of its fd `number`. tmpfs charges them to the cgroup of the task that does.
fn allocate_in(
    helper: &Vessel,
    of: &OpenFile,
    number: u32,
    range: Range<u64>,
) -> Result<(), VesselError> {
    let mut list = List::new();
    let path = list.path(proc_fd_link(number).as_bytes());
    let what = format!("allocate memory for {}", of.display());
    let opened = list.call(
        what.clone(),
        libc::SYS_openat,
        args![libc::AT_FDCWD, path, libc::O_WRONLY, 0],
    );
    if !range.is_empty() {
        let arguments = args![
            opened,
            libc::FALLOC_FL_KEEP_SIZE,
            range.start,
            range.end - range.start
        ];
        list.call(what, libc::SYS_fallocate, arguments);
    }
    list.call("close a file", libc::SYS_close, args![opened]);
    helper.run(&list).map(drop)
}

/// Receives the content stream to its end. Returns the number of bytes.
pub fn receive(
    restore_helper: &Vessel,
    tree: &Tree,
    store: &FdStore,
    precopied: &mut PrecopiedShmem,
    from: &mut dyn Read,
) -> Result<u64, VesselError> {
    let pending = &mut store.states.get_mut::<PendingFiles>().0;
    let target = |of: &OpenFile| {
        if let Some(file) = pending.get(&of.id()) {
            return Some((file.file.try_clone().ok()?, file.size));
        }
        if of.kind() != FileKind::Memfd || of.is_memory_file() {
            return None;
        }
        let number = store.fd_of(of.id()).ok()?;
        let copy = process::pidfd_getfd(restore_helper.pidfd(), number).ok()?;
        let size = of.file.size.get();
        let whole = size.checked_next_multiple_of(pmig_wire::PAGE_SIZE);
        Some((File::from(copy), whole.unwrap_or(size)))
    };
    let _user = tree
        .assume_filler()
        .map_err(VesselError::agent("become the user"))?;
    let reserve = |(of, file): (&OpenFile, &File), range| {
        let is_memory = || fstatfs(file).is_ok_and(|own| own.filesystem_type() == TMPFS_MAGIC);
        // Closed files are not in the fdstore.
        match store.fd_of(of.id()) {
            Ok(number) if tree.guest.is_some() && is_memory() => {
                allocate_in(restore_helper, of, number, range)
            }
            _ => Ok(()),
        }
    };
    precopied
        .finish(tree, target)
        .map_err(VesselError::agent("copy pre-copied shared memory"))?;
    let total = pieces(from, tree, reserve, target)?;
    apply_metadata(pending)?;
    Ok(total)
}

/// Applies the metadata of the filled files, and closes all that need not be sealed later. An extra writer would cause
/// `ETXTBSY` for an executable.
fn apply_metadata(pending: &mut HashMap<u32, PendingFile>) -> Result<(), VesselError> {
    let mut late = HashSet::new();
    for (id, file) in pending.iter() {
        if file.apply_metadata()? {
            late.insert(*id);
        }
    }
    // Only now, so that one commit of the file system's journal covers all files.
    for file in pending.values() {
        file.sync()?;
    }
    pending.retain(|id, _| late.contains(id));
    Ok(())
}
