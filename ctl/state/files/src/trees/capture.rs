// SPDX-License-Identifier: GPL-2.0
//! Captures the contents of the copied trees.

use crate::manifest;
use crate::stale_copies::capture::follower;
use crate::trees::select::abridged;
use crate::trees::select::lost_attributes;
use crate::trees::select::NAMED_LIMIT;
use crate::trees::walk::walk_with_reserved;
use crate::trees::walk::Entry;
use nix::fcntl::readlinkat;
use pmig_host::paths::ancestor_directories;
use pmig_host::paths::path_of;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::data::is_replicated;
use pmig_image::error;
use pmig_image::error::CaptureError;
use pmig_image::filesync::AncestorDirectory;
use pmig_image::filesync::StaleCopy;
use pmig_image::tree::Tree;
use pmig_image::trees::Node;
use pmig_proto::CopyMode;
use pmig_sys::file;
use pmig_wire::filesync::CopiedNode;
use pmig_wire::filesync::Directory;
use pmig_wire::filesync::REMNANT_CONFLICT;
use pmig_wire::filesync::REMNANT_ROOT;
use pmig_wire::ghost_files::CONTENTS_OFFERED;
use pmig_wire::ghost_files::CONTENTS_YIELDS;
use std::collections::BTreeMap;
use std::collections::HashMap;
use std::collections::HashSet;
use std::ffi::CString;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStringExt;

/// The trees may grow after the survey, but not without bound.
const MAX_ENTRIES: usize = 2 * NAMED_LIMIT.entries;

/// Adds the closed regular files of the trees as followers, and all else as nodes.
pub fn list(tree: &mut Tree, mode: CaptureMode) -> Result<(), CaptureError> {
    if tree.copied.roots.is_empty() {
        return Ok(());
    }
    let open = tree.files.iter().filter(|of| of.can_be_offered());
    let inodes = open.map(|of| ((of.file.device.get(), of.file.inode.get()), of.path.clone()));
    let inodes: Vec<((u64, u64), Vec<u8>)> = inodes.collect();
    let open: HashSet<Vec<u8>> = inodes.iter().map(|(_, path)| path.clone()).collect();
    // The path under which each inode is offered.
    let mut inodes: HashMap<(u64, u64), Vec<u8>> = inodes.into_iter().collect();
    let (mut known, mut count, owner) = (HashSet::new(), 0, tree.owner_of_copies());
    let recreated: HashSet<Vec<u8>> = tree.ghost_paths().into_iter().map(<[u8]>::to_vec).collect();
    for root in tree.copied.roots.clone() {
        let mut skipped = Vec::new();
        let entered = walk_with_reserved(&root.path, &known, owner.as_ref(), |entry| {
            count += 1;
            if count > MAX_ENTRIES {
                return Err(io::Error::other("it has grown over the limit"));
            }
            match entry.skipped {
                _ if mode != CaptureMode::Frozen => {}
                Some(_) if recreated.contains(&entry.path) => {}
                Some(reason) => {
                    skipped.push(format!("{} ({reason})", path_of(&entry.path).display()))
                }
                None if entry.status.kind() == libc::S_IFREG => {}
                None => skipped.extend(lost_attributes(&entry)?),
            }
            let inode = (entry.status.device, entry.status.inode);
            let target = match (entry.status.kind(), inodes.get(&inode)) {
                _ if entry.skipped.is_some() || open.contains(&entry.path) => return Ok(()),
                _ if tree.copied.omits(&entry.path, &entry.status)
                    || is_replicated(tree, &entry.path) =>
                {
                    return Ok(())
                }
                (libc::S_IFDIR, _) => Vec::new(),
                (libc::S_IFLNK, _) => readlinkat(entry.handle.as_fd(), "")?.into_vec(),
                (_, Some(first)) if entry.status.links > 1 => first.clone(),
                // It was renamed during the walk.
                (_, Some(_)) => return Ok(()),
                (_, None) => {
                    let id = tree.files.last().map_or(1, |of| of.id().saturating_add(1));
                    inodes.insert(inode, entry.path.clone());
                    tree.files.push(follower(id, entry.path, &entry.status));
                    if mode == CaptureMode::Frozen {
                        tree.copied.handles.0.insert(id, entry.handle);
                    }
                    return Ok(());
                }
            };
            tree.copied.nodes.push(node(entry, target));
            Ok(())
        });
        let what = format!("list {}", path_of(&root.path).display());
        known.extend(entered.map_err(error::io(what))?);
        tree.skipped.extend(abridged(&root.path, skipped));
    }
    let nodes = &mut tree.copied.nodes;
    nodes.sort_by(|one, other| one.path.cmp(&other.path));
    // readdir(3) may return a name twice if it is created again meanwhile.
    nodes.dedup_by(|one, other| one.path == other.path);
    Ok(())
}

fn node(entry: Entry, target: Vec<u8>) -> Node {
    let status = &entry.status;
    Node {
        node: CopiedNode {
            mode: status.mode.into(),
            uid: status.uid.into(),
            gid: status.gid.into(),
            flags: 0.into(),
            size: status.size.into(),
            mtime_seconds: status.mtime_seconds.into(),
            mtime_nanoseconds: status.mtime_nanoseconds.into(),
            path: (entry.path.len() as u32).into(),
        },
        path: entry.path,
        target,
    }
}

/// Completes the file manifest: says what the trees may replace, and adds their directories and stale copies.
pub fn describe(tree: &mut Tree, mode: CopyMode) {
    if tree.copied.roots.is_empty() {
        return;
    }
    set_flags(tree, mode);
    let known = std::mem::take(&mut tree.ways).into_iter();
    let mut ways: BTreeMap<_, _> = known.map(|way| (way.path, way.directory)).collect();
    for root in &tree.copied.roots {
        for way in ancestor_directories(&root.path) {
            ways.extend(manifest::directory_record(way).map(|found| (way.to_vec(), found)));
        }
        let marker = StaleCopy::marker(&root.path, REMNANT_ROOT);
        tree.remnants.push(marker);
    }
    for one in &tree.copied.nodes {
        if one.kind() == libc::S_IFDIR {
            let CopiedNode { mode, uid, gid, .. } = one.node;
            ways.insert(one.path.clone(), Directory { mode, uid, gid });
        }
        let path = CString::new(one.path.as_slice()).unwrap_or_default();
        // Only what has been sent may later be taken for a stale copy.
        let is_sent = |now: &file::Status| {
            let is_same = (now.mtime_seconds, now.mtime_nanoseconds) == one.mtime();
            now.kind() == one.kind() && (is_same || now.kind() == libc::S_IFDIR)
        };
        if let Some(status) = file::status_of_path(&path, false).ok().filter(is_sent) {
            tree.remnants.push(StaleCopy::of(&one.path, &status));
        }
    }
    let ways = ways.into_iter();
    tree.ways = ways
        .map(|(path, directory)| AncestorDirectory { directory, path })
        .collect();
}

/// Where an earlier destination has kept its own file, the hosts have unrelated files of one name. Neither may replace
/// the other because it is newer.
fn set_flags(tree: &mut Tree, mode: CopyMode) {
    let conflicts = tree.remnants.iter().filter(|one| {
        one.size == REMNANT_CONFLICT
            && mode == CopyMode::Update
            && tree.copied.is_optional(&one.path)
    });
    let conflicts: HashSet<&[u8]> = conflicts.map(|one| one.path.as_slice()).collect();
    let files = tree.files.iter();
    let files = files.filter(|of| conflicts.contains(of.path.as_slice()));
    let files: HashSet<u32> = files.map(|of| of.id()).collect();
    for one in &mut tree.contents {
        let is_offered = one.flags.get() & CONTENTS_OFFERED != 0;
        if is_offered && files.contains(&one.file.get()) {
            one.flags.set(one.flags.get() | CONTENTS_YIELDS);
        }
    }
    for one in &mut tree.copied.nodes {
        one.node
            .flags
            .set(match conflicts.contains(one.path.as_slice()) {
                true => CONTENTS_YIELDS,
                false => manifest::replacement_flag(mode),
            });
    }
}
