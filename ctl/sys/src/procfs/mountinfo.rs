// SPDX-License-Identifier: GPL-2.0
//! Parses `/proc/PID/mountinfo` (proc_pid_mountinfo(5)).
//!
//! The `procfs` crate splits at any Unicode white space, leaves octal escapes in place and needs UTF-8.

use crate::procfs;
use crate::procfs::names;
use crate::procfs::path;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::path::PathBuf;

/// A mount.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct MountInfo {
    /// Mount ID.
    pub id: u64,
    /// ID of the parent mount.
    pub parent: u64,
    /// Device number of the file system, as `major:minor`.
    pub device: String,
    /// Root of the mount within the file system.
    pub root: Vec<u8>,
    /// Mount point.
    pub point: Vec<u8>,
    /// Per-mount options: `ro`, `nosuid` …
    pub options: Vec<String>,
    /// Whether propagation is shared (`shared:N`).
    pub is_shared: bool,
    /// Whether it is a slave mount (`master:N`).
    pub follows: bool,
    /// File system type.
    pub kind: String,
    /// What is mounted: a device, or a server and its path.
    pub source: Vec<u8>,
    /// Superblock options, escaped by [`names::escape`].
    pub file_system_options: Vec<String>,
}

impl MountInfo {
    /// Returns [`Self::point`] as a path.
    pub fn point(&self) -> &Path {
        Path::new(OsStr::from_bytes(&self.point))
    }

    /// Returns [`Self::root`] as a path.
    pub fn root(&self) -> &Path {
        Path::new(OsStr::from_bytes(&self.root))
    }

    /// Returns whether the mount itself allows writing. Its file system may not.
    pub fn is_writable(&self) -> bool {
        self.options.iter().any(|option| option == "rw")
    }
}

/// Decodes the three-digit octal escapes of spaces, tabs, newlines and backslashes.
fn unescape(word: &str) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(word.len());
    let word = names::unescape(word);
    let mut rest = word.as_slice();
    while let Some((first, tail)) = rest.split_first() {
        let digits = tail
            .get(..3)
            .and_then(|three| std::str::from_utf8(three).ok());
        let code = digits.and_then(|three| u8::from_str_radix(three, 8).ok());
        match code.filter(|_| *first == b'\\') {
            Some(byte) => {
                bytes.push(byte);
                rest = tail.get(3..).unwrap_or_default();
            }
            None => {
                bytes.push(*first);
                rest = tail;
            }
        }
    }
    bytes
}

fn line(text: &str) -> Option<MountInfo> {
    let (mount, system) = text.split_once(" - ")?;
    let words: Vec<&str> = mount.split(' ').collect();
    let [id, parent, device, root, point, options, fields @ ..] = words.as_slice() else {
        return None;
    };
    let list = |words: &str| words.split(',').map(str::to_owned).collect();
    let mut system = system.splitn(3, ' ');
    let kind = system.next()?.to_owned();
    Some(MountInfo {
        id: id.parse().ok()?,
        parent: parent.parse().ok()?,
        device: (*device).to_owned(),
        root: unescape(root),
        point: unescape(point),
        options: list(options),
        is_shared: fields.iter().any(|field| field.starts_with("shared:")),
        follows: fields.iter().any(|field| field.starts_with("master:")),
        kind,
        source: unescape(system.next()?),
        file_system_options: list(system.next()?),
    })
}

/// Returns whether `path` is `directory` or below it.
pub fn is_below(path: &[u8], directory: &[u8]) -> bool {
    let rest = path.strip_prefix(directory);
    rest.is_some_and(|rest| directory == b"/" || rest.is_empty() || rest.starts_with(b"/"))
}

/// Returns the visible mounts, parents first. A mount is hidden by one mounted on top of it, and by a later one on an
/// ancestor directory.
fn visible(all: Vec<MountInfo>) -> Vec<MountInfo> {
    let is_child = |one: &MountInfo, parent: u64| one.parent == parent && one.id != parent;
    let is_first = |one: &&MountInfo| !all.iter().any(|other| is_child(one, other.id));
    let mut next: Vec<&MountInfo> = all.iter().filter(is_first).collect();
    let mut seen = Vec::with_capacity(all.len());
    while let Some(mount) = next.pop() {
        let children: Vec<&MountInfo> = all.iter().filter(|one| is_child(one, mount.id)).collect();
        if let Some(cover) = children.iter().find(|one| one.point == mount.point) {
            next.push(cover);
            continue;
        }
        seen.push(mount.clone());
        let is_hidden = |one: &MountInfo| {
            let mut others = children.iter().filter(|other| other.point != one.point);
            others.any(|other| is_below(&one.point, &other.point))
        };
        next.extend(children.iter().filter(|one| !is_hidden(one)));
    }
    seen
}

/// Returns the mounts that a thread sees, parents first.
pub fn of(tid: &str) -> io::Result<Vec<MountInfo>> {
    let text = procfs::read_to_string(path::of(tid, "mountinfo"))?;
    let all: Option<Vec<MountInfo>> = text.lines().map(line).collect();
    let all = all.ok_or_else(|| io::Error::other("cannot parse mountinfo"))?;
    Ok(visible(all))
}

/// Returns the mount among `mounts` that has `path`, or would have it. Of several at one point, the last is on top.
pub fn holder<'a>(
    mounts: impl IntoIterator<Item = &'a MountInfo>,
    path: &[u8],
) -> Option<&'a MountInfo> {
    let above = mounts
        .into_iter()
        .filter(|mount| is_below(path, &mount.point));
    above.max_by_key(|mount| mount.point.len())
}

/// Returns the [`holder`] of `path`, which may have redundant slashes, and its path within that file system.
pub fn locate<'a>(mounts: &'a [MountInfo], path: &Path) -> Option<(&'a MountInfo, PathBuf)> {
    let path = PathBuf::from_iter(path.components());
    let mount = holder(mounts, path.as_os_str().as_bytes())?;
    let rest = path.strip_prefix(mount.point()).ok()?.components();
    Some((mount, mount.root().components().chain(rest).collect()))
}

/// Returns each value of the file system's option `name`, still escaped.
pub fn values<'a>(mount: &'a MountInfo, name: &'a str) -> impl Iterator<Item = &'a str> {
    let options = mount.file_system_options.iter();
    options.filter_map(move |option| option.strip_prefix(name)?.strip_prefix('='))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_read() {
        let text = r"36 35 98:0 /mnt1 /mnt\0402 ro,noatime shared:7 master:1 - ext3 /dev/root rw,errors=continue";
        let one = line(text).expect("readable");
        assert_eq!((one.id, one.parent), (36, 35));
        assert_eq!((one.device.as_str(), one.kind.as_str()), ("98:0", "ext3"));
        assert_eq!(
            (&one.root[..], &one.point[..]),
            (&b"/mnt1"[..], &b"/mnt 2"[..])
        );
        assert!(one.is_shared && one.options == ["ro", "noatime"]);
        assert_eq!(one.file_system_options, ["rw", "errors=continue"]);
        assert_eq!(line("36 35 98:0 / /x rw"), None);
    }

    #[test]
    fn paths_are_bytes() {
        let text = names::escape(b"36 35 98:0 /\xe9t\xe9 /caf\xe9\\040 rw - tmpfs \xff rw");
        let one = line(&text).expect("readable");
        assert_eq!(one.root, b"/\xe9t\xe9");
        assert_eq!(one.point, b"/caf\xe9 ");
    }

    #[test]
    fn hidden_mounts_are_left_out() {
        let mount = |id, parent, point: &str| MountInfo {
            id,
            parent,
            point: point.into(),
            ..MountInfo::default()
        };
        let all = vec![
            mount(10, 1, "/"),
            mount(11, 10, "/a/b"),
            // Mounted later on an ancestor of 11.
            mount(12, 10, "/a"),
            mount(13, 12, "/a/c"),
            // On top of 13.
            mount(14, 13, "/a/c"),
            mount(15, 13, "/a/c/d"),
            mount(16, 14, "/a/c/e"),
            mount(17, 10, "/ab"),
        ];
        let mut seen: Vec<u64> = visible(all).iter().map(|one| one.id).collect();
        assert_eq!(seen.first(), Some(&10));
        seen.sort_unstable();
        assert_eq!(seen, [10, 12, 14, 16, 17]);
    }

    #[test]
    fn a_path_is_located_in_its_nearest_mount() {
        let table = [
            "1 0 8:1 / / rw - ext4 a rw",
            "2 1 8:2 /data /srv/www rw - ext4 b rw",
        ];
        let mounts = table.map(|text| line(text).expect("readable"));
        let find = |path| {
            let (mount, inner) = locate(&mounts, Path::new(path)).expect("a mount");
            (mount.id, inner.into_os_string())
        };
        assert_eq!(find("/srv//www/a/"), (2, "/data/a".into()));
        assert_eq!(find("/srv/www"), (2, "/data".into()));
        assert_eq!(find("/srv/www2"), (1, "/srv/www2".into()));
    }

    #[test]
    fn this_process_sees_a_root() {
        let all = of("self").expect("readable");
        assert_eq!(all.first().map(|one| one.point.as_slice()), Some(&b"/"[..]));
    }
}
