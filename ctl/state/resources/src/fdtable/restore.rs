// SPDX-License-Identifier: GPL-2.0
//! Installs file descriptors at their original fds, and sets the working directory, root and umask.

use crate::engine::fdstore::FdStore;
use crate::engine::stage::Restore;
use crate::ghost_files::removed_directories;
use pmig_host::error::VesselError;
use pmig_image::fdtable::FsContext;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_vessels::opener;
use pmig_vessels::opener::Opener;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_vessels::syscall_list::What;
use pmig_vessels::vessel::Vessel;
use pmig_wire::file::Descriptor;
use pmig_wire::file::DESCRIPTOR_CLOEXEC;

/// Gives each fd table of the tree to the first thread that has it. All vessels must still share the restore helper's.
///
/// One table after another is laid out below the fdstore, and `CLOSE_RANGE_UNSHARE` copies just that part. So a process pays only
/// for the fds in which it differs from the one before, and no LSM is asked. The module makes the other tasks follow.
pub fn install(tree: &Tree, restore: &mut Restore<'_>) -> Result<(), VesselError> {
    let all = tree.processes.iter().enumerate();
    let all = all.flat_map(|(index, image)| image.tables().map(move |table| (index, table)));
    let mut all = Vec::from_iter(all);
    // Each `close` is a `FUSE_FLUSH` for a visitor, and those of the last table can wait until the thaw.
    all.sort_by_key(|(_, table)| table.descriptors.len());
    let (scratch, mut before) = (restore.store.scratch, &[][..]);
    let mut list = List::new();
    list.call(
        "close temporary fds",
        libc::SYS_close_range,
        args![0, scratch - 1, 0],
    );
    for (index, table) in all {
        let find = |all: &[Descriptor], one: &Descriptor| {
            let found = all.binary_search_by_key(&one.fd.get(), |own| own.fd.get());
            found.ok().map(|at| all[at])
        };
        for one in before
            .iter()
            .filter(|one| find(table.descriptors, one).is_none())
        {
            list.call(
                "close a file descriptor",
                libc::SYS_close,
                args![one.fd.get()],
            );
        }
        for one in table
            .descriptors
            .iter()
            .filter(|one| find(before, one) != Some(**one))
        {
            let (from, fd) = (restore.store.fd_of(one.file.get())?, one.fd.get());
            let what = What::Argument("install fd", 1);
            list.expect(
                what,
                libc::SYS_dup3,
                args![from, fd, dup_flags(one)],
                fd.into(),
            );
        }
        let arguments = args![scratch, u32::MAX, libc::CLOSE_RANGE_UNSHARE];
        list.call("unshare the fd table", libc::SYS_close_range, arguments);
        // The process has to survive the restore helper.
        Vessel::add_clear_pdeathsig(&mut list);
        let vessel = restore.vessel(index)?.through(table.tid)?;
        vessel.run_long(std::mem::take(&mut list))?;
        before = table.descriptors;
    }
    restore.store.installed = before.to_vec();
    Ok(())
}

fn dup_flags(descriptor: &Descriptor) -> i32 {
    match descriptor.flags.get() & DESCRIPTOR_CLOEXEC {
        0 => 0,
        _ => libc::O_CLOEXEC,
    }
}

/// Sets the working directory, root and umask of `vessel`. Afterwards paths resolve as they do for the program.
pub fn directories(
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
