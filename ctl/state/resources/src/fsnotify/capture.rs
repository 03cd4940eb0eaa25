// SPDX-License-Identifier: GPL-2.0
//! Resolves the targets of inotify watches and fanotify marks.
//!
//! `/proc/PID/fdinfo` identifies them only by inode (fs/notify/fdinfo.c). Their paths are found through file handles,
//! among the tree's open files, or by a [walk](super::walk).

use crate::fsnotify::walk::is_overlay;
use crate::fsnotify::walk::Walk;
use pmig_files::held;
use pmig_host::paths::path_of;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::error::io;
use pmig_image::error::CaptureError;
use pmig_image::file::OpenFile;
use pmig_image::fsnotify::DELETED;
use pmig_image::limits::MAX_WATCHES;
use pmig_image::tree::Tree;
use pmig_sys::file;
use pmig_sys::file::Status;
use pmig_sys::file_changes::fanotify_handle;
use pmig_sys::procfs;
use pmig_sys::procfs::mountinfo;
use pmig_sys::sync::lock;
use pmig_wire::file::FileKind;
use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::collections::HashMap;
use std::ffi::CString;
use std::fs;
use std::fs::File;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Mutex;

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

    /// Returns the file type, if `path` is this inode.
    ///
    /// Over several file systems and without `xino`, as in a visitor's /usr, overlayfs gives a file the device of its layer,
    /// and numbers the directories on its own (Documentation/filesystems/overlayfs.rst). Only the handle tells those apart.
    fn kind_at(&self, path: &[u8]) -> Option<u32> {
        let status = status(path).filter(|status| status.inode == self.inode)?;
        let is_same = match &self.handle {
            Some((_, handle)) if is_overlay(path_of(path)) => {
                let how = libc::O_PATH | libc::O_NOFOLLOW;
                let file = File::options()
                    .read(true)
                    .custom_flags(how)
                    .open(path_of(path))
                    .ok()?;
                fanotify_handle(file.as_fd()).ok()?.ends_with(handle)
            }
            _ => status.device == self.device,
        };
        is_same.then(|| status.kind())
    }
}

/// Resolves inodes to paths, with caches.
#[derive(Default)]
pub(crate) struct Search {
    /// The open mount points of each file system, by device.
    mounts: HashMap<u64, Vec<File>>,
    /// The walks that have begun, by device.
    walks: HashMap<u64, Walk>,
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
        watch.kind_at(&path).map(|kind| (path, kind))
    }

    /// Like [`Self::find`], but slow. overlayfs decodes no handles without `nfs_export`, and no handle names a file that has
    /// left the dentry cache.
    pub(crate) fn walk(&mut self, watch: &Target) -> Option<(Vec<u8>, u32)> {
        /// What earlier walks have found. With the survey's, a freeze need not walk.
        static HINTS: Mutex<BTreeMap<(u64, u64), Vec<u8>>> = Mutex::new(BTreeMap::new());
        let key = (watch.device, watch.inode);
        let verify = |path: &[u8]| Some((path.to_vec(), watch.kind_at(path)?));
        let hint = lock(&HINTS).get(&key).cloned();
        if let Some(found) = hint.as_deref().and_then(verify) {
            return Some(found);
        }
        let walk = self.walks.entry(watch.device);
        let walk = walk.or_insert_with(|| Walk::new(mount_points(watch.device)));
        let found = walk.find(watch.inode, |path| verify(path.as_os_str().as_bytes()))?;
        let mut hints = lock(&HINTS);
        if hints.len() >= MAX_WATCHES {
            hints.clear();
        }
        hints.insert(key, found.0.clone());
        Some(found)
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
            None => {
                let found = self.open(watch).next()?;
                match found.and_then(|found| file::status_of(found.as_fd())) {
                    Ok(status) => (status.links == 0).then_some(0)?,
                    Err(error) => (error.raw_os_error() == Some(libc::ESTALE)
                        && self.decodes_handles(watch.device))
                    .then_some(0)?,
                }
            }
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
        let mount = self.mounts.get(&device).and_then(|all| all.first());
        mount.is_some_and(|own| {
            fstatfs(own).is_ok_and(|found| exact.contains(&found.filesystem_type()))
        })
    }

    /// Opens the inode in each mount of its file system. A bind mount has a path only for what is below it.
    fn open<'a>(
        &'a mut self,
        watch: &'a Target,
    ) -> impl Iterator<Item = std::io::Result<OwnedFd>> + 'a {
        let mounts = self.mounts.entry(watch.device).or_insert_with(|| {
            let how = libc::O_DIRECTORY | libc::O_NONBLOCK;
            let open = |point| {
                File::options()
                    .read(true)
                    .custom_flags(how)
                    .open(point)
                    .ok()
            };
            mount_points(watch.device)
                .into_iter()
                .filter_map(open)
                .collect()
        });
        mounts.iter().filter_map(|mount| {
            let (kind, bytes) = watch.handle.as_ref()?;
            Some(file::open_by_handle(mount.as_fd(), *kind, bytes))
        })
    }

    fn by_handle(&mut self, watch: &Target) -> Option<Vec<u8>> {
        self.open(watch).find_map(|found| {
            let link =
                fs::read_link(procfs::path::own_fd(found.as_ref().ok()?.as_raw_fd())).ok()?;
            let path = link.as_os_str().as_bytes().to_vec();
            // For an unlinked inode or a disconnected dentry, the link is not a usable path.
            let leads_there = status(&path)
                .is_some_and(|status| (status.device, status.inode) == (watch.device, watch.inode));
            leads_there.then_some(path)
        })
    }
}

fn status(path: &[u8]) -> Option<Status> {
    let path = CString::new(path).ok().filter(|_| path.starts_with(b"/"))?;
    file::status_of_path(&path, false).ok()
}

/// Lists the mount points of the file system on `device`, as the calling thread sees them.
fn mount_points(device: u64) -> Vec<PathBuf> {
    let wanted = format!("{}:{}", libc::major(device), libc::minor(device));
    let mounts = mountinfo::of("thread-self").into_iter().flatten();
    let mounts = mounts.filter(|mount| mount.device == wanted);
    mounts
        .map(|mount| path_of(&mount.point).to_owned())
        .collect()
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
    use std::os::linux::fs::MetadataExt;
    use std::path::Path;

    /// Runs `test` in a mount namespace of its own, on a directory in which the shell `script` has run.
    fn with_mounts(
        script: &str,
        test: impl FnOnce(&Path) -> std::io::Result<()> + Send,
    ) -> std::io::Result<()> {
        let directory = tempfile::tempdir()?;
        pmig_sys::setns::aside(|| {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS)?;
            let mut shell = std::process::Command::new("sh");
            shell.args(["-c", script]).current_dir(&directory);
            assert!(shell.status()?.success());
            test(directory.path())
        })
    }

    #[test]
    #[ignore = "needs root"]
    fn files_of_an_overlay_and_of_a_second_bind_mount_are_found() -> std::io::Result<()> {
        const MOUNT: &str = "mount --make-rprivate / && mount -t tmpfs none . && cd \"$PWD\" &&
            mkdir -p lower/image upper work root one two/deep && touch lower/image/file two/deep/file &&
            mount -t overlay none -o lowerdir=lower,upperdir=upper,workdir=work root &&
            mkdir root/layer root/one root/two && touch root/layer/file &&
            mount --bind one root/one && mount --bind two root/two";
        with_mounts(MOUNT, |directory| {
            let root = directory.join("root");
            let paths = [
                "image",
                "image/file",
                "layer",
                "layer/file",
                "two",
                "two/deep/file",
            ];
            let mut search = Search::default();
            for path in paths.map(|path| root.join(path)) {
                let status = fs::metadata(&path)?;
                let watch = Target {
                    inode: status.st_ino(),
                    device: status.st_dev(),
                    handle: None,
                };
                let (found, kind) = search.walk(&watch).expect("a path");
                assert_eq!(
                    fs::metadata(path_of(&found))?.st_ino(),
                    watch.inode,
                    "{path:?}"
                );
                assert_eq!(kind, status.st_mode() & libc::S_IFMT);
            }
            Ok(())
        })
    }

    #[test]
    #[ignore = "needs root"]
    fn watches_on_an_overlay_of_two_file_systems_are_found() -> std::io::Result<()> {
        const MOUNT: &str = "mount --make-rprivate / && mkdir own home root && mount -t tmpfs none own &&
            mount -t tmpfs none home && mkdir -p own/share/deep home/share && touch own/share/file home/share/other &&
            for layer in own home; do seq -f $layer/$layer%g 20 | xargs touch; done &&
            mount -t overlay none -o lowerdir=own:home,xino=off root";
        with_mounts(MOUNT, |directory| {
            // The last two have one inode number.
            for name in [
                "share",
                "share/deep",
                "share/file",
                "share/other",
                "own2",
                "home3",
            ] {
                let path = directory.join("root").join(name);
                let inotify =
                    nix::sys::inotify::Inotify::init(nix::sys::inotify::InitFlags::empty())?;
                inotify.add_watch(&path, nix::sys::inotify::AddWatchFlags::IN_ATTRIB)?;
                let watch =
                    Target::of(&Words::of(&held::fdinfo(inotify.as_fd())?)).expect("a watch");
                let found = Search::default().walk(&watch).map(|(path, _)| path);
                assert_eq!(found.as_deref().map(path_of), Some(path.as_path()));
            }
            Ok(())
        })
    }

    #[test]
    fn directories_above_open_files_are_found() {
        let mut tree = Tree::default();
        let mut of = pmig_image::file::OpenFile {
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
