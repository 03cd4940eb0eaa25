// SPDX-License-Identifier: GPL-2.0
//! Marks the files of which a private copy is as good as the original.

use crate::private_copies::cache;
use pmig_host::paths::is_plain;
use pmig_image::data::is_replicated;
use pmig_image::file::OpenFile;
use pmig_image::tree::Tree;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use pmig_wire::filesync::Installed;
use pmig_wire::filesync::INSTALLED_DELETED;
use pmig_wire::mm::vma;
use pmig_wire::mm::Vma;
use std::collections::HashSet;

/// Files with these flags may change, or matter as inodes.
const UNFIT: u32 = open::WRITE
    | open::LOCKED
    | open::WRITE_LEASE
    | open::TMPFILE
    | open::LINKABLE
    | open::NO_PATH
    | open::CONTENT_SHARED
    | open::HUGE_PAGES
    | open::FOLLOWS
    | open::PATH;

/// Returns whether packages own a path. They replace files, and never write to them.
fn is_packaged(path: &[u8]) -> bool {
    let is_local = path.starts_with(b"/usr/local/") || path.starts_with(b"/usr/src/");
    path.starts_with(b"/usr/") && !is_local
}

fn candidates(tree: &Tree, is_wanted: impl Fn(&OpenFile) -> bool) -> Vec<u32> {
    // The image of a container is the same on both hosts.
    if !tree.installed.is_enabled || tree.container.is_some() {
        return Vec::new();
    }
    let regular = || {
        tree.files
            .iter()
            .filter(|of| of.kind() == FileKind::Regular)
    };
    let unfit: HashSet<_> = regular()
        .filter(|of| of.file.flags.get() & UNFIT != 0)
        .map(OpenFile::object)
        .collect();
    let fits = |of: &&OpenFile| {
        is_wanted(of)
            && of.file.size.get() <= cache::CAPACITY
            && is_plain(&of.path)
            && !unfit.contains(&of.object())
            && !tree.former_names.contains_key(&of.id())
            && !tree.is_private(&of.path)
            && !tree.homefs.serves(&of.path)
            && (of.is_deleted() || !is_replicated(tree, &of.path))
            && (!tree.copied.contains(&of.path) || tree.build(of.id()).is_some())
    };
    regular().filter(fits).map(OpenFile::id).collect()
}

/// Names the programs that were mounted on themselves, as by `ExecPaths=`, when an upgrade replaced them. That has detached the
/// mount (`detach_mounts()`, fs/namespace.c), and the kernel calls its root `/`.
pub(super) fn name_detached(tree: &mut Tree) {
    let is_detached = |of: &&mut OpenFile| {
        of.path == b"/" && of.kind() == FileKind::Regular && of.is_deleted() && !of.is_writable()
    };
    for of in tree.files.iter_mut().filter(is_detached) {
        of.path = format!("/usr/bin/replaced-{}", of.file.inode.get()).into();
    }
}

/// Marks the files that an upgrade has replaced, and earlier private copies. They stop being ghost files.
pub(super) fn mark_deleted(tree: &mut Tree) {
    // Elsewhere a ghost file can be created in its directory, and data must not stay in the cache.
    let is_installed = |of: &OpenFile| {
        let is_code = |one: &Vma| {
            one.flags.get() & vma::EXEC != 0
                && tree
                    .file(one.file.get())
                    .is_some_and(|own| own.object() == of.object())
        };
        let is_added = of.path.starts_with(b"/usr/") || of.path.starts_with(b"/opt/");
        is_packaged(&of.path)
            || (is_added
                && tree
                    .processes
                    .iter()
                    .flat_map(|image| &image.vmas)
                    .any(is_code))
    };
    for id in candidates(tree, |of| {
        of.is_deleted() && !of.has(open::NAMED_ELSEWHERE) && is_installed(of)
    }) {
        if let Some(of) = tree.file_mut(id) {
            of.file.flags &= !open::UNLINKED;
        }
        tree.installed.marked.push(Installed {
            file: id.into(),
            flags: INSTALLED_DELETED.into(),
        });
    }
}

/// Marks programs, libraries, and what else is open of packages, such as locales and Java archives.
pub(super) fn mark_named(tree: &mut Tree) {
    let named = candidates(tree, |of| {
        (is_packaged(&of.path) || tree.build(of.id()).is_some())
            && !of.is_deleted()
            && !tree.installed.is_deleted(of.id())
    });
    let marked = &mut tree.installed.marked;
    marked.extend(named.into_iter().map(|id| Installed {
        file: id.into(),
        flags: 0.into(),
    }));
    marked.sort_by_key(|one| one.file.get());
}
