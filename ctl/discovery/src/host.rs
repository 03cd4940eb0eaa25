// SPDX-License-Identifier: GPL-2.0
//! Reads a host's files below a root directory. Only a missing file is an empty answer.

use crate::layout::classify;
use crate::layout::Class;
use crate::mounts::Mounts;
use nix::errno::Errno;
use nix::libc;
use nix::unistd::geteuid;
use pmig_host::file_systems::is_shared;
use pmig_sys::setns;
use std::fs;
use std::fs::Metadata;
use std::io;
use std::io::ErrorKind;
use std::io::Read;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Component;
use std::path::Path;
use std::path::PathBuf;

/// The UIDs of people, by the defaults of login.defs(5).
pub(crate) const LOGIN_UIDS: Range<u32> = 1000..60000;
const MAX_SYMLINKS: usize = 40;
/// `BTRFS_FIRST_FREE_OBJECTID`
const SUBVOLUME_INODE: u64 = 256;
/// Knowing the names of these file systems saves a call that a dead server would block.
const NETWORK: &[&str] = &["9p", "autofs", "ceph", "cifs", "nfs", "nfs4", "smb3"];
/// File systems that hold no data.
#[rustfmt::skip]
const PSEUDO: &[&str] = &[
    "bpf", "cgroup", "cgroup2", "devpts", "devtmpfs", "fuse.lxcfs", "fusectl", "hugetlbfs", "mqueue", "nsfs", "proc",
    "rpc_pipefs", "sysfs",
];

pub(crate) struct Account {
    pub(crate) name: String,
    pub(crate) uid: u32,
    pub(crate) home: PathBuf,
}

/// An existing path without symlinks.
pub(crate) struct Resolved {
    pub(crate) path: PathBuf,
    pub(crate) metadata: Metadata,
    /// The symlinks that led to it.
    pub(crate) links: Vec<PathBuf>,
}

pub(crate) struct Host {
    root: PathBuf,
    pub(crate) mounts: Mounts,
    pub(crate) accounts: Vec<Account>,
}

/// Returns `None` if `path` does not exist, and names it in any other error.
pub(crate) fn existing<T>(result: io::Result<T>, path: &Path) -> io::Result<Option<T>> {
    result.map(Some).or_else(|error| match error.kind() {
        ErrorKind::NotFound | ErrorKind::NotADirectory => Ok(None),
        kind => Err(io::Error::new(kind, format!("{}: {error}", path.display()))),
    })
}

impl Host {
    pub(crate) fn new(root: &Path, mounts: Mounts) -> io::Result<Self> {
        let mut host = Self {
            root: root.into(),
            mounts,
            accounts: Vec::new(),
        };
        let account = |line: &str| {
            let mut fields = line.split(':');
            Some(Account {
                name: fields.next()?.into(),
                uid: fields.nth(1)?.parse().ok()?,
                home: fields.nth(2)?.into(),
            })
        };
        host.accounts = host
            .text(Path::new("/etc/passwd"))?
            .lines()
            .filter_map(account)
            .collect();
        Ok(host)
    }

    /// Returns the path by which this process reaches `path`.
    pub(crate) fn reach(&self, path: &Path) -> PathBuf {
        self.root.join(path.strip_prefix("/").unwrap_or(path))
    }

    pub(crate) fn lstat(&self, path: &Path) -> io::Result<Option<Metadata>> {
        match fs::symlink_metadata(self.reach(path)) {
            // Text from a configuration file need not be a path at all.
            Err(error) if error.raw_os_error() == Some(Errno::ENAMETOOLONG as i32) => Ok(None),
            result => existing(result, path),
        }
    }

    pub(crate) fn text(&self, path: &Path) -> io::Result<String> {
        // Its owner may have replaced it with a FIFO.
        let mut options = fs::File::options();
        let file = options
            .read(true)
            .custom_flags(libc::O_NONBLOCK)
            .open(self.reach(path));
        let mut bytes = Vec::new();
        if let Some(file) = existing(file, path)? {
            let length = file.metadata()?.len();
            existing(file.take(length).read_to_end(&mut bytes), path)?;
        }
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    pub(crate) fn children(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        let entries = existing(fs::read_dir(self.reach(path)), path)?
            .into_iter()
            .flatten();
        entries
            .map(|entry| Ok(path.join(entry?.file_name())))
            .collect()
    }

    pub(crate) fn is_subvolume(&self, path: &Path) -> io::Result<bool> {
        let mount = self.mounts.holder(path);
        Ok(mount.is_some_and(|mount| mount.kind == "btrfs")
            && self
                .lstat(path)?
                .is_some_and(|inode| inode.ino() == SUBVOLUME_INODE))
    }

    /// Returns whether a network or pseudo file system is mounted at `path`.
    pub(crate) fn is_foreign_mount(&self, path: &Path) -> io::Result<bool> {
        match self
            .mounts
            .0
            .iter()
            .find(|mount| mount.point().as_os_str() == path.as_os_str())
        {
            Some(mount) if NETWORK.contains(&mount.kind.as_str()) => Ok(true),
            Some(mount) if PSEUDO.contains(&mount.kind.as_str()) => Ok(true),
            Some(mount) if mount.kind.starts_with("fuse") => Ok(true),
            Some(_) => Ok(existing(is_shared(&self.reach(path)), path)? == Some(true)),
            None => Ok(false),
        }
    }

    /// Follows symlinks. Returns `None` unless `path` leads to a directory or regular file on a local file system.
    pub(crate) fn resolve(&self, path: &Path) -> io::Result<Option<Resolved>> {
        self.follow(path, &mut None)
    }

    /// Returns the mount point of the network or FUSE file system that `path` leads to, without entering it.
    pub(crate) fn remote_mount(&self, path: &Path) -> io::Result<Option<PathBuf>> {
        let mut point = None;
        self.follow(path, &mut point)?;
        Ok(point.filter(|point| {
            let mount = self.mounts.holder(point);
            classify(point) != Class::Host
                && mount.is_some_and(|mount| !PSEUDO.contains(&mount.kind.as_str()))
        }))
    }

    /// Like [`Self::resolve`]. It sets `foreign_mount` if it stops at one.
    fn follow(
        &self,
        path: &Path,
        foreign_mount: &mut Option<PathBuf>,
    ) -> io::Result<Option<Resolved>> {
        let (mut done, mut rest) = (PathBuf::from("/"), path.to_owned());
        let mut links = Vec::new();
        loop {
            let mut components = rest.components();
            let Some(component) = components.next() else {
                break;
            };
            let mut tail = components.as_path().to_owned();
            match component {
                Component::RootDir => done = "/".into(),
                Component::ParentDir => _ = done.pop(),
                Component::Normal(name) => {
                    done.push(name);
                    if links.len() > MAX_SYMLINKS {
                        return Ok(None);
                    }
                    if self.is_foreign_mount(&done)? {
                        *foreign_mount = Some(done);
                        return Ok(None);
                    }
                    let Some(metadata) = self.lstat(&done)? else {
                        return Ok(None);
                    };
                    if metadata.is_symlink() {
                        let Some(target) = existing(fs::read_link(self.reach(&done)), &done)?
                        else {
                            return Ok(None);
                        };
                        tail = target.join(tail);
                        links.push(done.clone());
                        done.pop();
                    }
                }
                _ => {}
            }
            rest = tail;
        }
        let metadata = self
            .lstat(&done)?
            .filter(|found| found.is_dir() || found.is_file());
        Ok(metadata.map(|metadata| Resolved {
            path: done,
            metadata,
            links,
        }))
    }
}

/// Runs `work` in the host's namespaces, whichever the caller has entered.
pub(crate) fn on_host<T: Send>(work: impl FnOnce(&Host) -> io::Result<T> + Send) -> io::Result<T> {
    let run = || work(&Host::new(Path::new("/"), Mounts::of("thread-self")?)?);
    match geteuid().is_root() {
        true => setns::outside(run),
        false => run(),
    }
}
