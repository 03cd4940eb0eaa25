// SPDX-License-Identifier: GPL-2.0
//! Selects the directories that are served to processes that can get no view of this host, since they have another home
//! node: working directories, and those of open data files.

use crate::homefs::expected;
use crate::homefs::select::new_export;
use crate::homefs::select::user_of;
use nix::fcntl::AtFlags;
use nix::fcntl::AT_FDCWD;
use nix::unistd::AccessFlags;
use pmig_core::obstacle::source;
use pmig_files::manifest;
use pmig_files::stale_copies::restore::stale_copies_of;
use pmig_files::trees::select as trees;
use pmig_files::trees::select::Origin;
use pmig_host::found::Found;
use pmig_host::paths::ancestor_directories;
use pmig_host::paths::is_below;
use pmig_host::paths::is_plain;
use pmig_host::paths::path_of;
use pmig_host::paths::split;
use pmig_image::error::io;
use pmig_image::error::CaptureError;
use pmig_image::file::OpenFile;
use pmig_image::homefs::HomefsImage;
use pmig_image::homefs::ServedDirectory;
use pmig_image::homefs::MAX_BYTES;
use pmig_image::homefs::MAX_DIRECTORIES;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_proto::HomeMode;
use pmig_proto::SurveyOptions;
use pmig_relay::files::FileUser;
use pmig_relay::program;
use pmig_sys::process;
use pmig_sys::setns;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;

/// Sets the image of a survey, if the processes `may_stay_tied`. Returns the notes.
pub(super) fn select(
    tree: &mut Tree,
    may_stay_tied: bool,
    options: &SurveyOptions,
) -> Result<Vec<Found>, CaptureError> {
    let (expected, inherited) = if options.is_unattended && tree.container.is_none() {
        (expected::directories(tree), expected::inherited(tree))
    } else {
        Default::default()
    };
    // A drained host is about to go away, and copies go on following their processes.
    let mut found =
        match may_stay_tied && options.serves_directories() && options.home == HomeMode::Auto {
            true => serve(tree, &(&expected | &inherited))?,
            false => Vec::new(),
        };
    let is_left = |path: &&Vec<u8>| {
        tree.homefs
            .image
            .as_ref()
            .is_none_or(|image| image.place_of(path).is_none())
    };
    found.extend(
        expected
            .iter()
            .filter(is_left)
            .map(|path| Found::new(&source::DIRECTORY_STAYS, path_of(path).display())),
    );
    Ok(found)
}

/// Sets the image for a first migration.
fn serve(tree: &mut Tree, expected: &BTreeSet<Vec<u8>>) -> Result<Vec<Found>, CaptureError> {
    let candidates = candidates(tree, expected);
    let first = tree.first().map_or(0, Image::host_pid);
    let stale = || stale_copies_of(first).map_err(io("read the record of stale copies"));
    if candidates.is_empty() || !stale()?.is_empty() || program::open().is_err() {
        return Ok(Vec::new());
    }
    let Some(user) = user_of(tree) else {
        return Ok(Vec::new());
    };
    set_image(tree, user, &candidates)
}

/// Serves those of the `candidates` that `user` can use on a FUSE mount.
fn set_image(
    tree: &mut Tree,
    user: FileUser,
    candidates: &BTreeSet<Vec<u8>>,
) -> Result<Vec<Found>, CaptureError> {
    let mut image = HomefsImage {
        export: new_export()?,
        home: None,
        user,
        directories: Vec::new(),
        has_locked: false,
        view: None,
    };
    let mut found = Vec::new();
    for path in candidates {
        if image.place_of(path).is_some() {
            continue;
        }
        let added = match objection(tree, &image.user, path) {
            Some(reason) => Err(reason),
            None => add(&mut image, path),
        };
        found.push(match added {
            Ok(()) => Found::at(&source::TIE_FILES, path_of(path), ""),
            Err(reason) => Found::at(&source::DIRECTORY_NOT_SERVED, path_of(path), reason),
        });
    }
    tree.homefs.image = Some(image).filter(|image| !image.directories.is_empty());
    Ok(found)
}

/// Returns the directories that only this host has, parents first. What is on tmpfs is copied instead.
fn candidates(tree: &Tree, expected: &BTreeSet<Vec<u8>>) -> BTreeSet<Vec<u8>> {
    let uses = tree.uses();
    let is_data = |of: &&OpenFile| {
        of.kind() == FileKind::Regular
            && !of.has(open::UNLINKED)
            && !uses.descriptors(of.id()).is_empty()
    };
    let data = tree.files.iter().filter(is_data);
    let mut all = trees::working_directories(tree);
    all.extend(expected.iter().map(Vec::as_slice));
    all.extend(data.filter_map(|of| Some(split(&of.path)?.0)));
    let is_own = |path: &&[u8]| {
        is_plain(path)
            && !trees::is_system(path, Origin::Working)
            && manifest::is_on_local_disk(path)
            && !trees::is_scratch(path)
    };
    all.into_iter().filter(is_own).map(<[u8]>::to_vec).collect()
}

/// Returns why the processes could not be restored on a FUSE mount of a directory.
fn objection(tree: &Tree, user: &FileUser, directory: &[u8]) -> Option<&'static str> {
    let is_in = |path: &[u8]| is_below(path, directory);
    let files: Vec<&OpenFile> = tree.files.iter().filter(|of| is_in(&of.path)).collect();
    let may_open = || {
        process::set_thread_groups(&user.groups)?;
        process::set_thread_effective_ids(user.uid, user.gid)?;
        let may =
            |path: &[u8], how| nix::unistd::faccessat(AT_FDCWD, path, how, AtFlags::AT_EACCESS);
        let is_denied = |of: &&OpenFile| {
            let mut how = AccessFlags::empty();
            how.set(AccessFlags::R_OK, of.has(open::READ));
            how.set(AccessFlags::W_OK, of.has(open::WRITE));
            may(of.path.as_slice(), how) == Err(nix::errno::Errno::EACCES)
        };
        Ok(
            may(directory, AccessFlags::R_OK | AccessFlags::X_OK).is_ok()
                && !files.iter().any(is_denied),
        )
    };
    let is_special = |of: &&OpenFile| {
        matches!(of.kind(), FileKind::Fifo | FileKind::MemoryDevice) || of.has(open::WRITE_LEASE)
    };
    // Each host would have its own copy of the pages. Locks show that other processes are expected, as by SQLite's WAL.
    let uses = tree.uses();
    let is_shared_memory = |of: &&OpenFile| {
        let mut same = files.iter().filter(|other| other.object() == of.object());
        uses.is_mapped_for_writing(of.id())
            && same.any(|own| own.has(open::LOCKED) || own.has(open::CONTENT_SHARED))
    };
    if files.iter().any(is_shared_memory) {
        Some("a file there is shared memory of several processes")
    } else if tree
        .unix_sockets
        .iter()
        .any(|end| is_in(tree.unix_path(end)))
    {
        Some("a unix socket is bound there")
    } else if tree.watches.iter().any(|one| is_in(&one.path)) {
        Some("it is watched")
    } else if files.iter().any(is_special) {
        Some("a FIFO, a device or a lease is in use there")
    } else if !setns::aside(may_open).unwrap_or(false) {
        Some("the user could not open it, or its open files, again")
    } else {
        None
    }
}

fn add(image: &mut HomefsImage, path: &[u8]) -> Result<(), &'static str> {
    let of =
        |path: &[u8]| fs::metadata(path_of(path)).map(|own| [own.mode(), own.uid(), own.gid()]);
    let components = ancestor_directories(path).into_iter().chain([path]).map(of);
    image.directories.push(ServedDirectory {
        index: image.directories.len() as u32,
        path: path.to_vec(),
        components: components
            .collect::<Result<_, _>>()
            .map_err(|_| "it is gone")?,
    });
    // The home node's address is added later.
    if image.directories.len() > MAX_DIRECTORIES || image.to_bytes().len() > MAX_BYTES / 2 {
        image.directories.pop();
        return Err("too many directories");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::ffi::OsStrExt;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    #[ignore = "needs root"]
    fn a_directory_that_the_user_could_not_open_again_is_a_risk(
    ) -> Result<(), Box<dyn std::error::Error>> {
        let directory = tempfile::tempdir()?;
        let candidates = [directory.path().as_os_str().as_bytes().to_vec()].into();
        for (mode, code) in [(0o755, "tie-files"), (0o700, "directory-not-served")] {
            fs::set_permissions(&directory, fs::Permissions::from_mode(mode))?;
            let user = FileUser {
                uid: 65534,
                gid: 65534,
                groups: Vec::new(),
            };
            let mut tree = Tree::from(Image::empty(7));
            let found = set_image(&mut tree, user, &candidates)?;
            assert_eq!(
                Vec::from_iter(found.iter().map(|found| found.obstacle.code)),
                [code]
            );
            assert_eq!(tree.homefs.image.is_some(), code == "tie-files");
        }
        Ok(())
    }
}
