// SPDX-License-Identifier: GPL-2.0
//! Carries through a reboot the files that it would destroy: open deleted files, and the user's entries of /tmp and /dev/shm that
//! the processes have used, each with all that he owns below it.
//!
//! They are read and created with the user's rights, and nothing that exists is replaced.
//! The agent's archive of /tmp has usually put the named files back before, and they are then only recognized.

use crate::paths;
use crate::trail::Renewed;
use crate::trail::Trail;
use nix::errno::Errno;
use nix::fcntl;
use nix::fcntl::OFlag;
use nix::sys::stat;
use nix::sys::stat::Mode;
use nix::sys::stat::SFlag;
use nix::unistd;
use pmig_relay::files::MAX_VOLATILE_BYTES;
use pmig_relay::files::VOLATILE;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use serde::Deserialize;
use serde::Serialize;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::collections::HashSet;
use std::fs;
use std::fs::File;
use std::fs::Permissions;
use std::io;
use std::io::Write;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::chown;
use std::os::unix::fs::MetadataExt;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::path::PathBuf;
use std::time::SystemTime;

/// Below the root directory.
const TMP: &str = "tmp";
/// The least that an entry counts, which limits their number.
const MIN_ENTRY_BYTES: u64 = 4096;

#[derive(Debug, Serialize, Deserialize)]
struct Entry {
    is_deleted: bool,
    mode: u32,
    gid: u32,
    modified: SystemTime,
    /// The data of a regular file, or the target of a symlink.
    contents: Vec<u8>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct VolatileFiles {
    /// The order puts parents first.
    entries: BTreeMap<Trail, Entry>,
    bytes: u64,
    failures: BTreeSet<String>,
}

fn link(file: &File) -> String {
    procfs::path::own_fd(file.as_raw_fd())
}

fn resolve(root: &File, path: &Path) -> io::Result<File> {
    paths::resolve(root, path.as_os_str().as_bytes())
}

/// Returns the [`VOLATILE`] directories, below the root directory.
fn volatile() -> [&'static Path; 2] {
    VOLATILE.map(|path| Path::new(&path[1..]))
}

/// Returns the entry of one of those that leads to a file.
fn top_of(trail: &Trail) -> Option<PathBuf> {
    let top =
        |parent: &Path| Some(parent.join(trail.path().strip_prefix(parent).ok()?.iter().next()?));
    volatile().into_iter().find_map(top)
}

impl VolatileFiles {
    /// Open files come first, since the size is limited.
    pub(super) fn save<'a>(
        root: &File,
        open: impl Iterator<Item = &'a File>,
        known: impl Iterator<Item = &'a Trail>,
    ) -> io::Result<Self> {
        let mut saved = Self::default();
        let mut left: BTreeSet<PathBuf> = known.filter_map(top_of).collect();
        for file in open {
            let Some(trail) = Trail::of(root, file)? else {
                continue;
            };
            let (status, top) = (file.metadata()?, top_of(&trail));
            if status.is_file() && (status.nlink() == 0 || top.is_some()) {
                let added = saved.add(root, file).map(drop);
                saved.note(trail.path(), added);
            }
            left.extend(top);
        }
        while let Some(path) = left.pop_first() {
            let visited = saved.visit(root, &path, &mut left).unless_gone();
            saved.note(&path, visited.map(drop));
        }
        Ok(saved)
    }

    fn note(&mut self, path: &Path, result: io::Result<()>) {
        if let Err(error) = result {
            self.failures
                .insert(format!("/{}: {error}", path.display()));
        }
    }

    fn visit(&mut self, root: &File, path: &Path, left: &mut BTreeSet<PathBuf>) -> io::Result<()> {
        let file = resolve(root, path)?;
        let status = file.metadata()?;
        let parent = path.parent().unwrap_or(path);
        let is_mount = status.is_dir() && status.dev() != resolve(root, parent)?.metadata()?.dev();
        if !is_mount && self.add(root, &file)? && status.is_dir() {
            for child in fs::read_dir(link(&file))? {
                left.insert(path.join(child?.file_name()));
            }
        }
        Ok(())
    }

    /// Returns whether the file is the user's, and was not saved before.
    fn add(&mut self, root: &File, file: &File) -> io::Result<bool> {
        let status = file.metadata()?;
        let is_own = status.uid() == unistd::geteuid().as_raw();
        let trail = Trail::of(root, file)?;
        let Some(trail) = trail.filter(|trail| is_own && !self.entries.contains_key(trail)) else {
            return Ok(false);
        };
        let bytes = self.bytes + status.len().max(MIN_ENTRY_BYTES);
        // An open file that is saved needs its directories.
        if bytes > MAX_VOLATILE_BYTES && !status.is_dir() {
            return Err(Errno::EFBIG.into());
        }
        let contents = match status.mode() & libc::S_IFMT {
            libc::S_IFREG => fs::read(link(file))?,
            libc::S_IFLNK => fcntl::readlinkat(file, "")?.as_bytes().to_vec(),
            libc::S_IFCHR | libc::S_IFBLK => return Err(Errno::EPERM.into()),
            _ => Vec::new(),
        };
        let entry = Entry {
            is_deleted: status.nlink() == 0,
            mode: status.mode(),
            gid: status.gid(),
            // serde refuses earlier times.
            modified: status.modified()?.max(SystemTime::UNIX_EPOCH),
            contents,
        };
        self.entries.insert(trail, entry);
        self.bytes = bytes;
        Ok(true)
    }

    /// Creates what is missing. Also returns a message if any file could not be saved or created.
    pub(super) fn restore(mut self, root: &File) -> (Renewed, Option<String>) {
        let (mut renewed, mut created) = (Renewed::new(), Vec::new());
        // Another user may have taken the name of a directory since the boot.
        let mut trusted = HashSet::from(volatile());
        let entries = std::mem::take(&mut self.entries);
        for (trail, entry) in &entries {
            let path = trail.path();
            let found = match path.parent() {
                _ if entry.is_deleted => entry.create_deleted(root, path).map(|file| (file, true)),
                Some(parent) if trusted.contains(parent) => {
                    resolve(root, parent).and_then(|parent| entry.create(&parent, path))
                }
                _ => Err(Errno::EACCES.into()),
            };
            let result = found.map(|(file, is_new)| {
                trusted.insert(path);
                renewed.insert(trail.clone(), file);
                created.extend(is_new.then_some((trail, entry)));
            });
            self.note(path, result);
        }
        // Children first, since a directory may be read-only.
        for (trail, entry) in created.into_iter().rev() {
            let result = renewed
                .get(trail)
                .map_or(Ok(()), |file| entry.set_attributes(file));
            self.note(trail.path(), result);
        }
        let count = self.failures.len();
        let message = self.failures.first().map(|first| {
            format!("{count} temporary files were not restored after the reboot of the home node, such as {first}")
        });
        (renewed, message)
    }
}

impl Entry {
    fn write(&self, parent: &File, name: &[u8], how: OFlag) -> io::Result<File> {
        let how = how | OFlag::O_WRONLY | OFlag::O_CLOEXEC;
        let mut file = File::from(fcntl::openat(parent, name, how, Mode::S_IRWXU)?);
        file.write_all(&self.contents)?;
        Ok(file)
    }

    /// Its directory may be gone, or lack `O_TMPFILE`.
    fn create_deleted(&self, root: &File, path: &Path) -> io::Result<File> {
        let create = |parent: &Path| self.write(&resolve(root, parent)?, b".", OFlag::O_TMPFILE);
        create(path.parent().unwrap_or(path)).or_else(|_| create(Path::new(TMP)))
    }

    /// Returns the file, and whether it is new. It may have outlived the reboot, or another job's server has created it.
    fn create(&self, parent: &File, path: &Path) -> io::Result<(File, bool)> {
        let name = path.file_name().unwrap_or_default().as_bytes();
        let (kind, mode) = (self.mode & libc::S_IFMT, Mode::S_IRWXU);
        let made = match kind {
            libc::S_IFREG => self
                .write(parent, name, OFlag::O_CREAT | OFlag::O_EXCL)
                .map(drop),
            libc::S_IFDIR => stat::mkdirat(parent, name, mode).map_err(io::Error::from),
            libc::S_IFLNK => {
                unistd::symlinkat(self.contents.as_slice(), parent, name).map_err(io::Error::from)
            }
            _ => stat::mknodat(parent, name, SFlag::from_bits_retain(kind), mode, 0)
                .map_err(io::Error::from),
        };
        let is_new = match made {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => false,
            made => made.map(|()| true)?,
        };
        let file = paths::resolve(parent, name)?;
        match is_new || self.matches(&file)? {
            true => Ok((file, is_new)),
            false => Err(Errno::EEXIST.into()),
        }
    }

    /// Returns whether a file is the user's and has the saved data, to which another job may have appended.
    fn matches(&self, file: &File) -> io::Result<bool> {
        let status = file.metadata()?;
        Ok(status.uid() == unistd::geteuid().as_raw()
            && status.mode() & libc::S_IFMT == self.mode & libc::S_IFMT
            && status.len() <= MAX_VOLATILE_BYTES
            && (!status.is_file() || fs::read(link(file))?.starts_with(&self.contents)))
    }

    fn set_attributes(&self, file: &File) -> io::Result<()> {
        match self.mode & libc::S_IFMT {
            libc::S_IFLNK => return Ok(()),
            libc::S_IFREG | libc::S_IFDIR => {
                paths::reopen(file, libc::O_RDONLY)?.set_modified(self.modified)?
            }
            _ => {}
        }
        chown(link(file), None, Some(self.gid))?;
        fs::set_permissions(link(file), Permissions::from_mode(self.mode & 0o7777))
    }
}
