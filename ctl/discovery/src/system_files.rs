// SPDX-License-Identifier: GPL-2.0
//! Searches `/etc` and `/usr` for a service's files. Any service can read most of these trees, so that is no sign here.

use crate::dpkg::Lists;
use crate::host::existing;
use crate::host::Host;
use crate::layout::classify;
use crate::layout::is_configuration;
use crate::layout::name_of;
use crate::layout::Class;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::fs;
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::path::PathBuf;

/// These have most of the entries of `/usr`, and no program keeps its state there.
#[rustfmt::skip]
const SKIPPED: [&str; 12] = [
    "/usr/include", "/usr/lib/debug", "/usr/lib/firmware", "/usr/lib/modules", "/usr/local/var", "/usr/share/doc",
    "/usr/share/i18n", "/usr/share/icons", "/usr/share/locale", "/usr/share/man", "/usr/share/zoneinfo", "/usr/src",
];
/// Each entry of these is one program's.
#[rustfmt::skip]
const PARENTS: [&str; 8] = [
    "/etc", "/usr/lib", "/usr/libexec", "/usr/local/etc", "/usr/local/lib", "/usr/local/share", "/usr/local", "/usr/share",
];

/// What tells a service's files from the others.
pub(crate) struct Signs<'a> {
    /// Its unprivileged accounts.
    pub(crate) uids: BTreeSet<u32>,
    /// If all of it runs as root: the names of its unit and its programs.
    pub(crate) names: BTreeSet<&'a str>,
}

/// Regular files, by the directory of the program to which they belong.
pub(crate) type Files = BTreeMap<PathBuf, Vec<(PathBuf, Metadata)>>;

fn program_directory(file: &Path) -> &Path {
    let is_entry = |path: &&Path| {
        let parent = path.parent();
        PARENTS.iter().any(|other| parent == Some(Path::new(other)))
    };
    file.ancestors().find(is_entry).unwrap_or(file)
}

/// Calls `visit` for the regular files below `root`.
fn walk(
    host: &Host,
    root: &Path,
    is_claimed: &dyn Fn(&Path) -> bool,
    mut visit: impl FnMut(&Path, fs::DirEntry, Metadata),
) -> io::Result<()> {
    let mut pending = vec![root.to_owned()];
    while let Some(directory) = pending.pop() {
        let name = name_of(&directory);
        if SKIPPED.iter().any(|other| directory.as_os_str() == *other)
            || name == "__pycache__"
            || name.starts_with(".pmig-")
            || is_claimed(&directory)
            || host.is_foreign_mount(&directory)?
        {
            continue;
        }
        let entries = match fs::read_dir(host.reach(&directory)) {
            // The caller of `explain` may be unprivileged.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => None,
            entries => existing(entries, &directory)?,
        };
        for entry in entries.into_iter().flatten() {
            let entry = entry?;
            match existing(entry.file_type(), &directory)? {
                Some(kind) if kind.is_dir() => pending.push(directory.join(entry.file_name())),
                Some(kind) if kind.is_file() => {
                    if let Some(inode) = existing(entry.metadata(), &directory)? {
                        visit(&directory, entry, inode);
                    }
                }
                _ => {}
            }
        }
    }
    Ok(())
}

/// Returns the files that its accounts own, and those that have been added to a directory of its name.
pub(crate) fn search(
    host: &Host,
    lists: &Lists,
    signs: &Signs<'_>,
    is_claimed: &dyn Fn(&Path) -> bool,
) -> io::Result<Files> {
    let mut files = Files::new();
    let mut add = |path: PathBuf, inode| {
        let is_hosts = is_configuration(&path) && classify(&path) == Class::Host;
        if !is_hosts && !is_claimed(&path) {
            let directory = program_directory(&path).to_owned();
            files.entry(directory).or_default().push((path, inode));
        }
    };
    for root in ["/etc", "/usr"]
        .into_iter()
        .filter(|_| !signs.uids.is_empty())
    {
        walk(host, Path::new(root), is_claimed, |above, entry, inode| {
            if signs.uids.contains(&inode.uid()) {
                add(above.join(entry.file_name()), inode);
            }
        })?;
    }
    for parent in PARENTS {
        for root in signs.names.iter().map(|name| Path::new(parent).join(name)) {
            let owners = lists.owners(&root).into_iter();
            let shipped: BTreeSet<&str> = owners.flat_map(|owner| lists.files(owner)).collect();
            walk(host, &root, is_claimed, |above, entry, inode| {
                let path = above.join(entry.file_name());
                let text = path.to_string_lossy();
                let unmerged = text.strip_prefix("/usr").unwrap_or(&text);
                if !shipped.contains(&*text) && !shipped.contains(unmerged) {
                    add(path, inode);
                }
            })?;
        }
    }
    Ok(files)
}
