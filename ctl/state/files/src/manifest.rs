// SPDX-License-Identifier: GPL-2.0
//! Builds the file manifest: the files offered to a destination that may lack them or have an older version.

use crate::build_ids;
use crate::held;
use crate::held::HeldFile;
use nix::sys::statfs;
use pmig_host::file_systems::SHARED;
use pmig_host::paths::ancestor_directories;
use pmig_host::paths::path_of;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::data::is_replicated;
use pmig_image::error::io;
use pmig_image::error::CaptureError;
use pmig_image::file::OpenFile;
use pmig_image::file_rules;
use pmig_image::filesync::AncestorDirectory;
use pmig_image::tree::Tree;
use pmig_proto::CopyMode;
use pmig_sys::file;
use pmig_sys::file::Status;
use pmig_sys::gone::UnlessGone;
use pmig_wire::file::open;
use pmig_wire::filesync::Directory;
use pmig_wire::ghost_files::Contents;
use pmig_wire::ghost_files::CONTENTS_OFFERED;
use pmig_wire::ghost_files::CONTENTS_REPLACES;
use pmig_wire::ghost_files::CONTENTS_UNTRACED;
use pmig_wire::ghost_files::CONTENTS_YIELDS;
use std::collections::BTreeMap;
use std::collections::HashMap;
use std::collections::HashSet;
use std::ffi::CString;
use zerocopy::FromZeros;

/// `TMPFS_MAGIC`. Only the first write to a mapped page updates the timestamps: tmpfs has no writeback that would
/// write-protect the page again (`fault_dirty_shared_page()`, mm/memory.c).
const TMPFS: u64 = 0x0102_1994;
/// Writes to mapped huge pages never update the timestamps.
const HUGETLBFS_MAGIC: u64 = libc::HUGETLBFS_MAGIC as u64;

/// The `statx` attributes of `chattr +i` and `+a`.
pub const PROTECTED: u64 = (libc::STATX_ATTR_IMMUTABLE | libc::STATX_ATTR_APPEND) as u64;

/// `statx` attributes that a copy would lose: immutable, append-only, encrypted, verity.
pub const SPECIAL: u64 = (libc::STATX_ATTR_IMMUTABLE
    | libc::STATX_ATTR_APPEND
    | libc::STATX_ATTR_ENCRYPTED
    | libc::STATX_ATTR_VERITY) as u64;

/// Offers all regular files that are used under one path and are not on a shared file system. Files with a write lease
/// are skipped, because reading them would break it.
pub fn describe(
    tree: &mut Tree,
    mode: CopyMode,
    capture_mode: CaptureMode,
) -> Result<(), CaptureError> {
    let (mut offered, mut directories) = (Vec::new(), BTreeMap::new());
    let known = tree.remnants.iter().map(|one| one.path.clone());
    let known: HashSet<Vec<u8>> = known.collect();
    let written = tree
        .files
        .iter()
        .filter(|of| tree.copied.is_checkpoint && of.is_writable());
    let written: HashSet<_> = written.map(OpenFile::object).collect();
    let owner = tree.owner_of_copies().map(|user| user.uid);
    for (of, link, is_mapped) in candidates(tree) {
        let found = inspect(of, &link, capture_mode);
        let Some((status, kind)) = found.map_err(io(format!("inspect {}", of.display())))? else {
            continue;
        };
        // A checkpoint puts these back in place, so they keep their attributes.
        if status.attributes & SPECIAL != 0 && !written.contains(&of.object()) {
            continue;
        }
        // A copy would stop being shared with outside processes that have the file open. A file that migrated before
        // migrates again.
        let is_own =
            (kind == Some(TMPFS) && !of.has(open::CONTENT_SHARED)) || tree.is_private(&of.path);
        let follows = known.contains(&of.path) || tree.copied.contains(&of.path);
        let is_wanted = mode != CopyMode::Memory && owner.is_none_or(|uid| uid == status.uid);
        let migrates = (is_wanted || is_own || follows) && !may_be_shared(kind);
        let is_saved = tree
            .copied
            .root_of(&of.path)
            .is_some_and(|root| root.is_shared);
        if !migrates && !is_saved && !written.contains(&of.object()) {
            continue;
        }
        let has_huge_pages = kind == Some(HUGETLBFS_MAGIC);
        if has_huge_pages && !of.has(open::HUGE_PAGES) {
            // The file is not open, so its populated ranges are unknown.
            continue;
        }
        let is_untraced = has_huge_pages || (is_mapped && kind == Some(TMPFS));
        let ways = ancestor_directories(&of.path);
        // Otherwise a missing directory means a missing mount, or that the job's closed files are missing too.
        let may_create = migrates || of.path.starts_with(b"/tmp/");
        for way in ways.into_iter().filter(|_| may_create) {
            if !directories.contains_key(way) {
                let Some(directory) = directory_record(way) else {
                    continue;
                };
                directories.insert(way.to_vec(), directory);
            }
        }
        let is_newer = tree.is_layered(&of.path);
        let mode = match file_rules::runtime_file(tree, &of.path) {
            _ if is_newer => CopyMode::Replace,
            Some(file) if file.is_contested && of.has(open::FOLLOWS) => CopyMode::Memory,
            // The service does not run on the destination, so what that has is stale.
            Some(file) if !file.is_contested => CopyMode::Replace,
            _ => mode,
        };
        let mut record = contents(of, &status, mode);
        if is_untraced {
            record.flags.set(record.flags.get() | CONTENTS_UNTRACED);
        }
        offered.push(record);
    }
    tree.contents.extend(offered);
    tree.contents.sort_by_key(|one| one.file.get());
    // Sorting by path puts parents first.
    tree.ways = directories
        .into_iter()
        .map(|(path, directory)| AncestorDirectory { directory, path })
        .collect();
    Ok(())
}

/// Returns the status of a file and the type of its file system, or `None` if it is gone.
fn inspect(
    of: &OpenFile,
    link: &str,
    mode: CaptureMode,
) -> std::io::Result<Option<(Status, Option<u64>)>> {
    let held = match held::unless_closed(HeldFile::open(of, link), mode)? {
        // A process has closed the file meanwhile, and may reopen it.
        None => HeldFile::at(path_of(&of.path)).unless_gone()?,
        held => held,
    };
    let Some(held) = held else {
        return Ok(None);
    };
    let status = held::unless_closed(held.status(), mode)?;
    Ok(status.map(|status| (status, file_system(&held.path()))))
}

/// Returns one open file for each inode that might be offered, with its procfs link and whether it is mapped for
/// writing.
fn candidates(tree: &Tree) -> Vec<(&OpenFile, String, bool)> {
    let (uses, places) = (tree.uses(), held::places(tree));
    let executables = build_ids::executables(tree);
    // A running process may unlink a file between the inspections of two of its open files. It cannot be both a ghost
    // file and offered.
    let deleted = tree.files.iter().filter(|of| of.is_deleted());
    let deleted: HashSet<_> = deleted.map(OpenFile::object).collect();
    let is_needed = |of: &&OpenFile| {
        of.can_be_offered()
            && !tree.homefs.serves(&of.path)
            && !is_replicated(tree, &of.path)
            && !deleted.contains(&of.object())
            && !tree.installed.is_deleted(of.id())
            && !of.has(open::WRITE_LEASE)
            && !file_rules::stays(tree, of.id())
            && (executables.contains(&of.id()) || uses.any(of.id()) || of.has(open::FOLLOWS))
    };
    let mut first: HashMap<_, &OpenFile> = HashMap::new();
    let (mut several, mut mapped) = (HashSet::new(), HashSet::new());
    for of in tree.files.iter().filter(is_needed) {
        if uses.is_mapped_for_writing(of.id()) {
            mapped.insert(of.object());
        }
        let one = first.entry(of.object()).or_insert(of);
        if one.path != of.path {
            // Copying both paths would split one inode into two.
            several.insert(of.object());
        }
    }
    let mut found: Vec<&OpenFile> = first.into_values().collect();
    found.retain(|of| !several.contains(&of.object()));
    found.sort_by_key(|of| of.id());
    found
        .into_iter()
        .filter_map(|of| {
            let link = held::link(tree, &uses, &places, of)?;
            Some((of, link, mapped.contains(&of.object())))
        })
        .collect()
}

/// Returns the `statfs(2)` magic number of the file system that holds `path`.
fn file_system(path: &CString) -> Option<u64> {
    let found = statfs::statfs(path.as_c_str()).ok()?;
    Some(found.filesystem_type().0 as u64)
}

/// Returns whether other hosts may share the file system that holds `path`, or its type is unknown.
pub fn is_elsewhere(path: &CString) -> bool {
    may_be_shared(file_system(path))
}

/// A file that is missing on a shared file system is a mistake that a copy would only hide.
fn may_be_shared(file_system: Option<u64>) -> bool {
    file_system.is_none_or(|kind| SHARED.contains(&kind))
}

/// Returns whether `path` is on tmpfs.
pub fn is_on_tmpfs(path: &[u8]) -> bool {
    file_system(&CString::new(path).unwrap_or_default()) == Some(TMPFS)
}

/// Returns whether `path` is on a file system that only this host can have mounted, other than one in memory. One of
/// an unknown type may be a cluster's.
pub fn is_on_local_disk(path: &[u8]) -> bool {
    /// ext4, XFS, Btrfs, overlayfs, F2FS, ZFS, bcachefs.
    const LOCAL: [u64; 7] = [
        0xef53,
        0x5846_5342,
        0x9123_683e,
        0x794c_7630,
        0xf2f5_2010,
        0x2fc1_2fc1,
        0xca45_1a4e,
    ];
    let kind = file_system(&CString::new(path).unwrap_or_default());
    kind.is_some_and(|kind| LOCAL.contains(&kind))
}

pub(super) fn directory_record(path: &[u8]) -> Option<Directory> {
    let path = CString::new(path).ok()?;
    let status = file::status_of_path(&path, false).ok()?;
    (status.kind() == libc::S_IFDIR).then(|| Directory {
        mode: status.mode.into(),
        uid: status.uid.into(),
        gid: status.gid.into(),
    })
}

/// Returns the bit of [`Contents::flags`] that says which files of the destination may be replaced.
pub(super) fn replacement_flag(mode: CopyMode) -> u32 {
    match mode {
        CopyMode::Replace => CONTENTS_REPLACES,
        CopyMode::Memory => CONTENTS_YIELDS,
        CopyMode::Update => 0,
    }
}

fn contents(of: &OpenFile, status: &Status, mode: CopyMode) -> Contents {
    let mut record = Contents::new_zeroed();
    record.file.set(of.id());
    record.flags.set(CONTENTS_OFFERED | replacement_flag(mode));
    record.uid.set(status.uid);
    record.gid.set(status.gid);
    record.atime_seconds.set(status.atime_seconds);
    record.atime_nanoseconds.set(status.atime_nanoseconds);
    record.bytes.set(status.allocated);
    record
}
