// SPDX-License-Identifier: GPL-2.0
//! Finds paths for the rules of Landlock domains. A rule holds only an inode, not the path that named it.

use crate::fsnotify::capture::Search;
use crate::fsnotify::capture::Target;
use pmig_host::paths::path_of;
use pmig_image::file::OpenFile;
use pmig_image::landlock::RuleImage;
use pmig_image::tree::Tree;
use pmig_sys::procfs;
use pmig_sys::procfs::mountinfo;
use pmig_sys::procfs::mountinfo::MountInfo;
use pmig_wire::file::FileKind;
use pmig_wire::landlock::rule;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;

/// The mounts that one thread sees.
struct Mounts {
    all: Vec<MountInfo>,
    /// The procfs link to the thread's root directory.
    link: Vec<u8>,
    /// The path of that directory in an image.
    root: Vec<u8>,
}

impl Mounts {
    fn of(tid: &str, root: &[u8]) -> Self {
        Self {
            all: mountinfo::of(tid).unwrap_or_default(),
            link: procfs::path::root(tid).into_bytes(),
            root: root.strip_suffix(b"/").unwrap_or(root).to_vec(),
        }
    }

    /// Finds a path to the rule's inode through a mount of its file system.
    fn find(&self, one: &RuleImage) -> Option<Vec<u8>> {
        let (device, inode) = (one.rule.device.get(), one.rule.object.get());
        let name = format!("{}:{}", libc::major(device), libc::minor(device));
        let through = |mount: &MountInfo| {
            // Without a usable path, the inode may still be the root of the mount.
            let point = path_of(&mount.point);
            let rest = path_of(&one.path).strip_prefix(path_of(&mount.root)).ok();
            let rest = rest.filter(|rest| !rest.as_os_str().is_empty());
            let path = rest.map_or_else(|| point.to_owned(), |rest| point.join(rest));
            let path = path.as_os_str().as_bytes();
            let found = fs::symlink_metadata(path_of(&[&self.link, path].concat())).ok()?;
            // These file systems report an `st_dev` other than that of their superblock.
            let is_there =
                found.dev() == device || matches!(mount.kind.as_str(), "btrfs" | "overlay");
            let is_same =
                found.ino() == inode && found.mode() & libc::S_IFMT == one.rule.mode.get();
            (is_there && is_same).then(|| [&self.root, path].concat())
        };
        self.all
            .iter()
            .filter(|mount| mount.device == name)
            .find_map(through)
    }
}

/// Gives each rule the path that the processes see, or marks it as unreachable. A rule for a deleted file that none of
/// them has open can never match, and is dropped.
pub(crate) fn describe(tree: &mut Tree, search: &mut Search) {
    let is_done = |one: &RuleImage| one.has(rule::PORT | rule::LOCATED);
    let Some(first) = tree
        .first()
        .filter(|_| !tree.landlock.rules.iter().all(is_done))
    else {
        return;
    };
    let root = tree.file(first.process.root_directory.get());
    let root = root.map(|of| of.path.as_slice()).unwrap_or_default();
    // The agent's view covers paths outside a chroot.
    let views = [
        Mounts::of(&first.host_tid().to_string(), root),
        Mounts::of("thread-self", b""),
    ];
    let mut rules = std::mem::take(&mut tree.landlock.rules);
    rules.retain_mut(|one| is_done(one) || locate(tree, &views, search, one));
    tree.landlock.rules = rules;
}

/// Returns whether the rule is still needed.
fn locate(tree: &Tree, views: &[Mounts], search: &mut Search, one: &mut RuleImage) -> bool {
    let handle = std::mem::take(&mut one.handle);
    let target = Target {
        inode: one.rule.object.get(),
        device: one.rule.device.get(),
        handle: (!handle.is_empty()).then(|| (one.rule.handle_type.get() as i32, handle)),
    };
    one.rule.handle_length.set(0);
    let is_same = |of: &&OpenFile| {
        (of.file.device.get(), of.file.inode.get()) == (target.device, target.inode)
    };
    let open = tree.files.iter().find(is_same);
    // An open file may be copied, and the copy gets its name only at the thaw.
    let regular = open.filter(|of| of.kind() == FileKind::Regular && !of.is_deleted());
    one.rule.file.set(regular.map_or(0, OpenFile::id));
    let found = regular
        .map(|of| of.path.clone())
        .filter(|path| path.starts_with(b"/"));
    let found = found.or_else(|| views.iter().find_map(|view| view.find(one)));
    let flag = match found.or_else(|| Some(search.find(tree, &target)?.0)) {
        Some(path) => {
            one.path = path;
            rule::LOCATED
        }
        None if one.has(rule::UNLINKED) && open.is_none() => return false,
        None => rule::UNREACHABLE,
    };
    one.rule.flags.set(one.rule.flags.get() | flag);
    true
}
