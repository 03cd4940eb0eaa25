// SPDX-License-Identifier: GPL-2.0
//! Decides for each file in the source's manifest whether it is already here, is created, replaces another, or is
//! refused.

use crate::digests;
use crate::identity;
use crate::identity::Difference;
use crate::manifest::is_on_tmpfs;
use crate::stale_copies::restore::is_stale;
use crate::trees::restore::TreePlan;
use crate::undo_log::files::Stamp;
use nix::sys::memfd;
use nix::sys::statfs::statfs;
use nix::sys::statfs::HUGETLBFS_MAGIC;
use pmig_core::obstacle::destination;
use pmig_core::obstacle::Obstacle;
use pmig_host::paths::ancestor_directories;
use pmig_host::paths::split;
use pmig_host::report::Report;
use pmig_host::symlinks;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::file::OpenFile;
use pmig_image::filesync::ManifestEntry;
use pmig_image::hugetlb::HugetlbImage;
use pmig_image::process;
use pmig_image::tree::Tree;
use pmig_sys::file;
use pmig_sys::file::Status;
use pmig_sys::xattr;
use pmig_wire::file::FileKind;
use pmig_wire::ghost_files::CONTENTS_REPLACES;
use pmig_wire::ghost_files::CONTENTS_UNTRACED;
use pmig_wire::ghost_files::CONTENTS_YIELDS;
use pmig_wire::mm::vma;
use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::collections::HashSet;
use std::ffi::CString;
use std::fs::File;
use std::fs::OpenOptions;
use std::io;
use std::io::ErrorKind;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Attributes that prevent replacing a file: immutable, append-only, mount root.
const FIXED: u64 =
    (libc::STATX_ATTR_IMMUTABLE | libc::STATX_ATTR_APPEND | libc::STATX_ATTR_MOUNT_ROOT) as u64;

/// The reason why equal size and mtime do not prove that two files are equal.
pub const UNTRACED: &str = "writes through its mapping may not update its mtime";

/// The decision for a file in the manifest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The same file is already here.
    Same(Status),
    /// It is created.
    Made,
    /// It replaces the file with this status. The text describes the difference.
    Replaces(Status, String),
    /// It is refused with this obstacle and detail.
    Refused(&'static Obstacle, String),
}

/// Decides what happens to a file in the manifest.
pub(crate) fn judge(tree: &Tree, offer: &ManifestEntry<'_>) -> Verdict {
    let is_lost = || symlinks::is_foreign(missing_ancestors(&offer.first.path).1, true);
    match compare(tree, offer) {
        Verdict::Made | Verdict::Replaces(..) if is_lost() => {
            Verdict::Refused(&destination::FILE_PERMISSION, symlinks::FOREIGN.to_owned())
        }
        verdict => verdict,
    }
}

/// Compares a file in the manifest with the local file at its path.
fn compare(tree: &Tree, offer: &ManifestEntry<'_>) -> Verdict {
    let of = offer.first;
    let refused = |obstacle, text: &str| Verdict::Refused(obstacle, text.to_owned());
    let Ok(path) = CString::new(of.path.clone()) else {
        return refused(&destination::FILE_MISSING, "");
    };
    let status = match file::status_of_path(&path, false) {
        Ok(status) => status,
        Err(error) if error.kind() == ErrorKind::NotFound => return Verdict::Made,
        Err(error) if error.kind() == ErrorKind::NotADirectory => {
            return refused(
                &destination::FILE_KIND_DIFFERS,
                "a path component is not a directory",
            );
        }
        Err(error) => return refused(&destination::FILE_PERMISSION, &error.to_string()),
    };
    let open = || {
        OpenOptions::new()
            .read(true)
            .custom_flags(libc::O_NONBLOCK | libc::O_NOFOLLOW)
            .open(Path::new(std::ffi::OsStr::from_bytes(&of.path)))
    };
    // A stale copy of the tree's own file is older, whatever the clocks of the hosts say.
    let is_left = || is_stale(tree, &of.path, &Stamp::from(&status));
    let yields = || offer.contents.flags.get() & CONTENTS_YIELDS != 0 && !is_left();
    let may_replace = offer.contents.flags.get() & CONTENTS_REPLACES != 0;
    let is_installed = || tree.installed.mark(of.id()).is_some() && !tree.copied.contains(&of.path);
    // Writable files are compared too: one that differs at this point is copied.
    match identity::differs_in(tree, of, &status, CaptureMode::Frozen, open) {
        None if offer.contents.flags.get() & CONTENTS_UNTRACED != 0 => match yields() {
            true => refused(&destination::FILE_DIFFERS, UNTRACED),
            false => Verdict::Replaces(status, UNTRACED.to_owned()),
        },
        // A mapping that is gone again may have changed it since it was here.
        None if is_left()
            && is_on_tmpfs(&of.path)
            && offer.group.iter().any(|of| of.is_writable()) =>
        {
            Verdict::Replaces(status, UNTRACED.to_owned())
        }
        // The block deltas compare it. Any other such file is reported with those that are not offered.
        None if (of.is_writable() || is_left() || may_replace && !is_installed())
            && identity::has_same_contents(tree, of, &status, open).is_none() =>
        {
            match yields() {
                true => refused(&destination::FILE_DIFFERS, digests::UNVERIFIED),
                // It may be this host's own, and is not older.
                false if tree.is_closed_in_copied_tree(of) && !is_left() && !may_replace => {
                    refused(&destination::FILE_UNVERIFIED, digests::UNVERIFIED)
                }
                false => Verdict::Replaces(status, digests::UNVERIFIED.to_owned()),
            }
        }
        None => Verdict::Same(status),
        Some(Difference::Kind(text)) => refused(&destination::FILE_KIND_DIFFERS, &text),
        Some(Difference::Build(text)) => refused(&destination::BUILD_DIFFERS, &text),
        Some(Difference::Content(text)) if yields() || is_installed() => {
            refused(&destination::FILE_DIFFERS, &text)
        }
        Some(Difference::Content(text)) => {
            let (here, there) = (
                (status.mtime_seconds, status.mtime_nanoseconds),
                (of.file.mtime_seconds.get(), of.file.mtime_nanoseconds.get()),
            );
            let is_older = here < there || is_left();
            if status.attributes & FIXED != 0 {
                refused(&destination::FILE_PERMISSION, "it cannot be replaced")
            } else if is_older || may_replace {
                Verdict::Replaces(status, text)
            } else {
                refused(&destination::FILE_NEWER, &text)
            }
        }
    }
}

/// Returns the missing ancestors of `path`, from the root down, and the deepest existing one.
pub fn missing_ancestors(path: &[u8]) -> (Vec<&[u8]>, &[u8]) {
    let exists =
        |way: &[u8]| CString::new(way).is_ok_and(|way| file::status_of_path(&way, true).is_ok());
    let ways = ancestor_directories(path);
    let here = ways.iter().take_while(|way| exists(way)).count();
    let last = here.checked_sub(1).and_then(|index| ways.get(index));
    let last = last.copied().unwrap_or(b"/");
    (ways.get(here..).unwrap_or_default().to_vec(), last)
}

/// What [`check`] found.
#[derive(Debug, Default)]
pub struct Plan {
    /// Open files that need no further checks.
    pub judged: HashSet<u32>,
    /// Directories to create.
    pub directories: BTreeSet<Vec<u8>>,
    /// Bytes of space needed, by an existing directory of the file system.
    pub needs: BTreeMap<Vec<u8>, u64>,
}

/// Reports the decisions for the files in the manifest.
pub fn check(tree: &Tree, capture_mode: CaptureMode, report: &mut Report) -> Plan {
    let mut plan = Plan::default();
    let uses = LazyCell::new(|| tree.uses());
    let mut trees = TreePlan::new(tree);
    if capture_mode == CaptureMode::Running {
        trees.refuse_mixtures();
    }
    for found in &trees.findings {
        report.push(found.clone());
    }
    let described: HashSet<&[u8]> = tree.ways.iter().map(|one| one.path.as_slice()).collect();
    for offer in tree.offered() {
        let Some(verdict) = trees.judge(&offer) else {
            continue;
        };
        // One note of the source covers the closed files of a tree, and their directories.
        let is_covered = verdict == Verdict::Made && tree.is_closed_in_copied_tree(offer.first);
        let path = &offer.first.path;
        let (obstacle, detail) = match verdict {
            Verdict::Same(_) => continue,
            Verdict::Made => (&destination::FILE_COPIED, String::new()),
            Verdict::Replaces(_, text) => (&destination::FILE_REPLACED, text),
            Verdict::Refused(obstacle, text) => (obstacle, text),
        };
        plan.judged.extend(offer.group.iter().map(|of| of.id()));
        // Files in private mounts concern no other process, so they get no note.
        if obstacle.refuses() || !(is_covered || tree.is_private(&offer.first.path)) {
            report.add_at(obstacle, path, detail);
        }
        if obstacle.refuses() {
            continue;
        }
        let (missing, last) = missing_ancestors(&offer.first.path);
        if let Some(odd) = missing.iter().find(|way| !described.contains(**way)) {
            report.add_at(&destination::FILE_MISSING, odd, "");
        }
        for way in missing.into_iter().filter(|_| !is_covered) {
            if plan.directories.insert(way.to_vec()) {
                report.add_at(&destination::DIRECTORY_MADE, way, "");
            }
        }
        let executed = offer.group.iter().any(|of| {
            let runs = |image: &process::Image| image.process.executable.get() == of.id();
            let code = |flags: u64| flags & vma::EXEC != 0;
            let mut mappings = uses.vmas(of.id()).iter();
            tree.processes.iter().any(runs) || mappings.any(|(_, one)| code(one.flags.get()))
        });
        let directory = CString::new(last).unwrap_or_default();
        let mount = file::mount_flags(&directory).unwrap_or_default();
        if mount.read_only {
            report.add_at(&destination::FILE_PERMISSION, path, "mounted read-only");
        } else if executed && mount.no_exec {
            report.add_at(&destination::FILE_PERMISSION, path, "mounted noexec");
        } else if let Some(huge) = tree.huge_file(offer.first.id()) {
            check_hugetlbfs(offer.first, huge, report);
        } else if capture_mode == CaptureMode::Running {
            // After the freeze, the initial copy has already taken its space.
            let need = plan.needs.entry(last.to_vec()).or_default();
            *need = need.saturating_add(offer.contents.bytes.get());
        }
    }
    let missing = trees.missing.iter().map(|path| path.to_vec());
    plan.directories.extend(missing);
    for (path, _) in trees.fate().removed {
        report.add_at(&destination::FILE_REMOVED, &path, "");
    }
    attributes(tree, &plan, report);
    plan
}

/// Checks that the extended attributes of new files can be set, by trying them on an unnamed file.
fn attributes(tree: &Tree, plan: &Plan, report: &mut Report) {
    let made = tree.made().into_iter();
    let offers = tree.offered().into_iter().map(|offer| offer.group);
    let copied = offers.filter(|group| group.iter().any(|of| plan.judged.contains(&of.id())));
    for group in made.chain(copied) {
        let Some(first) = group.first() else { continue };
        let mut own = group.iter().flat_map(|of| tree.attributes_of(of.id()));
        let Some(some) = own.next() else { continue };
        let scratch = match first.kind() {
            FileKind::Memfd => memory(),
            _ => unnamed(&first.path),
        };
        let Some(scratch) = scratch else {
            // The directory is checked elsewhere, and some file systems do not support `O_TMPFILE`.
            continue;
        };
        for (name, value) in std::iter::once(some).chain(own) {
            let c_name = CString::new(name).unwrap_or_default();
            if let Err(error) = xattr::set(scratch.as_fd(), &c_name, value) {
                let name = String::from_utf8_lossy(name);
                let text = format!("{name} of {} ({error})", first.display());
                report.add(&destination::ATTRIBUTE_UNSUPPORTED, text);
            }
        }
    }
}

fn memory() -> Option<File> {
    let flags = memfd::MFdFlags::MFD_CLOEXEC;
    memfd::memfd_create(c"pmig", flags).ok().map(File::from)
}

/// Opens an `O_TMPFILE` file on the file system where `path` will be.
fn unnamed(path: &[u8]) -> Option<File> {
    let (directory, _) = split(path)?;
    let (missing, last) = missing_ancestors(path);
    let directory = if missing.is_empty() { directory } else { last };
    OpenOptions::new()
        .write(true)
        .mode(0o600)
        .custom_flags(libc::O_TMPFILE)
        .open(Path::new(std::ffi::OsStr::from_bytes(directory)))
        .ok()
}

/// Opens a local file for inspection, without blocking.
pub fn look(path: &[u8]) -> io::Result<File> {
    look_with(Path::new(std::ffi::OsStr::from_bytes(path)), libc::O_NOCTTY)
}

/// Like [`look`], with further `flags`. If the caller may, it leaves the atime, which is the [seal](crate::stale_copies::seal) of a
/// stale copy.
pub(crate) fn look_with(path: &Path, flags: i32) -> io::Result<File> {
    let open = |flags| {
        OpenOptions::new()
            .read(true)
            .custom_flags(flags | libc::O_NONBLOCK)
            .open(path)
    };
    match open(flags | libc::O_NOATIME) {
        Err(error) if error.raw_os_error() == Some(libc::EPERM) => open(flags),
        opened => opened,
    }
}

/// Reports a file whose directory is not on a hugetlbfs with its page size.
pub fn check_hugetlbfs(of: &OpenFile, huge: &HugetlbImage, report: &mut Report) {
    if !has_pages(of, huge.page_size()) {
        let kilobytes = huge.page_size() >> 10;
        let text = format!("no hugetlbfs of {kilobytes} KiB");
        report.add_at(&destination::DIRECTORY_MISSING, &of.path, text);
    }
}

/// Returns whether the file's directory is on a hugetlbfs with this page size.
fn has_pages(of: &OpenFile, size: u64) -> bool {
    let directory = split(&of.path).and_then(|(directory, _)| CString::new(directory).ok());
    let found = directory.and_then(|directory| statfs(directory.as_c_str()).ok());
    found.is_some_and(|found| {
        found.filesystem_type() == HUGETLBFS_MAGIC && found.block_size() as u64 == size
    })
}
