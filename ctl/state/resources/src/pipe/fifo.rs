// SPDX-License-Identifier: GPL-2.0
//! Restores FIFOs with both ends inside the tree: opens or creates them, and writes their queued data.

use crate::engine::fdstore::FileRestorer;
use crate::ghost_files;
use crate::pipe::created_fifos::CreatedFifos;
use crate::pipe::created_fifos::Name;
use pmig_host::error::VesselError;
use pmig_host::paths::split;
use pmig_image::file::OpenFile;
use pmig_sys::file;
use pmig_sys::process;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use pmig_wire::ghost_files::Contents;
use pmig_wire::ghost_files::CONTENTS_HUNG_UP;
use std::ffi::CString;
use std::fs::File;
use std::fs::Permissions;
use std::io;
use std::io::Write;
use std::os::fd::AsFd;
use std::os::unix::fs::fchown;
use std::os::unix::fs::PermissionsExt;

/// Creates or opens all FIFOs.
pub(crate) fn make(restorer: &FileRestorer<'_>) -> Result<(), VesselError> {
    for group in restorer.tree.made() {
        let described = group
            .iter()
            .find_map(|of| Some((*of, restorer.tree.contents(of.id())?)));
        match described {
            Some((first, contents)) if first.kind() == FileKind::Fifo => {
                fifo(restorer, first, contents, &group)?;
            }
            _ => {}
        }
    }
    Ok(())
}

/// Creates the FIFO unless its name exists. Returns the name, and whether it was created.
fn node(
    restorer: &FileRestorer<'_>,
    of: &OpenFile,
    (directory, name): (u32, &[u8]),
) -> Result<(Vec<u8>, bool), VesselError> {
    let mode = libc::S_IFIFO | 0o600;
    if of.has(open::UNLINKED) {
        let name =
            ghost_files::nodes::node(restorer, of, (directory, name), (libc::SYS_mknodat, mode))?;
        return Ok((name, true));
    }
    let namer = restorer.creator_of(of.id())?;
    let mut list = List::new();
    let path = list.path(name);
    let arguments = args![directory, path, mode, 0];
    let what = format!("create {}", of.display());
    namer.begin(&mut list);
    let node = list.attempt(what.clone(), libc::SYS_mknodat, arguments);
    namer.end(&mut list);
    let result = restorer.restore_helper.run(&list)?.of(node);
    if result < 0 && result != -i64::from(libc::EEXIST) {
        return Err(VesselError::call(what, result));
    }
    Ok((name.to_vec(), result >= 0))
}

fn fifo(
    restorer: &FileRestorer<'_>,
    first: &OpenFile,
    contents: &Contents,
    group: &[&OpenFile],
) -> Result<(), VesselError> {
    let failed = |what: &str| VesselError::agent(format!("{what} {}", first.display()));
    let unsupported = || VesselError::Unsupported {
        object: first.display(),
    };
    let (parent, name) = split(&first.path).ok_or_else(unsupported)?;
    let namer = restorer.creator_of(first.id())?;
    let directory = ghost_files::nodes::directory(restorer, first, parent)?;
    let (name, is_new) = node(restorer, first, (directory, name))?;
    let name = name.as_slice();
    // With `O_RDWR` the open does not block, and the FIFO keeps its data.
    let packets = group.iter().any(|of| of.has(open::WRITE | open::DIRECT));
    let direct = if packets { libc::O_DIRECT } else { 0 };
    let mut list = List::new();
    let path = list.path(name);
    let how = libc::O_RDWR | libc::O_NONBLOCK | libc::O_NOFOLLOW | libc::O_CLOEXEC | direct;
    let what = format!("open {}", first.display());
    namer.begin(&mut list);
    let opened = list.call(what, libc::SYS_openat, args![directory, path, how, 0]);
    namer.end(&mut list);
    let lifted = restorer.lift(&mut list, opened);
    let number = restorer.restore_helper.run(&list)?.of(lifted) as u32;
    let copy = |number| process::pidfd_getfd(restorer.restore_helper.pidfd(), number);
    let mut pipe = File::from(copy(number).map_err(failed("get the file descriptor of"))?);
    let _user = restorer
        .tree
        .assume_user()
        .map_err(failed("become the user for"))?;
    let status = file::status_of(pipe.as_fd()).map_err(failed("stat"))?;
    if status.kind() != libc::S_IFIFO {
        return Err(VesselError::FileDiffers {
            path: first.display(),
            difference: "it is not a FIFO".to_owned(),
        });
    }
    if is_new {
        let made = Name {
            directory: copy(directory).map_err(failed("get the file descriptor of"))?,
            name: CString::new(name).map_err(|_| unsupported())?,
            inode: (status.device, status.inode),
            path: first.path.clone(),
            user: restorer.tree.file_credentials(),
        };
        match first.has(open::UNLINKED) {
            // Dropping the name unlinks it.
            true => drop(CreatedFifos(vec![made])),
            false => restorer.states.get_mut::<CreatedFifos>().0.push(made),
        }
        restorer
            .tree
            .confined(|| fchown(&pipe, Some(contents.uid.get()), Some(contents.gid.get())))
            .map_err(failed("set the owner of"))?;
        let mode = Permissions::from_mode(first.file.mode.get() & 0o7777);
        pipe.set_permissions(mode)
            .map_err(failed("set the mode of"))?;
    }
    if file::pipe_queued_bytes(pipe.as_fd()).map_err(failed("read the queue length of"))? != 0 {
        let busy = io::Error::from_raw_os_error(libc::EBUSY);
        return Err(failed("take over the non-empty FIFO")(busy));
    }
    fill(restorer, first, group, &mut pipe).map_err(failed("fill"))?;
    // Readers that have never seen a writer must not see this one, or they would get `POLLHUP`.
    let has_writer = group.iter().any(|of| of.is_writable());
    let is_quiet = !has_writer && contents.flags.get() & CONTENTS_HUNG_UP == 0;
    let mut list = List::new();
    // Not by path, which may refer to another file by now.
    let path = list.path(ghost_files::nodes::proc_fd_link(number).as_bytes());
    let how = libc::O_PATH | libc::O_CLOEXEC;
    let arguments = args![libc::AT_FDCWD, path, how, 0];
    let opened = list.call("open a FIFO with O_PATH", libc::SYS_openat, arguments);
    let lifted = restorer.lift(&mut list, opened);
    if is_quiet {
        list.call("close a FIFO", libc::SYS_close, args![number]);
    }
    let handle = restorer.restore_helper.run(&list)?.of(lifted) as u32;
    if is_quiet {
        drop(pipe);
    }
    for of in group {
        ghost_files::nodes::again(restorer, of, handle)?;
    }
    let mut list = List::new();
    for number in [handle, directory] {
        list.call("close a FIFO", libc::SYS_close, args![number]);
    }
    if !is_quiet {
        list.call("close a FIFO", libc::SYS_close, args![number]);
    }
    restorer.restore_helper.run(&list)?;
    Ok(())
}

/// Sets the capacity and writes the queued data.
fn fill(
    restorer: &FileRestorer<'_>,
    first: &OpenFile,
    group: &[&OpenFile],
    pipe: &mut File,
) -> io::Result<()> {
    let capacity = group.iter().map(|of| of.file.special.get()).max();
    if let Some(capacity) = capacity.filter(|capacity| *capacity != 0) {
        file::set_pipe_size(pipe.as_fd(), capacity)?;
    }
    let all = restorer.tree.fifo_data.iter();
    for data in all.filter(|data| data.file == first.id()) {
        pipe.write_all(&data.bytes)?;
    }
    Ok(())
}
