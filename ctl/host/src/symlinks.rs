// SPDX-License-Identifier: GPL-2.0
//! Symlink-safe resolution of the paths that root opens, creates or removes for a process.
//!
//! On the source no path component was a symlink. Here the owner of any directory in the path could plant one that
//! points anywhere, and root would open or overwrite its target. So root follows only symlinks that it owns.

use crate::paths::split;
use nix::errno::Errno;
use nix::fcntl::openat2;
use nix::fcntl::readlinkat;
use nix::fcntl::OFlag;
use nix::fcntl::OpenHow;
use nix::fcntl::ResolveFlag;
use nix::fcntl::AT_FDCWD;
use nix::unistd::geteuid;
use pmig_sys::file;
use pmig_sys::procfs;
use std::ffi::OsStr;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

/// Maximum number of symlinks to follow (`MAXSYMLINKS`, include/linux/namei.h).
const MAX_SYMLINKS: usize = 40;

/// The reason for refusing a path with an untrusted symlink.
pub const FOREIGN: &str = "the path contains a symlink of another user";

/// Opens `path` with `O_PATH` and `RESOLVE_NO_SYMLINKS`.
fn find(path: &[u8], flags: OFlag) -> nix::Result<OwnedFd> {
    let how = OpenHow::new()
        .flags(OFlag::O_PATH | OFlag::O_CLOEXEC | flags)
        .resolve(ResolveFlag::RESOLVE_NO_SYMLINKS);
    openat2(AT_FDCWD, path, how)
}

/// Returns the components of a path in reverse order.
fn parts(path: &[u8]) -> impl Iterator<Item = Vec<u8>> + '_ {
    let parts = path.rsplit(|byte| *byte == b'/').map(<[u8]>::to_vec);
    parts.filter(|part| !part.is_empty() && part != b".")
}

/// Resolves `path` to a path without symlinks. A final symlink is followed only if `is_followed`. Fails with `ELOOP` at
/// a symlink of another user.
pub fn resolve(path: &[u8], is_followed: bool) -> io::Result<Vec<u8>> {
    let last = match is_followed {
        true => OFlag::empty(),
        false => OFlag::O_NOFOLLOW,
    };
    match find(path, last) {
        Err(Errno::ELOOP) => {}
        found => return Ok(found.map(|_| path.to_vec())?),
    }
    let mut rest: Vec<Vec<u8>> = parts(path).collect();
    let (mut done, mut links) = (Vec::new(), 0);
    while let Some(part) = rest.pop() {
        if part == b".." {
            let parent = done.iter().rposition(|byte| *byte == b'/');
            done.truncate(parent.unwrap_or(0));
            continue;
        }
        let next = [&done, &b"/"[..], &part].concat();
        let found = find(&next, OFlag::O_NOFOLLOW)?;
        let status = file::status_of(found.as_fd())?;
        if status.kind() != libc::S_IFLNK || (rest.is_empty() && !is_followed) {
            done = next;
            continue;
        }
        links += 1;
        if status.uid != geteuid().as_raw() || links > MAX_SYMLINKS {
            return Err(Errno::ELOOP.into());
        }
        let target = readlinkat(&found, "")?;
        if target.as_bytes().starts_with(b"/") {
            done.clear();
        }
        rest.extend(parts(target.as_bytes()));
    }
    match done.is_empty() {
        true => Ok(b"/".to_vec()),
        false => Ok(done),
    }
}

/// Returns whether the path contains a symlink of another user. A missing file has none.
pub fn is_foreign(path: &[u8], is_followed: bool) -> bool {
    let found = resolve(path, is_followed);
    found.is_err_and(|error| error.raw_os_error() == Some(libc::ELOOP))
}

/// Returns [`FOREIGN`] if that is why `directory` cannot be used, and otherwise nothing.
pub fn explain(directory: &[u8]) -> &'static str {
    match is_foreign(directory, true) {
        true => FOREIGN,
        false => "",
    }
}

/// An open parent directory, immune to symlinks that are planted later.
#[derive(Debug)]
pub struct Parent(OwnedFd);

impl Parent {
    /// Opens the parent of `path`. The root directory is its own parent.
    pub fn of(path: &[u8]) -> io::Result<Self> {
        let directory = split(path).map_or(&b"/"[..], |(directory, _)| directory);
        let directory = resolve(directory, true)?;
        Ok(Self(find(&directory, OFlag::O_DIRECTORY)?))
    }

    /// Returns the directory's fd and the last component of `path`.
    pub fn entry<'a>(&self, path: &'a [u8]) -> (BorrowedFd<'_>, &'a [u8]) {
        let name = split(path).map_or(&b"."[..], |(_, name)| name);
        (self.0.as_fd(), name)
    }

    /// Returns a `/proc/self/fd` path for the entry of `path` in this directory.
    pub fn reach(&self, path: &[u8]) -> PathBuf {
        let (directory, name) = self.entry(path);
        let directory = PathBuf::from(procfs::path::own_fd(directory.as_raw_fd()));
        directory.join(OsStr::from_bytes(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::lchown;
    use std::os::unix::fs::symlink;
    use std::path::Path;

    fn bytes(path: &Path) -> Vec<u8> {
        path.as_os_str().as_bytes().to_vec()
    }

    fn resolved(path: &Path, is_followed: bool) -> Result<Vec<u8>, Option<i32>> {
        resolve(&bytes(path), is_followed).map_err(|error| error.raw_os_error())
    }

    #[test]
    #[ignore = "needs root"]
    fn only_links_of_root_are_followed() {
        let root = tempfile::tempdir().expect("a directory");
        let root = fs::canonicalize(root.path()).expect("a path");
        let (real, link) = (root.join("a/real"), root.join("a/link"));
        fs::create_dir_all(&real).expect("made");
        fs::write(real.join("file"), "").expect("written");
        symlink("../a/./real", &link).expect("a link");
        symlink(link.join("file"), root.join("far")).expect("a link");
        let file = Ok(bytes(&real.join("file")));
        for path in [real.join("file"), link.join("file"), root.join("far")] {
            assert_eq!(resolved(&path, true), file);
        }
        assert_eq!(resolved(&link, false), Ok(bytes(&link)));
        assert_eq!(resolved(&root.join("none"), true), Err(Some(libc::ENOENT)));
        assert!(!is_foreign(&bytes(&root.join("none")), true));
        let parent = Parent::of(&bytes(&link.join("file"))).expect("a directory");
        assert!(parent.reach(b"/other/file").exists());
        symlink("circle", root.join("circle")).expect("a link");
        assert_eq!(resolved(&root.join("circle"), true), Err(Some(libc::ELOOP)));
        lchown(&link, Some(1000), None).expect("another owner");
        for path in [link.join("file"), root.join("far")] {
            assert_eq!(resolved(&path, true), Err(Some(libc::ELOOP)));
            assert!(is_foreign(&bytes(&path), true));
        }
        let parent = Parent::of(&bytes(&link.join("file")));
        assert_eq!(
            parent.map(drop).map_err(|error| error.raw_os_error()),
            Err(Some(libc::ELOOP))
        );
        assert_eq!(resolved(&link, false), Ok(bytes(&link)));
    }
}
