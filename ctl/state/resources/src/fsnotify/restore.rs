// SPDX-License-Identifier: GPL-2.0
//! Restores inotify watches and fanotify marks. The agent adds them last, so that the restore itself causes no events.

use crate::cgroup;
use pmig_core::obstacle::destination;
use pmig_files::plan::Plan;
use pmig_host::error::VesselError;
use pmig_host::paths::path_of;
use pmig_host::process::cgroup_directory;
use pmig_host::report::Report;
use pmig_host::symlinks;
use pmig_image::credentials;
use pmig_image::file::OpenFile;
use pmig_image::fsnotify::deleted_file;
use pmig_image::fsnotify::Mark;
use pmig_image::fsnotify::Watch;
use pmig_image::tree::Tree;
use pmig_sys::file;
use pmig_sys::memory;
use pmig_sys::process;
use pmig_sys::procfs;
use pmig_vessels::vessel::Vessel;
use pmig_wire::event::MARK_EVICTABLE;
use pmig_wire::event::MARK_IGNORE;
use pmig_wire::event::MARK_SURVIVES;
use pmig_wire::file::FileKind;
use pmig_wire::record::Kind;
use std::cell::LazyCell;
use std::collections::HashSet;
use std::ffi::CString;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;
use std::path::Path;

/// Returns the path and file type of every watch and mark.
fn watched(tree: &Tree) -> impl Iterator<Item = (&[u8], u32)> {
    let watches = tree.watches.iter();
    let watches = watches.map(|one| (one.path.as_slice(), one.watch.mode.get()));
    let marks = tree.marks.iter();
    let marks = marks.map(|one| (one.path.as_slice(), one.mark.mode.get()));
    watches
        .chain(marks)
        .filter(|(path, _)| !path.is_empty() && deleted_file(path).is_none())
}

/// Checks that the watched files exist with the same type.
pub(crate) fn check(tree: &Tree, report: &mut Report) {
    let created = LazyCell::new(|| {
        let nodes = tree.nodes.iter().map(|node| node.path.as_slice());
        let files = tree.files.iter().map(|of| of.path.as_slice());
        nodes.chain(files).collect::<HashSet<_>>()
    });
    let is_restored = |path| {
        cgroup::restore::is_in_own_cgroups(tree, path)
            || tree.is_private(path) && created.contains(path)
    };
    for (path, mode) in watched(tree).filter(|(path, _)| !is_restored(path)) {
        let name = CString::new(path).ok();
        let status = name.and_then(|name| file::status_of_path(&name, false).ok());
        match status {
            None => report.add_at(&destination::FILE_MISSING, path, ""),
            Some(status) if status.kind() != mode => {
                report.add_at(&destination::FILE_KIND_DIFFERS, path, "");
            }
            Some(_) => {}
        }
    }
}

/// Reports watched files that would be copied: outside private mounts, a staged file gets its name only when the processes run.
pub(crate) fn check_copies(tree: &Tree, plan: &Plan, report: &mut Report) {
    let copied = tree
        .files
        .iter()
        .filter(|of| plan.judged.contains(&of.id()) && !tree.is_private(&of.path));
    let copied: HashSet<&[u8]> = copied.map(|of| of.path.as_slice()).collect();
    for (path, _) in watched(tree).filter(|(path, _)| copied.contains(path)) {
        let detail = "a file that is watched cannot be copied";
        report.add_at(&destination::FILE_MISSING, path, detail);
    }
}

/// Adds all watches and marks. `node` returns the vessel at a process index, with its file descriptors installed.
pub(crate) fn watch<'a>(
    tree: &Tree,
    node: impl Fn(usize) -> Result<&'a Vessel, VesselError>,
) -> Result<(), VesselError> {
    let uses = LazyCell::new(|| tree.uses());
    let watches = |of: &&OpenFile| matches!(of.kind(), FileKind::Inotify | FileKind::Fanotify);
    let copy_of = |id| {
        let first = uses.descriptors(id).first();
        let holder = first.ok_or(VesselError::Incomplete(Kind::Descriptor))?;
        let vessel = node(holder.place)?.through(holder.tid)?;
        process::pidfd_getfd(vessel.pidfd(), holder.fd())
            .map_err(VesselError::agent("get a file descriptor of a vessel"))
    };
    let group = tree
        .system_container()
        .map(|_| {
            cgroup_directory(node(0)?.pid())
                .map_err(VesselError::agent("find the cgroup of the container"))
        })
        .transpose()?;
    for of in tree.files.iter().filter(watches) {
        let copy = copy_of(of.id())?;
        match of.kind() {
            FileKind::Inotify => instance(tree, of, copy.as_fd(), group.as_deref(), &copy_of)?,
            _ => {
                let of_group = |one: &&Mark| one.mark.file.get() == of.id();
                let mut marks = tree.marks.iter().filter(of_group);
                let _user = tree
                    .assume_user()
                    .map_err(VesselError::agent("become the user"))?;
                marks.try_for_each(|one| mark(copy.as_fd(), one))?;
            }
        }
    }
    Ok(())
}

/// Adds the watches of an inotify instance. `group` is a cgroup of its system container.
fn instance(
    tree: &Tree,
    of: &OpenFile,
    instance: BorrowedFd<'_>,
    group: Option<&Path>,
    copy_of: &dyn Fn(u32) -> Result<OwnedFd, VesselError>,
) -> Result<(), VesselError> {
    let of_instance = |one: &&Watch| one.watch.file.get() == of.id();
    let mut watches: Vec<&Watch> = tree.watches.iter().filter(of_instance).collect();
    watches.sort_by_key(|one| one.watch.number.get());
    for one in watches {
        let deleted = deleted_file(&one.path).map(|id| match id {
            // Closing it reports what the last close on the source would.
            0 => {
                memory::memfd(c"pmig", false).map_err(VesselError::agent("create a file to watch"))
            }
            _ => copy_of(id),
        });
        let deleted = deleted.transpose()?;
        let mut watch = one.clone();
        if let Some(path) =
            group.and_then(|own| cgroup::restore::in_payload(path_of(&one.path), own))
        {
            watch.path = path.into_os_string().into_encoded_bytes();
        }
        let added = credentials::act(tree, || Ok(add(instance, &watch, deleted.as_ref())));
        added.map_err(VesselError::agent("become the user"))??;
    }
    match u32::try_from(of.file.special.get()) {
        Ok(next) if next != 0 => {
            let what = VesselError::agent("set the next watch descriptor");
            file::inotify_set_next(instance, next).map_err(what)
        }
        _ => Ok(()),
    }
}

fn display(path: &[u8]) -> String {
    String::from_utf8_lossy(path).into_owned()
}

/// Resolves the symlinks in a watched path, and checks that the file has the type `mode`.
fn place(kind: Kind, path: &[u8], mode: u32) -> Result<CString, VesselError> {
    if path.is_empty() {
        return Err(VesselError::Incomplete(kind));
    }
    let what = || VesselError::agent(format!("watch {}", display(path)));
    let found = symlinks::resolve(path, false).map_err(what())?;
    let found = CString::new(found).map_err(|error| what()(error.into()))?;
    let status = file::status_of_path(&found, false).map_err(what())?;
    match status.kind() == mode {
        true => Ok(found),
        false => Err(VesselError::FileDiffers {
            path: display(path),
            difference: "another kind of file".to_owned(),
        }),
    }
}

fn add(
    instance: BorrowedFd<'_>,
    one: &Watch,
    deleted: Option<&OwnedFd>,
) -> Result<(), VesselError> {
    let number = one.watch.number.get();
    let (path, follow) = match deleted {
        Some(file) => (
            CString::new(procfs::path::own_fd(file.as_raw_fd())).unwrap_or_default(),
            0,
        ),
        None => (
            place(Kind::InotifyWatch, &one.path, one.watch.mode.get())?,
            libc::IN_DONT_FOLLOW,
        ),
    };
    let what = || VesselError::agent(format!("watch {}", display(&one.path)));
    file::inotify_set_next(instance, number).map_err(what())?;
    let mask = one.watch.mask.get() | follow | libc::IN_MASK_CREATE;
    let given = file::inotify_watch(instance, &path, mask).map_err(what())?;
    match given == number {
        true => Ok(()),
        false => Err(VesselError::FileDiffers {
            path: display(&one.path),
            difference: format!("its watch descriptor is {given}, not {number}"),
        }),
    }
}

/// Adds a mark's event mask, then its ignore mask. An ignore mask that does not survive modification is cleared if the
/// file is open for writing, which the kernel treats as a modification.
fn mark(group: BorrowedFd<'_>, one: &Mark) -> Result<(), VesselError> {
    let path = place(Kind::FanotifyMark, &one.path, one.mark.mode.get())?;
    let flags = one.mark.flags.get();
    let how = libc::FAN_MARK_ADD | libc::FAN_MARK_DONT_FOLLOW | flags & MARK_EVICTABLE;
    let ignoring = match flags & MARK_IGNORE {
        0 => libc::FAN_MARK_IGNORED_MASK,
        new => new,
    };
    let ignoring = how | ignoring | flags & MARK_SURVIVES;
    for (how, mask) in [(how, one.mark.mask), (ignoring, one.mark.ignored)] {
        if mask.get() != 0 {
            let what = VesselError::agent(format!("watch {}", display(&one.path)));
            file::fanotify_mark(group, &path, how, mask.get()).map_err(what)?;
        }
    }
    Ok(())
}
