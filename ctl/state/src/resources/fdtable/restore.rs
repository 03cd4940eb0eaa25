// SPDX-License-Identifier: GPL-2.0
//! Installs file descriptors at their original fds, and sets the working directory, root and umask.

use crate::engine::fdstore::FdStore;
use crate::image::fdtable::FdTableView;
use crate::image::fdtable::FsContext;
use crate::image::process::Image;
use crate::image::tree::Tree;
use crate::resources::ghost_files::removed_directories;
use crate::vessels::opener;
use crate::vessels::opener::Opener;
use crate::vessels::syscall_list::args;
use crate::vessels::syscall_list::List;
use crate::vessels::syscall_list::What;
use crate::vessels::vessel::Vessel;
use pmig_host::error::VesselError;
use pmig_wire::file::DESCRIPTOR_CLOEXEC;

/// Number of file descriptors installed by one list.
const BATCH: usize = 8192;

/// Runs `list`, and installs all file descriptors of a table in `vessel`, which must have none below `FdStore::scratch`.
pub(crate) fn place(
    vessel: &Vessel,
    mut list: List,
    table: &FdTableView<'_>,
    store: &FdStore,
) -> Result<(), VesselError> {
    for batch in table.descriptors.chunks(BATCH) {
        for descriptor in batch {
            let cloexec = descriptor.flags.get() & DESCRIPTOR_CLOEXEC != 0;
            let flags = if cloexec { libc::O_CLOEXEC } else { 0 };
            let from = store.fd_of(descriptor.file.get())?;
            let fd = descriptor.fd.get();
            let what = What::Argument("install fd", 1);
            list.expect(what, libc::SYS_dup3, args![from, fd, flags], fd.into());
        }
        vessel.run(&std::mem::take(&mut list))?;
    }
    vessel.run(&list).map(drop)
}

/// Closes the fdstore that the vessel inherited from the restore helper.
pub(crate) fn close_store(vessel: &Vessel, store: &FdStore) -> Result<(), VesselError> {
    let mut list = List::new();
    let arguments = args![store.scratch, u32::MAX, 0];
    list.call("close the fdstore", libc::SYS_close_range, arguments);
    vessel.run(&list)?;
    Ok(())
}

/// Sets the working directory, root and umask of `vessel`. Afterwards paths resolve as they do for the program.
pub(crate) fn directories(
    vessel: &Vessel,
    tree: &Tree,
    image: &Image,
    own: &FsContext,
    store: &FdStore,
) -> Result<(), VesselError> {
    if Opener::of(image) != Opener::Root {
        opener::set_supplementary_groups(vessel, image)?;
    }
    // It goes with the first other call.
    let mut list = List::new();
    list.call("set the umask", libc::SYS_umask, args![own.umask]);
    let file = |id: u32| tree.file(id).filter(|of| !of.path.is_empty());
    if let Some(of) = file(own.working) {
        let what = format!("chdir to {}", of.display());
        let path = tree.path_for(image, of);
        match of.is_made() {
            true => removed_directories::chdir_to(vessel, what, store.fd_of(of.id())?)?,
            false => go(
                vessel,
                &mut list,
                tree,
                what,
                libc::SYS_chdir,
                path,
                Opener::of(image),
            )?,
        }
    }
    if let Some(of) = file(own.root).filter(|of| of.path != b"/") {
        let what = format!("chroot to {}", of.display());
        let path = tree.path_for(image, of);
        match of.is_made() {
            true => removed_directories::chroot_to(vessel, what, store.fd_of(of.id())?)?,
            false => go(
                vessel,
                &mut list,
                tree,
                what,
                libc::SYS_chroot,
                path,
                Opener::Root,
            )?,
        }
    }
    vessel.run(&list)?;
    Ok(())
}

fn go(
    vessel: &Vessel,
    before: &mut List,
    tree: &Tree,
    what: String,
    number: libc::c_long,
    path: &[u8],
    mut opener: Opener,
) -> Result<(), VesselError> {
    loop {
        let mut list = std::mem::take(before);
        let path = list.path(path);
        opener.begin(&mut list);
        let call = list.attempt(what.clone(), number, args![path]);
        opener.end(&mut list);
        let result = vessel.run(&list)?.of(call);
        match opener.next(tree, result) {
            Some(next) => opener = next,
            None if result < 0 => return Err(VesselError::call(what, result)),
            None => return Ok(()),
        }
    }
}
