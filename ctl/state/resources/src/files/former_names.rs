// SPDX-License-Identifier: GPL-2.0
//! Restores files that were opened through a hard link that is gone. The restore helper has opened them by a remaining
//! link; it links the former name, opens that and unlinks it, so that procfs shows what it showed on the source.

use crate::engine::fdstore::FileRestorer;
use crate::ghost_files;
use pmig_host::error::VesselError;
use pmig_host::paths::split;
use pmig_image::file::OpenFile;
use pmig_sys::file;
use pmig_sys::process;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use std::os::fd::AsFd;

/// Reopens all such files. A file whose former name is taken, or has no directory here, stays open under the remaining
/// name.
pub(crate) fn reopen(restorer: &FileRestorer<'_>) -> Result<(), VesselError> {
    for (id, former) in &restorer.tree.former_names {
        let found = (restorer.tree.file(*id), restorer.kept(*id), split(former));
        let (Some(of), Some(number), Some((parent, name))) = found else {
            continue;
        };
        let Ok(parent) = ghost_files::nodes::directory(restorer, of, parent) else {
            continue;
        };
        if let Some(link) = through_link(restorer, of, number, (parent, name))? {
            if inode(restorer, link)? == inode(restorer, number)? {
                ghost_files::nodes::again(restorer, of, link)?;
                ghost_files::nodes::close(restorer, number)?;
            }
            ghost_files::nodes::close(restorer, link)?;
        }
        ghost_files::nodes::close(restorer, parent)?;
    }
    Ok(())
}

/// Links the restore helper's fd `number`, and returns an `O_PATH` file descriptor of the link, which is unlinked
/// again.
fn through_link(
    restorer: &FileRestorer<'_>,
    of: &OpenFile,
    number: u32,
    (parent, name): (u32, &[u8]),
) -> Result<Option<u32>, VesselError> {
    let namer = restorer.creator_of(of.id())?;
    let what = format!("open {} by its former name", of.display());
    let mut list = List::new();
    let own = list.path(ghost_files::nodes::proc_fd_link(number).as_bytes());
    let path = list.path(name);
    let arguments = args![libc::AT_FDCWD, own, parent, path, libc::AT_SYMLINK_FOLLOW];
    namer.begin(&mut list);
    let linked = list.attempt(what.clone(), libc::SYS_linkat, arguments);
    namer.end(&mut list);
    if restorer.restore_helper.run(&list)?.of(linked) < 0 {
        return Ok(None);
    }
    let mut list = List::new();
    let path = list.path(name);
    let how = libc::O_PATH | libc::O_NOFOLLOW | libc::O_CLOEXEC;
    namer.begin(&mut list);
    let opened = list.attempt(what.clone(), libc::SYS_openat, args![parent, path, how, 0]);
    list.call(what, libc::SYS_unlinkat, args![parent, path, 0]);
    namer.end(&mut list);
    let lifted = restorer.lift(&mut list, opened);
    Ok(Some(restorer.restore_helper.run(&list)?.of(lifted) as u32))
}

/// Returns the device and inode of a file descriptor of the restore helper.
fn inode(restorer: &FileRestorer<'_>, number: u32) -> Result<(u64, u64), VesselError> {
    let copy = process::pidfd_getfd(restorer.restore_helper.pidfd(), number);
    let status = copy.and_then(|copy| file::status_of(copy.as_fd()));
    let status = status.map_err(VesselError::agent("stat a file of the restore helper"))?;
    Ok((status.device, status.inode))
}
