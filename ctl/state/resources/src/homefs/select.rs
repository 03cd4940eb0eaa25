// SPDX-License-Identifier: GPL-2.0
//! Decides whether processes visit, and so keep the files of their home node, or emigrate.

use crate::homefs::capture;
use crate::homefs::directories;
use crate::homefs::intercept;
use crate::shares::table;
use crate::ties::capture::may_have_ties;
use pmig_core::obstacle::source;
use pmig_files::manifest;
use pmig_files::stale_copies::restore::stale_copies_of;
use pmig_files::trees::select::working_directories;
use pmig_host::found::Found;
use pmig_host::namespaces::HostNamespaces;
use pmig_host::paths::is_plain;
use pmig_host::paths::path_of;
use pmig_image::error::io;
use pmig_image::error::CaptureError;
use pmig_image::file::OpenFile;
use pmig_image::homefs::is_system;
use pmig_image::homefs::HomefsImage;
use pmig_image::homefs::View;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_proto::HomeMode;
use pmig_proto::MigrationId;
use pmig_proto::SurveyOptions;
use pmig_relay::files::FileUser;
use pmig_relay::files::MAX_VOLATILE_BYTES;
use pmig_relay::files::VOLATILE;
use pmig_relay::program;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use std::collections::HashMap;
use std::ffi::CString;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// What [`source::TIE_FILES`] calls the files of a view.
const VIEW: &str = "every path outside the operating system";

/// Sets the image of a survey, and returns the notes and refusals. `copies_files` stands for `--copy-files`.
///
/// The calling thread must be in the host's mount namespace, and the ties must have been found.
pub fn select(
    tree: &mut Tree,
    copies_files: bool,
    options: &SurveyOptions,
) -> Result<Vec<Found>, CaptureError> {
    let mut found = choose(tree, copies_files, options)?;
    // These ask for the destination's files.
    let emigrates =
        copies_files || matches!(options.requested_home, HomeMode::Never | HomeMode::Sever);
    if (options.is_checkpoint || !emigrates) && capture::is_severed(tree)? {
        found.push(Found::process(&source::SERVED_SEVERED));
    }
    Ok(found)
}

fn choose(
    tree: &mut Tree,
    copies_files: bool,
    options: &SurveyOptions,
) -> Result<Vec<Found>, CaptureError> {
    let is_plain = may_have_ties(tree, options.home) && has_hosts_ipc(tree);
    if let Some((image, is_linked)) = capture::served(tree)? {
        return Ok(go_on(tree, (image, is_linked), is_plain, options));
    }
    // Its home node has given it no view, and this host is not its home.
    let without_view = options.without_view || tree.ties.is_continued;
    let is_possible = is_plain && !without_view && program::open().is_ok();
    if options.home == HomeMode::Always && !is_possible {
        let reason = match () {
            () if options.without_view => "the destination is reached by ssh",
            () if without_view => "it has another home node",
            () if is_plain => "this host lacks pmig-relay",
            () => "it is a service or a container, or has namespaces or an AppArmor profile",
        };
        return Ok(vec![refusal("the process", reason)]);
    }
    if without_view {
        return directories::select(tree, is_plain && !copies_files, options);
    }
    let visits = match options.home {
        _ if !is_possible || options.is_checkpoint => false,
        HomeMode::Always | HomeMode::Temporary => true,
        HomeMode::Auto if !copies_files && !has_copies(tree)? => {
            let has_ties = tree.ties.image.iter().any(|image| !image.state.is_severed);
            options.is_unattended || has_ties || uses_local_files(tree)
        }
        _ => false,
    };
    match visits {
        true => visit(tree, options),
        false => Ok(Vec::new()),
    }
}

/// Returns an obstacle for each working directory that processes would lose: a refusal if they were told to emigrate, and
/// otherwise a risk. The trees that are copied must be known. systemd and podman make the directories of their own.
pub fn lost_directories(tree: &Tree, copies_files: bool, options: &SurveyOptions) -> Vec<Found> {
    if tree.is_managed() || tree.has_other_root() {
        return Vec::new();
    }
    let is_told = match options.home {
        HomeMode::Never | HomeMode::Drain => true,
        HomeMode::Auto => copies_files,
        _ => false,
    };
    let obstacle = match is_told && !options.without_view && tree.homefs.image.is_none() {
        true => &source::DIRECTORY_LOST,
        false => &source::DIRECTORY_STAYS,
    };
    let is_kept = |path: &[u8]| {
        tree.is_private(path) || tree.copied.contains(path) || tree.homefs.serves(path)
    };
    let lost = working_directories(tree).into_iter();
    lost.filter(|path| !is_kept(path) && is_local(path))
        .map(|path| Found::at(obstacle, path_of(path), ""))
        .collect()
}

/// Keeps what processes see of their home node, if the destination can.
fn go_on(
    tree: &mut Tree,
    (image, is_linked): (HomefsImage, bool),
    is_plain: bool,
    options: &SurveyOptions,
) -> Vec<Found> {
    let is_possible = match image.view {
        // It names the files by their paths, which are the home node's.
        Some(_) if options.is_checkpoint && is_linked => return Vec::new(),
        Some(_) => is_plain && !options.without_view,
        None => is_plain && options.serves_directories(),
    };
    let obstacle = match (is_possible, is_linked) {
        (false, _) => &source::SERVED_DIRECTORY,
        (true, false) => &source::SERVED_UNREACHABLE,
        (true, true) => &source::TIE_FILES,
    };
    let all = image.directories.iter();
    let found = all.map(|one| match image.view {
        Some(_) => Found::new(obstacle, VIEW),
        None => Found::at(obstacle, path_of(&one.path), ""),
    });
    let found = found.collect();
    tree.homefs.image = is_possible.then_some(image);
    found
}

fn has_hosts_ipc(tree: &Tree) -> bool {
    let mut all = tree.processes.iter();
    all.all(|image| image.namespaces.ipc.get() == HostNamespaces::own().ipc)
}

/// Returns whether files follow the processes since they have emigrated. Those on the earlier hosts are stale.
fn has_copies(tree: &Tree) -> Result<bool, CaptureError> {
    let first = tree.first().map_or(0, Image::host_pid);
    let all = stale_copies_of(first).map_err(io("read the record of stale copies"))?;
    Ok(all.iter().any(|one| !is_system(&one.path)))
}

/// Returns whether only this host has a path.
fn is_local(path: &[u8]) -> bool {
    is_plain(path)
        && !is_system(path)
        && CString::new(path).is_ok_and(|path| !manifest::is_elsewhere(&path))
}

/// Returns whether only this host has a working directory or an open data file of the processes.
fn uses_local_files(tree: &Tree) -> bool {
    let uses = tree.uses();
    let is_data = |of: &&OpenFile| {
        of.kind() == FileKind::Regular
            && !of.has(open::UNLINKED)
            && !uses.descriptors(of.id()).is_empty()
    };
    let data = tree
        .files
        .iter()
        .filter(is_data)
        .map(|of| of.path.as_slice());
    working_directories(tree)
        .into_iter()
        .chain(data)
        .any(is_local)
}

pub(super) fn refusal(object: impl std::fmt::Display, reason: &str) -> Found {
    Found::new(&source::VISIT_IMPOSSIBLE, format!("{object} ({reason})"))
}

/// Returns the rights for the server: those of all processes, or root's if the first is root's.
pub(super) fn user_of(tree: &Tree) -> Option<FileUser> {
    let of = |image: &Image| {
        let own = image.threads.first()?.credentials.as_ref()?;
        let (uid, gid) = image.file_user();
        let groups = own.groups.clone();
        Some(FileUser { uid, gid, groups })
    };
    let mut all = tree.processes.iter().filter_map(of);
    let first = all.next()?;
    (first.uid == 0 || all.all(|other| other == first)).then_some(first)
}

pub(super) fn new_export() -> Result<MigrationId, CaptureError> {
    let id = MigrationId::random().map_err(std::io::Error::other);
    id.map_err(io("name the file server"))
}

/// Returns whether the file server of the user `uid` restores a file that a reboot destroys.
fn is_restored(of: &OpenFile, uid: u32) -> bool {
    if of.has(open::UNLINKED) {
        return of.kind() == FileKind::Regular;
    }
    let path = path_of(&of.path);
    VOLATILE.map(Path::new).into_iter().any(|top| {
        let mut below = path.ancestors().take_while(|one| *one != top);
        let device = top.metadata().ok().map(|own| own.dev());
        path.starts_with(top)
            && below.all(|one| {
                one.metadata()
                    .is_ok_and(|own| own.uid() == uid && Some(own.dev()) == device)
            })
    })
}

/// Sets the image for a first migration.
fn visit(tree: &mut Tree, options: &SurveyOptions) -> Result<Vec<Found>, CaptureError> {
    let Some(user) = user_of(tree) else {
        return Ok(vec![refusal(
            "the tree",
            "its processes have different users or groups",
        )]);
    };
    let view = View {
        network: table::own().map_err(io("list the mounts"))?,
        is_temporary: options.home == HomeMode::Temporary,
        is_confined: false,
        serves_shm: true,
        pids: intercept::other_pids(tree, user.uid).map_err(io("list the processes"))?,
    };
    let (uid, mut sizes) = (user.uid, HashMap::new());
    let image = HomefsImage::of_view(new_export()?, user, view);
    let Some(image) = image else {
        return Ok(vec![refusal(
            "the process",
            "this host has too many network file systems",
        )]);
    };
    tree.homefs.image = Some(image);
    let mut found = vec![Found::new(&source::TIE_FILES, VIEW)];
    let uses = tree.uses();
    let working = working_directories(tree);
    for of in tree.files.iter().filter(|of| tree.homefs.serves(&of.path)) {
        let is_data = !uses.descriptors(of.id()).is_empty() || working.contains(&of.path[..]);
        let reason = match of.kind() {
            FileKind::MemoryDevice => "devices are not served",
            _ if of.has(open::WRITE_LEASE) => "leases are not served",
            _ if of.has(open::HUGE_PAGES) => "huge pages are not served",
            _ if of.has(open::CONTENT_SHARED) && uses.is_mapped_for_writing(of.id()) => {
                "it is shared memory of other processes"
            }
            FileKind::Regular | FileKind::Directory
                if options.home == HomeMode::Temporary && is_data =>
            {
                if !of.has(open::UNLINKED) && !manifest::is_on_tmpfs(&of.path) {
                    continue;
                }
                sizes.insert(of.object(), of.file.size.get());
                match is_restored(of, uid) {
                    false => "it would not outlive the reboot",
                    true if sizes.values().copied().fold(0, u64::saturating_add)
                        > MAX_VOLATILE_BYTES =>
                    {
                        "too much temporary data to keep through the reboot"
                    }
                    true => continue,
                }
            }
            _ => continue,
        };
        found.push(refusal(of.display(), reason));
    }
    Ok(found)
}
