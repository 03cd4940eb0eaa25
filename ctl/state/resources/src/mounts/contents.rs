// SPDX-License-Identifier: GPL-2.0
//! Captures the contents of private mounts, whose files migrate with the tree.

use crate::mounts::overlay::Layers;
use pmig_files::manifest::PROTECTED;
use pmig_files::manifest::SPECIAL;
use pmig_files::stale_copies::capture::follower;
use pmig_host::paths::path_of;
use pmig_host::paths::split;
use pmig_host::view;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::data;
use pmig_image::error::CaptureError;
use pmig_image::file::OpenFile;
use pmig_image::mounts::is_harmless_device;
use pmig_image::mounts::MountPoint;
use pmig_image::mounts::Node;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_runtime::container::baseline::Baseline;
use pmig_runtime::container::baseline::Change;
use pmig_runtime::container::image::Storage;
use pmig_sys::file;
use pmig_sys::file::Status;
use pmig_sys::id_ranges::IdRanges;
use pmig_sys::procfs;
use pmig_sys::walk;
use pmig_sys::walk::Entry;
use pmig_sys::xattr;
use pmig_wire::mount::MountNode;
use pmig_wire::mount::MountSource;
use pmig_wire::mount::NODE_GONE;
use std::collections::HashMap;
use std::collections::HashSet;
use std::ffi::CString;
use std::fs;
use std::io::Error;
use std::io::ErrorKind;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;
use std::path::PathBuf;
use zerocopy::FromZeros;

/// Walks the private mounts, which the calling thread must see. Their regular files migrate whether or not they are
/// open.
pub(crate) fn contents(tree: &mut Tree, mode: CaptureMode) -> Result<(), CaptureError> {
    tree.nodes.clear();
    // Admission refuses an unsupported mount, and no agent thread enters such a mount namespace.
    if tree
        .mounts
        .iter()
        .any(|one| one.source == MountSource::Other)
    {
        return Ok(());
    }
    let points = points(&tree.mounts);
    let open = tree.files.iter().filter(|of| of.can_be_offered());
    let open: HashSet<(u64, u64)> = open
        .map(|of| (of.file.device.get(), of.file.inode.get()))
        .collect();
    let mut next = tree.files.last().map_or(1, |of| of.id().saturating_add(1));
    let tid = tree.first().map_or(0, Image::host_tid);
    let ids = tree
        .rootless_credentials()
        .map(|own| own.ranges.unwrap_or_default());
    // `extract` does not know hard links.
    let takes_links = data::root_workload(tree).is_some()
        && (!tree.copied.is_checkpoint || data::is_in_place(tree));
    let mut mounts = std::mem::take(&mut tree.mounts);
    for mount in &mut mounts {
        if !mount.source.has_own_files() || view::is_covered(&mount.path) {
            continue;
        }
        let mut walk = Walk {
            points: &points,
            open: &open,
            next: &mut next,
            nodes: Vec::new(),
            files: &mut tree.files,
            ids: ids.as_ref(),
            first_names: None,
        };
        let changes = tree
            .container
            .as_ref()
            .filter(|own| mount.path == b"/" && !own.engine.is_sandbox());
        let walked = match changes {
            Some(own) if own.storage == Storage::Copied => {
                let since = match (&own.baseline, mode) {
                    (Some(baseline), _) => walk.since(baseline),
                    (None, CaptureMode::Running) => Ok(()),
                    (None, CaptureMode::Frozen) => {
                        Err("the destination has not asked for it".to_owned())
                    }
                };
                let failed =
                    |odd| CaptureError::Lost(format!("cannot copy the root file system: {odd}"));
                Ok(since.map_err(failed)?)
            }
            Some(own) => {
                let open = walk.files.iter().filter(|of| of.can_be_offered());
                let names =
                    open.map(|of| ((of.file.device.get(), of.file.inode.get()), of.path.clone()));
                walk.first_names = takes_links.then(|| names.collect());
                walk.changes(Path::new("/"), &view::on_host(&own.changes))
            }
            None if mount.source == MountSource::Overlay => walk.overlay(tid, &mount.path),
            None => walk.all(&mount.path),
        };
        match walked {
            Ok(()) => tree.nodes.append(&mut walk.nodes),
            Err(odd) => {
                mount.source = MountSource::Other;
                mount.from = odd.into_bytes();
            }
        }
    }
    tree.mounts = mounts;
    Ok(())
}

fn points(mounts: &[MountPoint]) -> HashSet<Vec<u8>> {
    mounts.iter().map(|one| one.path.clone()).collect()
}

/// Lists the nodes of mount `of`, which must hold no regular files. The calling thread must see `mounts`. The error
/// says what cannot be recreated.
pub(crate) fn nodes(mounts: &[MountPoint], of: &MountPoint) -> Result<Vec<Node>, String> {
    let mut files = Vec::new();
    let mut walk = Walk {
        points: &points(mounts),
        open: &HashSet::new(),
        next: &mut 1,
        nodes: Vec::new(),
        files: &mut files,
        ids: None,
        first_names: None,
    };
    walk.all(&of.path)?;
    let nodes = walk.nodes;
    match files.first() {
        Some(file) => Err(format!("a file: {}", file.display())),
        None => Ok(nodes),
    }
}

/// Returns whether an entry was removed during the walk, which is not an error.
fn is_gone(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

/// Calls `visit` for the entries of the directory `root`, which the processes see at `point`, and enters those for which it says so.
fn walk_below(
    root: &Path,
    point: &[u8],
    mut visit: impl FnMut(&Entry) -> Result<bool, String>,
) -> Result<(), String> {
    let mut walk = walk::Walk::new(root, point).map_err(named(point))?;
    while let Some(entry) = walk.advance().map_err(named(point))? {
        if visit(&entry)? {
            walk.enter(&entry).map_err(named(&entry.path))?;
        }
    }
    Ok(())
}

fn named(path: &[u8]) -> impl Fn(Error) -> String + '_ {
    move |error| format!("{error}: {}", path_of(path).display())
}

struct Walk<'a> {
    points: &'a HashSet<Vec<u8>>,
    open: &'a HashSet<(u64, u64)>,
    next: &'a mut u32,
    nodes: Vec<Node>,
    files: &'a mut Vec<OpenFile>,
    /// The owners of what may be copied, in a rootless container. Its user can mount what he cannot read.
    ids: Option<&'a IdRanges>,
    /// The name under which each file is copied, by device and inode, if its other names can be hard links to that.
    first_names: Option<HashMap<(u64, u64), Vec<u8>>>,
}

impl Walk<'_> {
    /// Walks a whole mount, parents first. The error says what cannot be recreated.
    fn all(&mut self, root: &[u8]) -> Result<(), String> {
        let mut owner = None;
        walk_below(path_of(root), root, |entry| {
            let path = &entry.path;
            let mut status = match entry.status() {
                Err(error) if is_gone(&error) => return Ok(false),
                status => status.map_err(named(path))?,
            };
            let is_point = path != root && self.points.contains(path);
            // The owner of what is mounted there may have no ID on this file system.
            let owner = *owner.get_or_insert((status.uid, status.gid));
            if is_point {
                (status.uid, status.gid) = owner;
            }
            self.one(path, &status, is_point)?;
            let is_covered = path != root && view::is_covered(path);
            Ok(status.kind() == libc::S_IFDIR && !is_point && !is_covered)
        })
    }

    /// Walks the upper layer of the overlay that thread `tid` has at `point`.
    fn overlay(&mut self, tid: u32, point: &[u8]) -> Result<(), String> {
        let layers = Layers::at(tid, point).map_err(|odd| format!("overlay: {odd}"))?;
        let Some(upper) = layers.upper else {
            return Ok(());
        };
        let layer = PathBuf::from(procfs::path::own_fd(upper.as_raw_fd()) + "/");
        self.changes(path_of(point), &layer)
    }

    /// Walks `layer`, the upper layer of the overlay at `point`.
    fn changes(&mut self, point: &Path, layer: &Path) -> Result<(), String> {
        // The final slash follows a symlink.
        walk_below(&layer.join(""), point.as_os_str().as_bytes(), |entry| {
            let (name, path) = (&entry.path[..], path_of(&entry.path));
            let above = layer.join(path.strip_prefix(point).unwrap_or(path));
            let found = match entry.status() {
                Err(error) if is_gone(&error) => return Ok(false),
                found => found.map_err(named(name))?,
            };
            self.require_own(name, found.uid, found.gid)?;
            let kind = found.kind();
            let is_gone_below = kind == libc::S_IFCHR && found.special == 0;
            let value = |key| match xattr::value(&above, key) {
                // That was its target.
                _ if kind == libc::S_IFLNK => Ok(None),
                Err(error) if is_gone(&error) || error.raw_os_error() == Some(libc::EOPNOTSUPP) => {
                    Ok(None)
                }
                value => value.map_err(named(name)),
            };
            if value(c"trusted.overlay.redirect")?.is_some() {
                return Err(format!(
                    "a renamed directory of a lower layer: {}",
                    path.display()
                ));
            }
            let is_point = path != point && self.points.contains(name);
            // An upper entry replaces the lower one entirely; a directory does so only if it is opaque.
            let is_new = match kind {
                // A user mounts it with `userxattr`.
                libc::S_IFDIR if self.ids.is_some() => {
                    value(c"user.overlay.opaque")?.as_deref() == Some(b"y")
                }
                libc::S_IFDIR => value(c"trusted.overlay.opaque")?.as_deref() == Some(b"y"),
                _ => true,
            };
            if is_new && !is_point {
                self.whiteout(name);
            }
            if is_gone_below || view::is_covered(name) {
                return Ok(false);
            }
            let c_name = CString::new(name).unwrap_or_default();
            let status = match file::status_of_path(&c_name, false) {
                Err(error) if is_gone(&error) => return Ok(false),
                status => status.map_err(named(name))?,
            };
            self.one(name, &status, is_point)?;
            // What a mount hides would be applied to that mount.
            Ok(kind == libc::S_IFDIR && !is_point)
        })
    }

    /// Walks the root file system for what has changed since the destination was sent its `baseline`.
    fn since(&mut self, baseline: &Baseline) -> Result<(), String> {
        let (mut seen, mut listed) = (HashSet::new(), HashSet::new());
        walk_below(Path::new("/"), b"/", |entry| {
            let path = &entry.path;
            seen.insert(path.clone());
            if path != b"/" && (self.points.contains(path) || view::is_covered(path)) {
                return Ok(false);
            }
            let status = entry.status().map_err(named(path))?;
            let (change, is_directory) = (
                baseline.change(path, &status),
                status.kind() == libc::S_IFDIR,
            );
            if change == Change::Replaced {
                self.whiteout(path);
            }
            if change != Change::None {
                if is_directory {
                    baseline
                        .require_xattrs(path, path_of(path))
                        .map_err(named(path))?;
                }
                self.one(path, &status, false)?;
            }
            listed.extend(is_directory.then(|| path.clone()));
            Ok(is_directory)
        })?;
        let is_removed = |path: &&[u8]| {
            !seen.contains(*path) && split(path).is_some_and(|(parent, _)| listed.contains(parent))
        };
        baseline
            .paths()
            .filter(is_removed)
            .for_each(|path| self.whiteout(path));
        Ok(())
    }

    fn require_own(&self, path: &[u8], uid: u32, gid: u32) -> Result<(), String> {
        match self
            .ids
            .is_none_or(|ids| ids.has_user(uid) && ids.has_group(gid))
        {
            true => Ok(()),
            false => Err(format!(
                "a file of an owner or group that the container lacks: {}",
                String::from_utf8_lossy(path)
            )),
        }
    }

    fn whiteout(&mut self, path: &[u8]) {
        let mut node = MountNode::new_zeroed();
        node.flags.set(NODE_GONE);
        self.add(node, path, Vec::new());
    }

    fn add(&mut self, mut node: MountNode, path: &[u8], target: Vec<u8>) {
        node.path.set(path.len() as u32);
        self.nodes.push(Node {
            node,
            path: path.to_vec(),
            target,
        });
    }

    fn one(&mut self, path: &[u8], status: &Status, is_point: bool) -> Result<(), String> {
        let odd = |what: &str| Err(format!("{what}: {}", String::from_utf8_lossy(path)));
        if !is_point {
            self.require_own(path, status.uid, status.gid)?;
        }
        let mut target = Vec::new();
        let mut mode = status.mode;
        if status.kind() == libc::S_IFREG && status.links > 1 && !is_point {
            let Some(names) = &mut self.first_names else {
                return odd("a file with several hard links");
            };
            let first = names
                .entry((status.device, status.inode))
                .or_insert_with(|| path.to_vec());
            if first != path {
                target.clone_from(first);
            }
        }
        match status.kind() {
            _ if is_point && status.kind() != libc::S_IFDIR => mode = libc::S_IFREG | 0o600,
            libc::S_IFREG if !target.is_empty() => {}
            libc::S_IFREG if status.attributes & SPECIAL != 0 => {
                return odd("an immutable, append-only, encrypted or fs-verity file")
            }
            libc::S_IFDIR if !is_point && status.attributes & PROTECTED != 0 => {
                return odd("an immutable or append-only directory")
            }
            libc::S_IFREG => {
                if !self.open.contains(&(status.device, status.inode)) {
                    self.files.push(follower(*self.next, path.to_vec(), status));
                    *self.next = self.next.saturating_add(1);
                }
                return Ok(());
            }
            libc::S_IFLNK => match fs::read_link(path_of(path)) {
                Ok(link) => target = link.into_os_string().into_vec(),
                Err(error) if is_gone(&error) => return Ok(()),
                Err(error) => return odd(&error.to_string()),
            },
            // A listener recreates its socket file, and one without a listener is useless.
            libc::S_IFSOCK => return Ok(()),
            libc::S_IFCHR if is_harmless_device(status.special) => {}
            // systemd uses such a node to mask others.
            libc::S_IFBLK if status.special == 0 => {}
            libc::S_IFCHR | libc::S_IFBLK => return odd("a device"),
            _ => {}
        }
        let mut node = MountNode::new_zeroed();
        node.mode.set(mode);
        node.uid.set(status.uid);
        node.gid.set(status.gid);
        node.special.set(status.special);
        node.mtime_seconds.set(status.mtime_seconds);
        node.mtime_nanoseconds.set(status.mtime_nanoseconds);
        self.add(node, path, target);
        Ok(())
    }
}
