// SPDX-License-Identifier: GPL-2.0
//! Which of the server's file systems its twin gets, and where it mounts them.

use pmig_replica::Source;
use pmig_sys::mount;
use pmig_sys::procfs;
use pmig_sys::procfs::mountinfo;
use pmig_sys::procfs::mountinfo::MountInfo;
use pmig_sys::stored;
use serde::Deserialize;
use serde::Serialize;
use std::ffi::CString;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::path::PathBuf;

/// The state directory of the agent. Of that, the twin gets only the saved work.
pub const STATE: &str = "/var/lib/pmig";
/// The entry of each tree in which the way back stages its files.
pub const STAGING: &str = ".pmig-twin";
/// What belongs to a running host. The saved work has the files of `/tmp`, and the twin is no member of the cluster.
const OF_THE_HOST: [&str; 6] = [
    "/boot",
    "/etc/pmig/trust",
    "/etc/resolv.conf",
    "/tmp",
    "/usr/lib/modules",
    "/var/log/journal",
];
/// The directories of a twin that the spare reads or writes from outside. The first three have its units.
pub(crate) const USED_BY_THE_SPARE: [&str; 5] = [
    "/etc/systemd/system",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    STATE,
    "/var/log/journal",
];
/// The twin's boot mounts its own there.
const OF_THE_KERNEL: [&str; 4] = ["/dev", "/proc", "/run", "/sys"];
/// The twin's engines mount their own in these entries of `/var/lib`.
const OF_ENGINES: [&str; 6] = [
    "containerd",
    "containers",
    "docker",
    "incus",
    "lxc",
    "lxcfs",
];

/// A local file system, or the part of it that is mounted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tree {
    /// Its mount point on the server.
    pub point: PathBuf,
    /// What the twin does not get, relative to that.
    pub excluded: Vec<PathBuf>,
}

/// A mount of the twin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    /// The index of a [`Tree`].
    pub tree: usize,
    /// What is mounted of it.
    pub part: PathBuf,
    /// Where.
    pub point: PathBuf,
    /// Whether it allows writing.
    pub is_writable: bool,
}

/// The server's local file systems.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileSystems {
    /// The first is the root.
    pub trees: Vec<Tree>,
    /// All but the root.
    pub mounts: Vec<Mount>,
    /// The mount points whose contents the twin lacks. What it wrote there would end up beneath the server's mount.
    pub hidden: Vec<PathBuf>,
    /// The mount points in `/boot`. The twin has them as empty directories, since `ProtectSystem=` mounts over them.
    pub of_boot: Vec<PathBuf>,
}

impl Tree {
    /// Opens it on the server, without the mounts in it.
    pub fn open(&self) -> io::Result<OwnedFd> {
        let point = CString::new(self.point.as_os_str().as_encoded_bytes())?;
        mount::copy(&point, false)
    }

    /// Opens it on the server, to be replicated.
    pub fn source(&self) -> io::Result<Source> {
        let whole = Source::new(self.open()?, &self.point);
        let excluded = self.excluded.iter();
        Ok(excluded.fold(whole, |source, path| source.exclude(path)))
    }

    /// Returns the bytes in use on the server, which include those that are excluded.
    pub fn used_bytes(&self) -> io::Result<u64> {
        let status = rustix::fs::statvfs(&self.point)?;
        Ok((status.f_blocks - status.f_bfree) * status.f_frsize)
    }
}

impl FileSystems {
    /// Describes this host's, without the paths that the administrator has `left`. Also returns the mounts that the twin would lack.
    pub fn of_host(left: &[PathBuf]) -> io::Result<(Self, Vec<String>)> {
        for path in USED_BY_THE_SPARE {
            let existing = Path::new(path).ancestors().find(|path| path.is_symlink());
            if let Some(link) = existing {
                let text = format!("{} is a symlink, which the spare would follow: make it a bind mount, or reboot without --via", link.display());
                return Err(io::Error::other(text));
            }
        }
        let mut excluded = Vec::from_iter(OF_THE_HOST.map(PathBuf::from));
        excluded.extend_from_slice(left);
        let swaps = procfs::read_to_string("/proc/swaps")?;
        let swaps = swaps.lines().filter_map(|line| line.split_once(' '));
        excluded.extend(
            swaps
                .filter(|(_, rest)| rest.contains("file"))
                .map(|(path, _)| path.into()),
        );
        excluded.extend(stored::entries(STATE.as_ref())?);
        excluded.extend(["away.json", "twins"].map(|name| Path::new(STATE).join(name)));
        let kinds = procfs::read_to_string("/proc/filesystems")?;
        // The others have the prefix `nodev`.
        let on_devices = kinds.lines().filter_map(|line| line.strip_prefix('\t'));
        let local = Vec::from_iter(on_devices.chain(["zfs"]).filter(|kind| *kind != "fuseblk"));
        Self::of(&mountinfo::of("self")?, &local, &excluded)
    }

    /// Also leaves out what the agent has added to [`STATE`] since [`Self::of_host`], but for the saved work.
    pub fn exclude_state(&mut self) -> io::Result<()> {
        let mut entries = stored::entries(STATE.as_ref())?;
        entries.retain(|entry| !entry.ends_with("reboot"));
        for Tree { excluded, .. } in &mut self.trees {
            // Mounts may lead there from any path of the tree.
            if let Some(known) = excluded
                .iter()
                .find(|path| path.ends_with("away.json"))
                .cloned()
            {
                let names = entries.iter().filter_map(|entry| entry.file_name());
                let mut paths = Vec::from_iter(names.map(|name| known.with_file_name(name)));
                paths.retain(|path| !excluded.contains(path));
                excluded.extend(paths);
            }
        }
        Ok(())
    }

    /// Returns the trees that the twin can write.
    pub fn writable(&self) -> impl Iterator<Item = &Tree> {
        let is_written = |index| {
            index == 0
                || self
                    .mounts
                    .iter()
                    .any(|mount| mount.tree == index && mount.is_writable)
        };
        (0..)
            .zip(&self.trees)
            .filter_map(move |(index, tree)| is_written(index).then_some(tree))
    }

    /// `local` are the types of file system that are replicated.
    pub(crate) fn of(
        mounts: &[MountInfo],
        local: &[&str],
        excluded: &[PathBuf],
    ) -> io::Result<(Self, Vec<String>)> {
        let is_left = |path: &Path| {
            excluded.iter().any(|left| path.starts_with(left))
                || OF_THE_KERNEL.iter().any(|top| path.starts_with(top))
        };
        let mut wanted = Vec::from_iter(mounts.iter().filter(|mount| {
            let top = mountinfo::locate(mounts, mount.point()).map(|(top, _)| top.id);
            top == Some(mount.id) && !is_left(mount.point())
        }));
        // The root comes first, and a file system before the bind mounts of its parts.
        wanted.sort_by_key(|mount| (mount.point != b"/", mount.root.len()));
        let (mut all, mut origins, mut lacking) =
            (Self::default(), Vec::<&MountInfo>::new(), vec![]);
        for mount in wanted {
            let point = mount.point();
            let is_local = local.contains(&mount.kind.as_str());
            let within = |name: &&str| point.strip_prefix(Path::new("/var/lib").join(name)).ok();
            let of_engine = OF_ENGINES.iter().find_map(within);
            let is_within_engine = of_engine.is_some_and(|rest| rest != Path::new(""));
            let overlaps = |tree: &&MountInfo| {
                tree.device == mount.device && tree.root().starts_with(mount.root())
            };
            let (tree, part) = match place_of(&origins, &mount.device, mount.root()) {
                Some(_) if is_within_engine => continue,
                Some(place) => place,
                None if of_engine.is_some() && !is_local => continue,
                None if is_local && !is_within_engine && !origins.iter().any(overlaps) => {
                    origins.push(mount);
                    all.trees.push(Tree {
                        point: point.into(),
                        excluded: vec![STAGING.into(), "lost+found".into()],
                    });
                    (origins.len() - 1, PathBuf::new())
                }
                None if mount.point == b"/" => {
                    let text = format!(
                        "a twin needs a local root file system, and not {}",
                        mount.kind
                    );
                    return Err(io::Error::other(text));
                }
                None => {
                    lacking.push(format!("the mount {} ({})", point.display(), mount.kind));
                    all.hidden.push(point.into());
                    continue;
                }
            };
            all.mounts.extend((mount.point != b"/").then(|| Mount {
                tree,
                part,
                point: point.into(),
                is_writable: mount.is_writable(),
            }));
        }
        let is_twins_own = |path: &Path| {
            let mut own = OF_THE_KERNEL.iter().chain(&OF_THE_HOST);
            own.any(|top| path.starts_with(top))
        };
        let left = mounts.iter().map(MountInfo::point);
        let left = left.filter(|point| is_left(point) && !is_twins_own(point));
        all.hidden.extend(left.map(PathBuf::from));
        let points = mounts.iter().map(MountInfo::point);
        all.of_boot = Vec::from_iter(
            points
                .filter(|point| point.starts_with("/boot"))
                .map(PathBuf::from),
        );
        all.hidden.sort();
        all.hidden.dedup_by(|inner, outer| inner.starts_with(outer));
        for (mount, inner) in excluded
            .iter()
            .filter_map(|path| mountinfo::locate(mounts, path))
        {
            if let Some((tree, part)) = place_of(&origins, &mount.device, &inner) {
                all.trees[tree].excluded.push(part);
            }
        }
        Ok((all, lacking))
    }
}

/// Returns the index of the tree that has the path `inner` of the file system on `device`, and that path within the tree.
fn place_of(trees: &[&MountInfo], device: &str, inner: &Path) -> Option<(usize, PathBuf)> {
    let mut same = (0..).zip(trees).filter(|(_, tree)| tree.device == device);
    same.find_map(|(index, tree)| Some((index, inner.strip_prefix(tree.root()).ok()?.into())))
}
