// SPDX-License-Identifier: GPL-2.0
//! Guesses from argv and the environment which directories processes will use, for unattended migrations.

use pmig_files::manifest;
use pmig_files::trees::select as trees;
use pmig_files::trees::select::Origin;
use pmig_host::paths::path_of;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_sys::procfs;
use std::collections::BTreeSet;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::FileTypeExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::path::PathBuf;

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

/// Returns the absolute paths in an environment. Every host has its own programs, and `OLDPWD` is the shell's past.
fn paths_in_environment(variables: &[u8]) -> impl Iterator<Item = &[u8]> {
    let all = variables.split(|byte| *byte == 0);
    all.filter(|one| {
        ![&b"PATH="[..], b"_=", b"OLDPWD="]
            .iter()
            .any(|name| one.starts_with(name))
    })
    .flat_map(|one| one.split(|byte| b" =:,".contains(byte)))
    .filter(|part| part.starts_with(b"/") && !part.starts_with(b"//"))
}

/// Returns the directory that holds `path` or will hold it, or `path` itself if it is one.
fn nearest_directory(path: &Path) -> Option<PathBuf> {
    path.ancestors()
        .find(|one| one.is_dir())?
        .canonicalize()
        .ok()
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
        let nearest = |path| nearest_directory(&working.join(path_of(path)));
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

/// Returns the user's own directories that the environment names, as `HOME` and `TMPDIR` do. Most programs inherit them
/// and never use them, so they do not hold back a process that cannot have ties.
pub(super) fn inherited(tree: &Tree) -> BTreeSet<Vec<u8>> {
    let mut all = BTreeSet::new();
    for image in &tree.processes {
        let variables =
            procfs::read(procfs::path::of(image.host_tid(), "environ")).unwrap_or_default();
        let named = paths_in_environment(&variables)
            .map(|path| (path_of(path).to_owned(), image.file_user().0));
        all.extend(named);
    }
    let own = |(path, uid): (PathBuf, u32)| {
        // A served socket would not connect the hosts.
        let is_socket = path.metadata().is_ok_and(|own| own.file_type().is_socket());
        let directory = nearest_directory(&path).filter(|_| !is_socket)?;
        (directory.metadata().ok()?.uid() == uid).then(|| directory.into_os_string().into_vec())
    };
    all.into_iter().filter_map(own).collect()
}
