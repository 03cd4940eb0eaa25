// SPDX-License-Identifier: GPL-2.0
//! The directory of private copies, and the cache of their contents by BLAKE3 digest.

use blake3::Hash;
use blake3::Hasher;
use nix::fcntl::openat;
use nix::fcntl::OFlag;
use nix::sys::stat::Mode;
use pmig_sys::mount;
use pmig_sys::setns;
use std::cmp::Reverse;
use std::ffi::CString;
use std::fs;
use std::fs::DirBuilder;
use std::fs::File;
use std::io;
use std::io::Seek;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::path::PathBuf;
use std::time::SystemTime;

/// Beyond this many bytes, the least recently used files are removed.
pub(super) const CAPACITY: u64 = 1 << 30;

/// Hashes a whole file.
pub(super) fn digest(mut file: &File) -> io::Result<Hash> {
    file.rewind()?;
    Ok(Hasher::new().update_reader(file)?.finalize())
}

/// Entries are verified when they are used, so they need neither `fsync` nor a lock.
#[derive(Debug)]
pub(super) struct Cache(pub(super) PathBuf);

impl Cache {
    /// Each requesting `user` has own entries, since a digest must not be enough to read another's file.
    fn path(&self, user: u32, digest: &Hash) -> PathBuf {
        self.0.join(format!("{digest}.{user}"))
    }

    /// Creates an unlinked file that procfs shows under `path`. Returns it open for writing, and for reading only.
    pub(super) fn create_private(&self, path: &Path) -> io::Result<(File, File)> {
        let relative = path.strip_prefix("/").map_err(io::Error::other)?;
        // Only a mount of the caller's namespace can be cloned.
        setns::outside(|| {
            let make = |path: &Path| DirBuilder::new().recursive(true).mode(0o700).create(path);
            make(&self.0)?;
            let root = tempfile::tempdir_in(&self.0)?;
            root.path().join(relative).parent().map_or(Ok(()), make)?;
            let mount = mount::copy(&CString::new(root.path().as_os_str().as_bytes())?, false)?;
            mount::set_detached_attributes(
                mount.as_fd(),
                libc::MOUNT_ATTR_NOSUID,
                libc::MOUNT_ATTR_NOEXEC,
            )?;
            let open = |flags| {
                openat(&mount, relative, flags | OFlag::O_CLOEXEC, Mode::S_IRWXU).map(File::from)
            };
            Ok((
                open(OFlag::O_RDWR | OFlag::O_CREAT | OFlag::O_EXCL)?,
                open(OFlag::O_RDONLY)?,
            ))
        })
    }

    /// Fills the empty file `to`. Returns false, and leaves it empty, if the entry is missing or damaged.
    pub(super) fn get(&self, user: u32, wanted: &Hash, mut to: &File) -> io::Result<bool> {
        let Ok(mut entry) = File::open(self.path(user, wanted)) else {
            return Ok(false);
        };
        io::copy(&mut entry, &mut to)?;
        if digest(to)? == *wanted {
            return entry.set_modified(SystemTime::now()).map(|()| true);
        }
        to.set_len(0).and_then(|()| to.rewind()).map(|()| false)
    }

    pub(super) fn insert(&self, user: u32, digest: &Hash, mut from: &File) -> io::Result<()> {
        let mut entry = tempfile::NamedTempFile::new_in(&self.0)?;
        from.rewind()?;
        io::copy(&mut from, entry.as_file_mut())?;
        entry.persist(self.path(user, digest))?;
        Ok(())
    }

    pub(super) fn trim(&self, capacity: u64) -> io::Result<()> {
        let entries = fs::read_dir(&self.0)?.flatten();
        let mut files: Vec<_> = entries
            .filter_map(|one| Some((one.metadata().ok()?, one.path())))
            .collect();
        files.retain(|(metadata, _)| metadata.is_file());
        files.sort_by_key(|(metadata, _)| Reverse(metadata.modified().ok()));
        let mut total = 0;
        for (metadata, path) in files {
            total += metadata.len();
            if total > capacity {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use std::io::Write;

    #[test]
    fn damaged_and_least_recently_used_entries_are_misses() {
        let directory = tempfile::tempdir().unwrap();
        let cache = Cache(directory.path().to_owned());
        let [used, unused, damaged] = [b"one", b"two", b"six"].map(|bytes| {
            let (mut file, digest) = (tempfile::tempfile().unwrap(), blake3::hash(bytes));
            file.write_all(bytes).unwrap();
            cache.insert(0, &digest, &file).unwrap();
            File::open(cache.path(0, &digest))
                .unwrap()
                .set_modified(SystemTime::UNIX_EPOCH)
                .unwrap();
            digest
        });
        let get = |digest| {
            let to = tempfile::tempfile().unwrap();
            (
                cache.get(0, &digest, &to).unwrap(),
                to.metadata().unwrap().len(),
            )
        };
        fs::write(cache.path(0, &damaged), "ten").unwrap();
        assert_eq!(get(used), (true, 3));
        cache.trim(6).unwrap();
        assert_eq!(
            [used, unused, damaged].map(get),
            [(true, 3), (false, 0), (false, 0)]
        );
    }
}
