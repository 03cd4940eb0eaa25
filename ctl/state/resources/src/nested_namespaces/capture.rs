// SPDX-License-Identifier: GPL-2.0
//! Captures mount and UTS namespaces that differ from those of the root process, such as those of services started by a
//! systemd in a container. Their mounts and file paths are recorded relative to the root process's mount namespace.

use crate::engine::cause;
use crate::mounts;
use crate::mounts::contents;
use crate::namespaces;
use pmig_files::held;
use pmig_files::host_path::host_path;
use pmig_host::paths::is_below;
use pmig_host::paths::path_of;
use pmig_host::view;
use pmig_host::view::NamespaceView;
use pmig_image::cause::Cause;
use pmig_image::file::OpenFile;
use pmig_image::mounts::MountPoint;
use pmig_image::nested_namespaces::numbers;
use pmig_image::nested_namespaces::SubNamespaceImage;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_sys::file;
use pmig_sys::file::Status;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::procfs::mountinfo;
use pmig_sys::procfs::mountinfo::MountInfo;
use pmig_wire::file::FileKind;
use pmig_wire::mount::MountSource;
use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::ffi::CString;
use std::io;

/// Captures the spaces. Admission refuses one that cannot be captured.
pub(crate) fn describe(tree: &mut Tree) {
    tree.spaces.clear();
    let Some(first) = tree.first() else { return };
    let (own, first) = (numbers(first), first.host_tid());
    let mut others: BTreeMap<(u32, u32), u32> = BTreeMap::new();
    for image in tree.processes.iter().filter(|image| image.is_alive()) {
        let numbers = numbers(image);
        if numbers != own {
            others.entry(numbers).or_insert(image.host_tid());
        }
    }
    let record = |cause: Cause, tree: &mut Tree, (mounts, names): (u32, u32)| {
        for inode in [mounts, names] {
            if inode != own.0 && inode != own.1 {
                cause::record(cause.clone(), tree, inode);
            }
        }
    };
    let mut captured = Vec::new();
    for (numbers, tid) in others {
        let other = (numbers.0 != own.0, numbers.1 != own.1);
        match space(tree, (first, tid), numbers, other) {
            Ok(space) => {
                tree.spaces.push(space);
                captured.push(numbers);
            }
            Err(cause) => record(cause, tree, numbers),
        }
    }
    if !tree.spaces.is_empty()
        && let Err(error) = translate(tree, first)
    {
        let cause = Cause::from(error);
        for numbers in captured {
            record(cause.clone(), tree, numbers);
        }
        tree.spaces.clear();
    }
}

fn space(
    tree: &Tree,
    (first, tid): (u32, u32),
    numbers: (u32, u32),
    (has_mounts, has_names): (bool, bool),
) -> Result<SubNamespaceImage, Cause> {
    let mut space = SubNamespaceImage::new(numbers);
    if has_names {
        namespaces::capture::require_same_owner(tree, tid, "uts")?;
        space.host_names = Some(namespaces::capture::host_names(tid)?);
    }
    if !has_mounts {
        return Ok(space);
    }
    namespaces::capture::require_same_owner(tree, tid, "mnt")?;
    let viewers = [(first, None), (tid, Some(numbers))];
    let [own, theirs] = viewers.map(|viewer| -> io::Result<_> {
        let mut all = mountinfo::of(&viewer.0.to_string())?;
        let inner = mounts::capture::take_inner(tree, viewer, &mut all);
        Ok((all, inner))
    });
    let ((own, _), (theirs, inner)) = (own?, theirs?);
    let mut all = mounts::capture::difference(&theirs, &own);
    mounts::capture::add_inner(&mut all, inner);
    let has_nodes =
        |one: &MountPoint| one.source == MountSource::Memory && !view::is_covered(&one.path);
    if all.iter().any(has_nodes) {
        let view = NamespaceView::of(tid, true)?;
        let _view = view.as_ref().map(NamespaceView::enter).transpose()?;
        for place in 0..all.len() {
            let Some(one) = all.get(place).filter(|one| has_nodes(one)) else {
                continue;
            };
            match contents::nodes(&all, one) {
                Ok(mut nodes) => space.nodes.append(&mut nodes),
                Err(odd) => refuse(&mut all, place, &odd),
            }
        }
    }
    space.mounts = all;
    Ok(space)
}

fn refuse(all: &mut [MountPoint], place: usize, odd: &str) {
    if let Some(one) = all.get_mut(place) {
        one.source = MountSource::Other;
        one.from = odd.as_bytes().to_vec();
    }
}

/// Returns the IDs of the files that the processes of a space use: open and mapped files, executables, directories.
fn files_of(tree: &Tree, place: usize) -> BTreeSet<u32> {
    let images = tree.processes.iter();
    let images = images.filter(|image| tree.space_of(image) == Some(place));
    let of = |image: &Image| {
        let tables = image.tables();
        let open = tables.flat_map(|table| table.descriptors);
        let open: Vec<u32> = open.map(|one| one.file.get()).collect();
        let mapped = image.vmas.iter().map(|one| one.file.get());
        let directories = image.directories();
        let directories = directories.flat_map(|own| [own.working, own.root]);
        let mut all: Vec<u32> = mapped.chain(directories).chain(open).collect();
        all.push(image.process.executable.get());
        all
    };
    images.flat_map(of).collect()
}

/// Rewrites the paths of files to those in the root process's mount namespace, in which the agents and the restore
/// helper work.
fn translate(tree: &mut Tree, first: u32) -> io::Result<()> {
    let own = mountinfo::of(&first.to_string())?;
    for place in 0..tree.spaces.len() {
        let images = tree.processes.iter();
        let mut images = images.filter(|image| tree.space_of(image) == Some(place));
        let Some(theirs) = images.next().map(|image| image.host_tid().to_string()) else {
            continue;
        };
        let theirs = mountinfo::of(&theirs)?;
        refuse_sockets(tree, place, (&theirs, &own));
        let found = other_names(tree, place, (&theirs, &own), first)?;
        for (id, path, odd) in found {
            let Some(of) = tree.file_mut(id) else {
                continue;
            };
            let before = std::mem::replace(&mut of.path, path);
            let Some(space) = tree.spaces.get_mut(place) else {
                continue;
            };
            if odd {
                // Other processes would open the FIFO by its original path.
                let around = space
                    .mounts
                    .iter()
                    .rposition(|one| is_below(&before, &one.path));
                refuse(
                    &mut space.mounts,
                    around.unwrap_or(0),
                    "a socket or a named pipe",
                );
            }
            space.paths.push((id, before));
        }
    }
    Ok(())
}

/// Marks mounts as unsupported that hold a bound unix socket at another path than the root process sees: sockets are
/// created in that process's mount namespace.
fn refuse_sockets(tree: &mut Tree, place: usize, (theirs, own): (&[MountInfo], &[MountInfo])) {
    let files = files_of(tree, place);
    let sockets = tree.unix_sockets.iter();
    let sockets = sockets.filter(|end| end.file.is_some() && files.contains(&end.id()));
    let is_elsewhere = |name: &&[u8]| translate_path(name, theirs, own).as_deref() != Some(*name);
    let names = sockets.map(|end| tree.unix_path(end));
    let names: Vec<Vec<u8>> = names.filter(is_elsewhere).map(<[u8]>::to_vec).collect();
    let Some(space) = tree.spaces.get_mut(place) else {
        return;
    };
    for name in names {
        let around = space
            .mounts
            .iter()
            .rposition(|one| is_below(&name, &one.path));
        refuse(&mut space.mounts, around.unwrap_or(0), "a unix socket");
    }
}

/// Returns the files of a space that have another path for the root process, as (file ID, that path, whether it is a
/// FIFO and so needs its original path).
fn other_names(
    tree: &Tree,
    place: usize,
    (theirs, own): (&[MountInfo], &[MountInfo]),
    first: u32,
) -> io::Result<Vec<(u32, Vec<u8>, bool)>> {
    let (uses, places) = (LazyCell::new(|| tree.uses()), held::places(tree));
    let status = |path: &[u8]| -> Option<Status> {
        let path = [procfs::path::root(first).as_bytes(), path].concat();
        file::status_of_path(&CString::new(path).ok()?, false).ok()
    };
    let other = |of: &OpenFile, found: Status| {
        let is_it = |path: &[u8]| {
            let there = status(path);
            there.is_some_and(|there| (there.device, there.inode) == (found.device, found.inode))
        };
        if is_it(&of.path) {
            return None;
        }
        let path = translate_path(&of.path, theirs, own).filter(|path| is_it(path))?;
        Some((of.id(), path, of.kind() == FileKind::Fifo))
    };
    let mut all = Vec::new();
    let used = files_of(tree, place)
        .into_iter()
        .filter_map(|id| tree.file(id));
    for of in used.filter(|of| of.path.starts_with(b"/")) {
        let found = held::hold(tree, &uses, &places, of).and_then(|held| held.status());
        all.extend(
            found
                .unless_unreadable()?
                .and_then(|found| other(of, found)),
        );
    }
    Ok(all)
}

/// Translates `path` from the mounts `theirs` to the mounts `own`.
fn translate_path(path: &[u8], theirs: &[MountInfo], own: &[MountInfo]) -> Option<Vec<u8>> {
    let (nearest, root) = mountinfo::locate(theirs, path_of(path))?;
    let file = MountInfo {
        root: root.into_os_string().into_encoded_bytes(),
        ..nearest.clone()
    };
    host_path(&file, own)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mount(id: u64, device: &str, root: &str, point: &str) -> MountInfo {
        MountInfo {
            id,
            parent: 1,
            device: device.to_owned(),
            root: root.into(),
            point: point.into(),
            options: Vec::new(),
            is_shared: false,
            follows: false,
            kind: "ext4".to_owned(),
            source: Vec::new(),
            file_system_options: Vec::new(),
        }
    }

    #[test]
    fn files_in_private_directories_are_found() {
        let own = [
            mount(1, "8:1", "/srv/box", "/"),
            mount(2, "0:5", "/", "/run"),
        ];
        let theirs = [
            mount(11, "8:1", "/srv/box", "/"),
            mount(12, "8:1", "/srv/box/tmp/systemd-private-x/tmp", "/tmp"),
            mount(13, "0:9", "/", "/dev"),
        ];
        let find = |path: &str| {
            let found = translate_path(path.as_bytes(), &theirs, &own);
            found.map(|path| String::from_utf8(path).expect("a path"))
        };
        let is = |path: &str| Some(path.to_owned());
        assert_eq!(find("/tmp/a/b"), is("/tmp/systemd-private-x/tmp/a/b"));
        assert_eq!(find("/tmp"), is("/tmp/systemd-private-x/tmp"));
        assert_eq!(find("/usr/bin/a"), is("/usr/bin/a"));
        assert_eq!(find("/dev/null"), None);
    }
}
