// SPDX-License-Identifier: GPL-2.0
//! Resolves the targets of inotify watches and fanotify marks.
//!
//! `/proc/PID/fdinfo` identifies them only by inode (fs/notify/fdinfo.c). Their paths are found through file handles,
//! or among the tree's open files.

use crate::error::io;
use crate::error::CaptureError;
use crate::files::held;
use crate::image::capture_mode::CaptureMode;
use crate::image::file::OpenFile;
use crate::image::fsnotify::DELETED;
use crate::image::tree::Tree;
use pmig_host::paths::path_of;
use pmig_sys::file;
use pmig_sys::file::Status;
use pmig_sys::procfs;
use pmig_sys::procfs::mountinfo;
use pmig_sys::procfs::mountinfo::MountInfo;
use pmig_wire::file::FileKind;
use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::collections::HashMap;
use std::ffi::CString;
use std::ffi::OsStr;
use std::fs;
use std::fs::File;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// An inotify instance or fanotify group.
pub(crate) struct Watcher<T> {
    /// ID of the open file.
    pub(crate) id: u32,
    /// Bytes of unread events.
    pub(crate) waiting: u32,
    /// Its parsed fdinfo.
    pub(crate) shown: T,
}

/// Inspects all open files of `kind`. `read` parses their fdinfo.
pub(crate) fn watchers<T>(
    tree: &Tree,
    kind: FileKind,
    capture_mode: CaptureMode,
    read: impl Fn(&str) -> Option<T>,
) -> Result<Vec<Watcher<T>>, CaptureError> {
    let mut found = Vec::new();
    let uses = LazyCell::new(|| tree.uses());
    for of in tree.files.iter().filter(|of| of.kind() == kind) {
        let Some(holder) = uses.descriptors(of.id()).first() else {
            continue;
        };
        match inspect(of, holder.name(), capture_mode, &read) {
            Ok((waiting, shown)) => found.push(Watcher {
                id: of.id(),
                waiting,
                shown,
            }),
            // A running process may have closed the fd.
            Err(_) if capture_mode == CaptureMode::Running => {}
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}

fn inspect<T>(
    of: &OpenFile,
    (tid, fd): (u32, u32),
    capture_mode: CaptureMode,
    read: impl Fn(&str) -> Option<T>,
) -> Result<(u32, T), CaptureError> {
    let what = format!("duplicate file descriptor {fd}");
    let copy = held::duplicate(of, (tid, fd), capture_mode).map_err(io(what))?;
    let text = held::fdinfo(copy.as_fd())
        .map_err(io(format!("read the fdinfo of file descriptor {fd}")))?;
    let waiting = file::pipe_queued_bytes(copy.as_fd());
    let waiting = waiting.map_err(io(format!(
        "count the queued events of file descriptor {fd}"
    )))?;
    let shown = read(&text).ok_or_else(|| {
        let text = format!("cannot parse the fdinfo of file descriptor {fd}: {text:?}");
        CaptureError::Lost(text)
    })?;
    Ok((u32::try_from(waiting).unwrap_or(u32::MAX), shown))
}

/// The `name:value` fields of a line such as `wd:1 ino:61af`.
pub(crate) struct Words<'a>(HashMap<&'a str, &'a str>);

impl<'a> Words<'a> {
    pub(crate) fn of(line: &'a str) -> Self {
        let words = line.split_ascii_whitespace();
        Self(words.filter_map(|word| word.split_once(':')).collect())
    }

    /// Parses a hexadecimal field.
    pub(crate) fn number<T: TryFrom<u64>>(&self, name: &str) -> Option<T> {
        let number = u64::from_str_radix(self.0.get(name)?, 16).ok()?;
        number.try_into().ok()
    }
}

/// A watched inode as fdinfo shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) inode: u64,
    /// As `makedev(3)`.
    pub(crate) device: u64,
    /// Type and bytes of the file handle.
    pub(crate) handle: Option<(i32, Vec<u8>)>,
}

impl Target {
    /// Parses fields such as `ino:61af sdev:fe00001 fhandle-bytes:8 fhandle-type:1 f_handle:af610000d0a0ab05`.
    pub(crate) fn of(words: &Words<'_>) -> Option<Self> {
        // The kernel's internal `dev_t` encoding (include/linux/kdev_t.h).
        let device: u32 = words.number("sdev")?;
        let handle = words.0.get("f_handle").and_then(|hex| {
            let pairs = hex.as_bytes().chunks(2);
            let bytes = pairs.map(|pair| {
                let pair = std::str::from_utf8(pair).ok()?;
                u8::from_str_radix(pair, 16).ok()
            });
            let kind = words.number("fhandle-type")?;
            Some((kind, bytes.collect::<Option<Vec<u8>>>()?))
        });
        Some(Self {
            inode: words.number("ino")?,
            device: libc::makedev(device >> 20, device & 0xf_ffff),
            handle,
        })
    }
}

/// Resolves inodes to paths, with caches.
#[derive(Default)]
pub(crate) struct Search {
    /// An open directory of each file system, by device; `None` if it is not mounted.
    mounts: HashMap<u64, Option<File>>,
    /// Paths of the open files and their ancestors, by device and inode.
    candidates: Option<HashMap<(u64, u64), Vec<u8>>>,
}

impl Search {
    /// Returns the path and file type of a watched inode.
    pub(crate) fn find(&mut self, tree: &Tree, watch: &Target) -> Option<(Vec<u8>, u32)> {
        let by_handle = self.by_handle(watch);
        let path = by_handle.or_else(|| {
            let candidates = self.candidates.get_or_insert_with(|| candidates(tree));
            candidates.get(&(watch.device, watch.inode)).cloned()
        })?;
        let status = status(&path)?;
        let is_same = (status.device, status.inode) == (watch.device, watch.inode);
        is_same.then(|| (path, status.kind()))
    }

    /// Like [`Self::find`], for a file that is known to be deleted. See [`DELETED`].
    pub(crate) fn deleted(&mut self, tree: &Tree, watch: &Target) -> Option<(Vec<u8>, u32)> {
        let uses = tree.uses();
        let is_it = |of: &&OpenFile| {
            (of.file.device.get(), of.file.inode.get()) == (watch.device, watch.inode)
        };
        let id = match tree
            .files
            .iter()
            .filter(is_it)
            .find(|of| !uses.descriptors(of.id()).is_empty())
        {
            Some(of) => of.is_deleted().then(|| of.id())?,
            None => match self
                .open(watch)?
                .and_then(|found| file::status_of(found.as_fd()))
            {
                Ok(status) => (status.links == 0).then_some(0)?,
                Err(error) => (error.raw_os_error() == Some(libc::ESTALE)
                    && self.decodes_handles(watch.device))
                .then_some(0)?,
            },
        };
        Some((
            format!("{DELETED}{id}/{}", watch.inode).into_bytes(),
            libc::S_IFREG,
        ))
    }

    /// Returns whether `ESTALE` proves a deletion. overlayfs and network file systems also say it of files that exist.
    fn decodes_handles(&self, device: u64) -> bool {
        use nix::sys::statfs::*;
        let exact = [
            BTRFS_SUPER_MAGIC,
            EXT4_SUPER_MAGIC,
            F2FS_SUPER_MAGIC,
            TMPFS_MAGIC,
            XFS_SUPER_MAGIC,
        ];
        let mount = self.mounts.get(&device).and_then(Option::as_ref);
        mount.is_some_and(|own| {
            fstatfs(own).is_ok_and(|found| exact.contains(&found.filesystem_type()))
        })
    }

    fn open(&mut self, watch: &Target) -> Option<std::io::Result<OwnedFd>> {
        let (kind, bytes) = watch.handle.as_ref()?;
        let mount = self
            .mounts
            .entry(watch.device)
            .or_insert_with(|| mount(watch.device));
        Some(file::open_by_handle(mount.as_ref()?.as_fd(), *kind, bytes))
    }

    fn by_handle(&mut self, watch: &Target) -> Option<Vec<u8>> {
        let (device, found) = (watch.device, self.open(watch)?.ok()?);
        let link = fs::read_link(procfs::path::own_fd(found.as_raw_fd())).ok()?;
        let path = link.as_os_str().as_bytes().to_vec();
        // For an unlinked inode or a disconnected dentry, the link is not a usable path.
        let leads_there = status(&path)
            .is_some_and(|status| (status.device, status.inode) == (device, watch.inode));
        leads_there.then_some(path)
    }
}

fn status(path: &[u8]) -> Option<Status> {
    let path = CString::new(path).ok().filter(|_| path.starts_with(b"/"))?;
    file::status_of_path(&path, false).ok()
}

/// Opens a mount point of the file system on `device`, as the calling thread sees it.
fn mount(device: u64) -> Option<File> {
    let wanted = format!("{}:{}", libc::major(device), libc::minor(device));
    let places = mountinfo::of("thread-self").ok()?.into_iter();
    let open = |place: MountInfo| {
        let how = libc::O_DIRECTORY | libc::O_NONBLOCK;
        let mut options = fs::OpenOptions::new();
        let path = OsStr::from_bytes(&place.point);
        options.read(true).custom_flags(how).open(path).ok()
    };
    places.filter(|one| one.device == wanted).find_map(open)
}

fn candidates(tree: &Tree) -> HashMap<(u64, u64), Vec<u8>> {
    let paths = tree.files.iter().map(|of| of.path.as_slice());
    let named = paths.filter(|path| path.starts_with(b"/"));
    let all: BTreeSet<&Path> = named.flat_map(|path| path_of(path).ancestors()).collect();
    all.into_iter()
        .filter_map(|path| {
            let path = path.as_os_str().as_bytes();
            let status = status(path)?;
            Some(((status.device, status.inode), path.to_vec()))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::image;
    use std::os::linux::fs::MetadataExt;

    #[test]
    fn directories_above_open_files_are_found() {
        let mut tree = Tree::default();
        let mut of = image::file::OpenFile {
            file: zerocopy::FromZeros::new_zeroed(),
            path: b"/proc/self".to_vec(),
        };
        of.file.id.set(1);
        tree.files.push(of);
        let root = fs::metadata("/").expect("a root");
        let watch = Target {
            inode: root.st_ino(),
            device: root.st_dev(),
            handle: None,
        };
        let found = Search::default().find(&tree, &watch);
        assert_eq!(found, Some((b"/".to_vec(), libc::S_IFDIR)));
        let other = Target {
            inode: u64::MAX,
            ..watch
        };
        assert_eq!(Search::default().find(&tree, &other), None);
    }
}
