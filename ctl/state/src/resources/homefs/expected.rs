// SPDX-License-Identifier: GPL-2.0
//! Guesses the directories that processes will use later, for migrations whose notes nobody reads.

use std::collections::BTreeSet;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use pmig_sys::procfs;

use crate::filesync::manifest;
use crate::filesync::trees::select as trees;
use crate::filesync::trees::select::Origin;
use crate::image::paths::path_of;
use crate::image::process::Image;
use crate::image::tree::Tree;

/// Returns the paths in a command line that may lead out of the working directory, as in `-I../include`, `--out=/srv/x` or
/// `sh -c 'make >/tmp/log'`.
fn paths_in(arguments: &[u8]) -> impl Iterator<Item = &[u8]> {
    let words = arguments.split(|byte| *byte == 0).skip(1);
    let parts = words.flat_map(|word| {
        [word]
            .into_iter()
            .chain(word.split(|byte| b" \t\n=:,;<>'\"".contains(byte)))
    });
    let parts = parts.map(|part| match part {
        [b'-', _, rest @ ..] => rest,
        _ => part,
    });
    parts.filter(|part| {
        part.starts_with(b"/") && !part.starts_with(b"//") || part.starts_with(b"..")
    })
}

fn is_system(path: &Path) -> bool {
    trees::is_system(path.as_os_str().as_bytes(), Origin::Working)
}

/// Returns the highest ancestor of a directory that has the same owner: a home directory, or a project.
fn project(directory: &Path) -> Option<&Path> {
    let owner = |path: &Path| path.metadata().ok().map(|own| (own.uid(), own.dev()));
    let belongs = |path: &&Path| {
        !is_system(path)
            && !trees::is_scratch(path.as_os_str().as_bytes())
            && owner(path) == owner(directory)
    };
    directory.ancestors().take_while(belongs).last()
}

/// Returns the directories around the working directories and in the command lines, if only this host has them.
pub(super) fn directories(tree: &Tree) -> BTreeSet<Vec<u8>> {
    let mut all = Vec::new();
    for tid in tree.processes.iter().map(Image::host_tid) {
        let Ok(working) = std::fs::read_link(procfs::path::of(tid, "cwd")) else {
            continue;
        };
        let nearest = |path| {
            working
                .join(path_of(path))
                .ancestors()
                .find(|one| one.is_dir())?
                .canonicalize()
                .ok()
        };
        let arguments = procfs::read(procfs::path::of(tid, "cmdline")).unwrap_or_default();
        all.extend(paths_in(&arguments).filter_map(nearest));
        all.extend(project(&working).map(Path::to_owned));
    }
    let all = all
        .iter()
        .filter(|path| !is_system(path))
        .map(|path| path.as_os_str().as_bytes().to_vec());
    all.filter(|path| manifest::is_on_local_disk(path) || manifest::is_on_tmpfs(path))
        .collect()
}
