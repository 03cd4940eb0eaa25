// SPDX-License-Identifier: GPL-2.0
//! Restores ghost files: memfds, deleted files and `O_TMPFILE` files. They are created empty and then filled. Owner,
//! mode, times and seals come last, since they would interfere with filling.

use crate::engine::fdstore::FileRestorer;
use crate::ghost_files::nodes::again;
use crate::ghost_files::nodes::candidate;
use crate::ghost_files::nodes::close;
use crate::ghost_files::nodes::directory;
use crate::ghost_files::nodes::huge_flags;
use crate::ghost_files::nodes::memfd_arguments;
use crate::ghost_files::nodes::proc_fd_link;
use crate::ghost_files::nodes::settle;
use crate::ghost_files::nodes::unsupported;
use crate::ghost_files::nodes::NAMES;
use crate::ghost_files::nodes::SEAL_EXEC;
use crate::ghost_files::pending_file::seals_late;
use crate::ghost_files::pending_file::PendingFile;
use crate::ghost_files::pending_file::PendingFiles;
use crate::ghost_files::precopied_shmem;
use crate::ghost_files::removed_directories;
use pmig_host::error::VesselError;
use pmig_host::paths::split;
use pmig_image::file::OpenFile;
use pmig_sys::file;
use pmig_sys::file::Status;
use pmig_sys::process;
use pmig_vessels::opener;
use pmig_vessels::opener::access;
use pmig_vessels::opener::status_flags;
use pmig_vessels::opener::Opener;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use pmig_wire::file::MEMFD_WRITER;
use pmig_wire::ghost_files::Contents;
use pmig_wire::mm::vma;
use std::fs::File;
use std::os::fd::AsFd;

/// `O_TMPFILE`, which includes `O_DIRECTORY`.
const TMPFILE: i32 = libc::O_TMPFILE;

/// Creates all ghost files.
pub(crate) fn make(restorer: &FileRestorer<'_>) -> Result<(), VesselError> {
    for group in restorer.tree.made() {
        let described = group
            .iter()
            .find_map(|of| Some((*of, restorer.tree.contents(of.id())?)));
        let Some((first, contents)) = described else {
            continue;
        };
        match first.kind() {
            FileKind::Memfd => memfd(restorer, first, contents, &group)?,
            FileKind::Regular => deleted(restorer, first, contents, &group)?,
            FileKind::Directory => removed_directories::make(restorer, first, contents, &group)?,
            _ => {}
        }
    }
    Ok(())
}

/// Registers the staged files, which are filled like ghost files.
pub(crate) fn copies(restorer: &FileRestorer<'_>) -> Result<(), VesselError> {
    let _user = restorer
        .tree
        .assume_user()
        .map_err(VesselError::agent("become the user"))?;
    for offer in restorer.tree.offered() {
        let id = offer.first.id();
        let Some(copy) = restorer.copies.copy_of(id) else {
            continue;
        };
        let what = format!("open the staged copy of {}", offer.first.display());
        let file = copy.file().map_err(VesselError::agent(what))?;
        let made = PendingFile::new(file, restorer.tree, offer.first, &offer.contents);
        made.extend_to_size()?;
        restorer.states.get_mut::<PendingFiles>().0.insert(id, made);
    }
    Ok(())
}

/// Duplicates the restore helper's fd `number` into the agent, and extends the file to its final size.
fn master(
    restorer: &FileRestorer<'_>,
    number: u32,
    of: &OpenFile,
    contents: &Contents,
) -> Result<PendingFile, VesselError> {
    let copy = process::pidfd_getfd(restorer.restore_helper.pidfd(), number);
    let copy = copy.map_err(VesselError::agent(
        "get a file descriptor of the restore helper",
    ))?;
    let _user = restorer
        .tree
        .assume_user()
        .map_err(VesselError::agent("become the user"))?;
    let made = PendingFile::new(File::from(copy), restorer.tree, of, contents);
    made.extend_to_size()?;
    Ok(made)
}

fn memfd(
    restorer: &FileRestorer<'_>,
    first: &OpenFile,
    contents: &Contents,
    group: &[&OpenFile],
) -> Result<(), VesselError> {
    let seals = contents.seals.get();
    let (name, how) = memfd_arguments(first, seals);
    let precopied = match (name, how) == memfd_arguments(first, SEAL_EXEC) {
        true => precopied_shmem::precopied(restorer, first)?,
        false => None,
    };
    let create = || {
        let huge = huge_flags(restorer.tree.huge_file(first.id()), libc::MFD_HUGETLB);
        let mut list = List::new();
        let name = list.path(name);
        let what = format!("create {}", first.display());
        let fresh = list.call(what, libc::SYS_memfd_create, args![name, how | huge]);
        let lifted = restorer.lift(&mut list, fresh);
        restorer
            .restore_helper
            .run(&list)
            .map(|results| results.of(lifted) as u32)
    };
    let number = precopied.map_or_else(create, Ok)?;
    let made = master(restorer, number, first, contents)?;
    if seals_late(seals) {
        // A mapping created after the seal can never become writable, like one of a read-only file.
        for of in group.iter().filter(|of| maps_sealed(restorer, of)) {
            let mut list = List::new();
            let path = list.path(proc_fd_link(number).as_bytes());
            let how = libc::O_RDONLY | libc::O_CLOEXEC;
            let arguments = args![libc::AT_FDCWD, path, how, 0];
            let opened = list.call("reopen a memfd", libc::SYS_openat, arguments);
            let lifted = restorer.lift(&mut list, opened);
            let number = restorer.restore_helper.run(&list)?.of(lifted) as u32;
            restorer.keep_read_only(of.id(), number);
        }
    }
    let own = group.iter().copied().find(|of| is_from_memfd_create(of));
    distribute(restorer, first, group, own, (number, made))
}

/// Returns whether this is the open file that `memfd_create` returned. That one is writable without holding write
/// access to the inode (memfd_alloc_file(), mm/memfd.c), so the memfd can be executed; one that is opened through
/// procfs would cause `ETXTBSY`.
fn is_from_memfd_create(of: &OpenFile) -> bool {
    of.has(open::READ | open::WRITE) && of.file.special.get() & MEMFD_WRITER == 0
}

/// Creates all open files of an inode that the restore helper has just created as fd `number`. That fd itself becomes
/// `own`.
fn distribute(
    restorer: &FileRestorer<'_>,
    first: &OpenFile,
    group: &[&OpenFile],
    own: Option<&OpenFile>,
    (number, mut made): (u32, PendingFile),
) -> Result<(), VesselError> {
    for of in group
        .iter()
        .filter(|of| own.is_none_or(|own| own.id() != of.id()))
    {
        again(restorer, of, number)?;
    }
    match own {
        Some(of) => {
            made.status_flags = Some(status_flags(of));
            let mut list = List::new();
            let position = of.file.position.get();
            let arguments = args![number, position, libc::SEEK_SET];
            list.expect("seek in a file", libc::SYS_lseek, arguments, position);
            restorer.restore_helper.run(&list)?;
            restorer.keep(of.id(), number);
        }
        None => close(restorer, number)?,
    }
    restorer
        .states
        .get_mut::<PendingFiles>()
        .0
        .insert(first.id(), made);
    Ok(())
}

/// Returns whether a writable open file has a shared mapping that cannot become writable.
fn maps_sealed(restorer: &FileRestorer<'_>, of: &OpenFile) -> bool {
    let is_sealed = |flags: u64| flags & vma::SHARED != 0 && flags & vma::MAY_WRITE == 0;
    let mut mappings = restorer.uses.vmas(of.id()).iter();
    of.is_writable() && mappings.any(|(_, one)| is_sealed(one.flags.get()))
}

/// Returns the identity that creates a file. A file server may trust only the file's owner.
fn creating_identity(
    restorer: &FileRestorer<'_>,
    first: &OpenFile,
    contents: &Contents,
) -> Result<Opener, VesselError> {
    Ok(match restorer.opener_of(first.id())? {
        Opener::User { uid, gid }
            if uid == contents.uid.get() || restorer.tree.shifted_root().is_some() =>
        {
            Opener::User { uid, gid }
        }
        _ => Opener::Root,
    })
}

fn deleted(
    restorer: &FileRestorer<'_>,
    first: &OpenFile,
    contents: &Contents,
    group: &[&OpenFile],
) -> Result<(), VesselError> {
    let (parent, name) = split(&first.path).ok_or_else(|| unsupported(first))?;
    let parent = directory(restorer, first, parent)?;
    let never_named = group.iter().any(|of| of.has(open::TMPFILE));
    let linkable = first.has(open::LINKABLE);
    let is_made = (never_named || linkable) && {
        let result = unnamed(restorer, first, contents, group, parent)?;
        if result < 0 && linkable {
            let what = format!("create {} with O_TMPFILE", first.display());
            return Err(VesselError::call(what, result));
        }
        // Without `O_TMPFILE` support, a deleted file can stand in for one that cannot be linked.
        result >= 0
    };
    if !is_made {
        named(restorer, first, contents, group, (parent, name))?;
    }
    close(restorer, parent)
}

/// Creates a file with `O_TMPFILE`. Returns 0 or a negative errno.
fn unnamed(
    restorer: &FileRestorer<'_>,
    first: &OpenFile,
    contents: &Contents,
    group: &[&OpenFile],
    parent: u32,
) -> Result<i64, VesselError> {
    let own = group
        .iter()
        .find(|of| of.has(open::TMPFILE) && of.is_writable());
    let flags = own.map_or(libc::O_RDWR, |of| access(of) | opener::open_flags(of));
    let exclusive = match first.has(open::LINKABLE) {
        true => 0,
        false => libc::O_EXCL,
    };
    let how = (flags & !libc::O_NOFOLLOW) | TMPFILE | exclusive | libc::O_CLOEXEC;
    let mut opener = creating_identity(restorer, first, contents)?;
    let fresh = loop {
        let mut list = List::new();
        let here = list.path(proc_fd_link(parent).as_bytes());
        opener.begin(&mut list);
        let what = format!("create {}", first.display());
        let arguments = args![libc::AT_FDCWD, here, how, 0o600];
        let made = list.attempt(what, libc::SYS_openat, arguments);
        opener.end(&mut list);
        let result = restorer.restore_helper.run(&list)?.of(made);
        match opener.next(restorer.tree, result) {
            Some(next) => opener = next,
            None if result < 0 => return Ok(result),
            None => break result as u32,
        }
    };
    let mut list = List::new();
    let lifted = restorer.lift(&mut list, fresh);
    let number = restorer.restore_helper.run(&list)?.of(lifted) as u32;
    let made = master(restorer, number, first, contents)?;
    distribute(restorer, first, group, own.copied(), (number, made))?;
    Ok(0)
}

/// Creates a file by name, opens all its open files, and unlinks it.
fn named(
    restorer: &FileRestorer<'_>,
    first: &OpenFile,
    contents: &Contents,
    group: &[&OpenFile],
    (parent, name): (u32, &[u8]),
) -> Result<(), VesselError> {
    let mut opener = creating_identity(restorer, first, contents)?;
    let mut attempt = 0;
    let what = format!("create {}", first.display());
    let (fresh, name) = loop {
        let name = candidate(name, attempt);
        let mut list = List::new();
        let path = list.path(&name);
        let how = libc::O_RDWR | libc::O_CREAT | libc::O_EXCL | libc::O_NOFOLLOW | libc::O_CLOEXEC;
        opener.begin(&mut list);
        let made = list.attempt(
            what.clone(),
            libc::SYS_openat,
            args![parent, path, how, 0o600],
        );
        opener.end(&mut list);
        let result = restorer.restore_helper.run(&list)?.of(made);
        match opener.next(restorer.tree, result) {
            Some(next) => opener = next,
            None if result == -i64::from(libc::EEXIST) && attempt < NAMES => attempt += 1,
            None if result < 0 => return Err(VesselError::call(what, result)),
            None => break (result as u32, name),
        }
    };
    let filled = open_named(
        restorer,
        first,
        contents,
        group,
        (parent, &name),
        fresh,
        opener,
    );
    // Unlink even after a failure, so that nobody else finds the name.
    let mut list = List::new();
    let path = list.path(&name);
    opener.begin(&mut list);
    let what = format!("remove {}", first.display());
    let removed = list.attempt(what.clone(), libc::SYS_unlinkat, args![parent, path, 0]);
    opener.end(&mut list);
    let result = restorer.restore_helper.run(&list)?.of(removed);
    let made = filled?;
    if result < 0 {
        return Err(VesselError::call(what, result));
    }
    restorer
        .states
        .get_mut::<PendingFiles>()
        .0
        .insert(first.id(), made);
    Ok(())
}

fn open_named(
    restorer: &FileRestorer<'_>,
    first: &OpenFile,
    contents: &Contents,
    group: &[&OpenFile],
    (parent, name): (u32, &[u8]),
    fresh: u32,
    opener: Opener,
) -> Result<PendingFile, VesselError> {
    let made = master(restorer, fresh, first, contents)?;
    let status =
        file::status_of_cached(made.file.as_fd()).map_err(made.failed("stat the inode"))?;
    for of in group {
        let mut list = List::new();
        let path = list.path(name);
        let how = access(of)
            | opener::open_flags(of)
            | status_flags(of)
            | libc::O_NONBLOCK
            | libc::O_NOCTTY
            | libc::O_CLOEXEC;
        opener.begin(&mut list);
        let what = format!("open {}", of.display());
        let opened = list.attempt(what.clone(), libc::SYS_openat, args![parent, path, how, 0]);
        opener.end(&mut list);
        let result = restorer.restore_helper.run(&list)?.of(opened);
        if result < 0 {
            return Err(VesselError::call(what, result));
        }
        let mut list = List::new();
        let call = restorer.lift(&mut list, result as u32);
        settle(&mut list, of, call);
        let number = restorer.restore_helper.run(&list)?.of(call) as u32;
        let copy = process::pidfd_getfd(restorer.restore_helper.pidfd(), number);
        let copy = copy.map_err(VesselError::agent(
            "get a file descriptor of the restore helper",
        ))?;
        let found = file::status_of_cached(copy.as_fd()).map_err(made.failed("stat the inode"))?;
        let inode = |status: &Status| (status.device, status.inode);
        if inode(&found) != inode(&status) {
            return Err(VesselError::FileDiffers {
                path: of.display(),
                difference: "it was replaced while it was being created".to_owned(),
            });
        }
        restorer.keep(of.id(), number);
    }
    close(restorer, fresh)?;
    Ok(made)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ghost_files::pending_file::SEAL_FUTURE_WRITE;
    use crate::ghost_files::pending_file::SEAL_WRITE;

    #[test]
    fn names_that_are_taken_are_changed() {
        assert_eq!(candidate(b"libc.so", 0), b"libc.so");
        assert_eq!(candidate(b"libc.so", 2), b".libc.so.2");
        assert!(candidate(&[b'x'; 255], 16).len() <= 255);
    }

    #[test]
    fn only_the_seal_of_future_writes_waits_for_mappings() {
        assert!(!seals_late(0));
        assert!(!seals_late(SEAL_WRITE | SEAL_FUTURE_WRITE));
        assert!(seals_late(SEAL_FUTURE_WRITE | SEAL_EXEC));
    }
}
