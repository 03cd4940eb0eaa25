// SPDX-License-Identifier: GPL-2.0
//! Checks whether a file on this host is the one that the process has open.

use crate::digests;
use crate::manifest::is_elsewhere;
use pmig_compat::elf;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::data;
use pmig_image::file::OpenFile;
use pmig_image::file_rules;
use pmig_image::file_rules::Fingerprint;
use pmig_image::file_rules::Rule;
use pmig_image::filesync::FileBuild;
use pmig_image::tree::Tree;
use pmig_sys::credentials::or_as_root;
use pmig_sys::file::Status;
use pmig_sys::file::RIGHTS;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use std::ffi::CString;
use std::fs::File;
use std::io;

/// How a file of this host differs from the one in the image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Difference {
    /// A different file type.
    Kind(String),
    /// The same type, but different contents.
    Content(String),
    /// Another build of a program or library.
    Build(String),
}

impl Difference {
    pub fn text(&self) -> &str {
        match self {
            Self::Kind(text) | Self::Content(text) | Self::Build(text) => text,
        }
    }
}

/// The mtime of a file whose data is not compared, because the restore of a checkpoint has done that.
pub const ANY_MTIME: i64 = i64::MIN;

const OTHER_CONTENTS: &str = "other contents, with the same size and mtime";

/// The reason for refusing to open a file as root on behalf of a user.
pub const OWNER_DIFFERS: &str =
    "the user may not open it here, and its owner or mode differs from the source's";

/// Returns whether the file has the same owner and mode as on the source. Always true for a tree with a user namespace,
/// whose users have the same ID mapping here and no other IDs.
pub fn has_same_owner(tree: &Tree, of: &OpenFile, status: &Status) -> bool {
    let here = (status.mode & RIGHTS, status.uid, status.gid);
    let there = tree.access(of.id());
    tree.user_namespace.is_some()
        || there.is_some_and(|one| (one.mode.get(), one.uid.get(), one.gid.get()) == here)
}

fn kind_name(mode: u32) -> &'static str {
    match mode & libc::S_IFMT {
        libc::S_IFREG => "a regular file",
        libc::S_IFDIR => "a directory",
        libc::S_IFLNK => "a symbolic link",
        libc::S_IFCHR => "a character device",
        libc::S_IFBLK => "a block device",
        libc::S_IFIFO => "a FIFO",
        libc::S_IFSOCK => "a socket",
        _ => "an unknown file type",
    }
}

/// Compares the attributes that are comparable between hosts, which device and inode numbers are not.
pub fn compare(open: &OpenFile, status: &Status, capture_mode: CaptureMode) -> Option<Difference> {
    let mode = open.file.mode.get();
    if mode & libc::S_IFMT != status.kind() {
        let (here, there) = (kind_name(status.mode), kind_name(mode));
        return Some(Difference::Kind(format!(
            "{here} here, {there} on the source"
        )));
    }
    match open.kind() {
        FileKind::MemoryDevice if open.file.special.get() != status.special => {
            Some(Difference::Kind("another device".into()))
        }
        FileKind::Regular if open.file.mtime_seconds.get() == ANY_MTIME => None,
        FileKind::Regular if capture_mode == CaptureMode::Frozen || !open.is_writable() => {
            content(open, status)
        }
        _ => None,
    }
}

/// Like [`compare`], but if `build` is known, the build ID decides regardless of size and mtime. `file` opens the local
/// file.
pub fn differs(
    open: &OpenFile,
    build: Option<&FileBuild>,
    status: &Status,
    capture_mode: CaptureMode,
    file: impl FnOnce() -> io::Result<File>,
) -> Option<Difference> {
    let by_status = compare(open, status, capture_mode);
    let (Some(build), false) = (build, matches!(by_status, Some(Difference::Kind(_)))) else {
        return by_status;
    };
    match elf::identity_of(status, file) {
        Ok(Some(own)) if (&own.id, &own.segments) == (&build.id, &build.build.segments) => None,
        Ok(Some(own)) if own.id == build.id => {
            Some(Difference::Build("its segments differ".to_owned()))
        }
        Ok(Some(own)) => Some(Difference::Build(format!(
            "build-id {} here, {} on the source",
            hexadecimal(&own.id),
            hexadecimal(&build.id)
        ))),
        Ok(None) => Some(Difference::Build("no build-id here".to_owned())),
        // A file server may trust the user of the process and not root.
        Err(_) => by_status,
    }
}

/// Like [`differs`], with all that `tree` says about the file.
pub fn differs_in(
    tree: &Tree,
    open: &OpenFile,
    status: &Status,
    capture_mode: CaptureMode,
    file: impl Fn() -> io::Result<File>,
) -> Option<Difference> {
    let rule = file_rules::rule(tree, open.id());
    // Only a file on a shared file system could become equal by the freeze.
    let capture_mode = match file_rules::is_among_logs(tree, open.id()) {
        true => CaptureMode::Frozen,
        false => capture_mode,
    };
    let Some(difference) = differs(open, tree.build(open.id()), status, capture_mode, &file) else {
        let is_other = has_same_contents(tree, open, status, file) == Some(false);
        return is_other.then(|| Difference::Content(OTHER_CONTENTS.to_owned()));
    };
    let size = open.file.size.get();
    let will_do = matches!(difference, Difference::Content(_))
        && match rule {
            Some(Rule::Log { .. }) => true,
            // A mapping beyond the end of the file would raise `SIGBUS`.
            Some(Rule::HostCache) => status.size >= size,
            _ if data::is_in_place(tree) => may_change_in_place(tree, open, status),
            _ if status.size != size => false,
            Some(Rule::Contents(fingerprint)) => {
                !matters_as_inode(tree, open)
                    && has_digest(tree, open, fingerprint, status, file) == Some(true)
            }
            // An equal copy of the data may have stayed in place.
            _ => data::is_replicated(tree, &open.path),
        };
    (!will_do).then_some(difference)
}

/// Returns whether the processes can go on with a file that has changed during a reboot. Others may change at any time what they only
/// read or append to, but cannot put another file in its place. A boot does that with logs and with the host's files in `/run`.
fn may_change_in_place(tree: &Tree, open: &OpenFile, status: &Status) -> bool {
    let (uses, path) = (tree.uses(), &open.path);
    let is_renewed =
        path.starts_with(b"/var/log/") || path.ends_with(b".log") || path.starts_with(b"/run/");
    let has_shrunk = status.size < open.file.size.get();
    let mut all = tree
        .files
        .iter()
        .filter(|file| file.object() == open.object());
    (is_renewed || status.inode == open.file.inode.get())
        && all.all(|file| match file.is_writable() {
            _ if has_shrunk && !uses.vmas(file.id()).is_empty() => false,
            true => file.has(open::APPEND) && (is_renewed || !has_shrunk),
            false => true,
        })
}

/// Returns whether the processes write or lock the file, so that no equal one with another mtime will do.
fn matters_as_inode(tree: &Tree, open: &OpenFile) -> bool {
    let is_used = |file: &OpenFile| file.is_writable() || file.has(open::LOCKED);
    is_used(open)
        || tree
            .files
            .iter()
            .any(|file| file.object() == open.object() && is_used(file))
}

/// Returns whether a file with the source's size and mtime has its contents too, or `None` if nothing tells. Is true for any
/// other file.
pub fn has_same_contents(
    tree: &Tree,
    open: &OpenFile,
    status: &Status,
    file: impl Fn() -> io::Result<File>,
) -> Option<bool> {
    let Some(fingerprint) = file_rules::fingerprint(tree, open.id()) else {
        return Some(true);
    };
    if content(open, status).is_some() || tree.homefs.serves(&open.path) {
        return Some(true);
    }
    if fingerprint.digest == Some(digests::DIFFERENT) {
        return Some(false);
    }
    // No program can set a ctime, so an equal one is that of the same inode, or of its clone.
    let has_ctime = fingerprint.ctime == (status.ctime_seconds, status.ctime_nanoseconds);
    let is_shared = || {
        fingerprint.is_shared
            || CString::new(open.path.as_slice()).is_ok_and(|path| is_elsewhere(&path))
    };
    // A client may keep the times of a file while it caches writes, and sshfs makes up inode numbers.
    let is_same_inode = has_ctime && !digests::may_have_fixed_ctime(status)
        || (has_ctime || status.inode == open.file.inode.get()) && is_shared();
    match is_same_inode {
        true => Some(true),
        false => has_digest(tree, open, fingerprint, status, file),
    }
}

/// Returns `None` if one of the hosts cannot read its file.
fn has_digest(
    tree: &Tree,
    open: &OpenFile,
    fingerprint: &Fingerprint,
    status: &Status,
    file: impl Fn() -> io::Result<File>,
) -> Option<bool> {
    let expected = fingerprint.digest?;
    // A daemon may have opened it before it dropped its privileges.
    let read = || match tree.guest.is_none() && open.has(open::READ) {
        true => or_as_root(&file),
        false => file(),
    };
    let digest = digests::of(status, read);
    let digest = digest
        .inspect_err(|error| tracing::debug!(%error, file = open.display(), "cannot read a file"));
    digest.ok().map(|digest| digest == expected)
}

fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn content(open: &OpenFile, status: &Status) -> Option<Difference> {
    let size = open.file.size.get();
    if size != status.size {
        let text = format!("{} bytes here, {size} on the source", status.size);
        return Some(Difference::Content(text));
    }
    let (seconds, nanoseconds) = (
        open.file.mtime_seconds.get(),
        open.file.mtime_nanoseconds.get(),
    );
    if (seconds, nanoseconds) != (status.mtime_seconds, status.mtime_nanoseconds) {
        let text = format!(
            "mtime {}.{:09} here, {seconds}.{nanoseconds:09} on the source",
            status.mtime_seconds, status.mtime_nanoseconds
        );
        return Some(Difference::Content(text));
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use zerocopy::FromZeros;

    fn regular(flags: u32) -> (OpenFile, Status) {
        let mut file = pmig_wire::file::File::new_zeroed();
        file.kind.set(FileKind::Regular as u16);
        file.flags.set(flags);
        file.mode.set(libc::S_IFREG | 0o644);
        file.size.set(10);
        file.mtime_seconds.set(100);
        let status = Status {
            mode: libc::S_IFREG | 0o600,
            size: 10,
            mtime_seconds: 100,
            ..Status::default()
        };
        let path = b"/x".to_vec();
        (OpenFile { file, path }, status)
    }

    #[test]
    fn permissions_do_not_make_another_file() {
        let (open, status) = regular(open::READ);
        assert_eq!(compare(&open, &status, CaptureMode::Frozen), None);
    }

    #[test]
    fn another_size_or_time_makes_another_file() {
        let (open, mut status) = regular(open::READ);
        status.size = 11;
        assert!(compare(&open, &status, CaptureMode::Running).is_some());
        status.size = 10;
        status.mtime_nanoseconds = 1;
        assert!(compare(&open, &status, CaptureMode::Running).is_some());
    }

    #[test]
    fn a_file_open_for_writing_may_differ_before_the_freeze() {
        let (open, mut status) = regular(open::READ | open::WRITE);
        status.size = 11;
        assert_eq!(compare(&open, &status, CaptureMode::Running), None);
        assert!(compare(&open, &status, CaptureMode::Frozen).is_some());
    }

    #[test]
    fn the_build_decides_about_a_program() {
        let (open, mut status) = regular(open::READ);
        let this = || File::open("/proc/self/exe");
        let here = elf::identity(&this().expect("this program")).expect("read");
        let Some(here) = here else { return };
        let mut build = FileBuild {
            build: pmig_wire::filesync::Build {
                file: 1.into(),
                segments: here.segments,
            },
            id: here.id,
        };
        status.size = 11;
        status.mtime_seconds = 5;
        let found =
            |build: &FileBuild| differs(&open, Some(build), &status, CaptureMode::Frozen, this);
        assert_eq!(found(&build), None);
        build.id[0] ^= 1;
        assert!(matches!(found(&build), Some(Difference::Build(_))));
        build.id[0] ^= 1;
        build.build.segments[0] ^= 1;
        assert!(matches!(found(&build), Some(Difference::Build(_))));
    }

    #[test]
    fn a_directory_is_no_file() {
        let (open, mut status) = regular(open::READ | open::WRITE);
        status.mode = libc::S_IFDIR | 0o755;
        let Some(Difference::Kind(_)) = compare(&open, &status, CaptureMode::Running) else {
            panic!("not noticed");
        };
    }
}
