// SPDX-License-Identifier: GPL-2.0
//! A directory with checkpoints or records, which is accessed with the rights of one user.

use pmig_checkpoint::series;
use pmig_image::user::User;
use pmig_proto::Schema;
use pmig_sys::file;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use serde::de::DeserializeOwned;
use serde::Serialize;
use std::ffi::CString;
use std::ffi::OsStr;
use std::ffi::OsString;
use std::fs;
use std::fs::File;
use std::io;
use std::io::Read;
use std::io::Write;
use std::os::fd::AsRawFd;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;
use tempfile::NamedTempFile;
use tempfile::TempPath;

/// That of all records.
const SCHEMA: Schema = Schema(1);
const MAX_RECORD: u64 = 4 << 20;

/// Runs `work` as `user`, or as root.
pub(crate) fn act<T: Send>(
    user: Option<&User>,
    work: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    match user {
        Some(user) => user.impersonate(work),
        None => work(),
    }
}

/// An open directory.
#[derive(Clone, Debug)]
pub(crate) struct Folder {
    directory: Arc<OwnedFd>,
    pub(crate) user: Option<User>,
}

impl Folder {
    pub(crate) fn new(directory: OwnedFd, user: Option<&User>) -> Self {
        Self {
            directory: Arc::new(directory),
            user: user.cloned(),
        }
    }

    pub(crate) fn open(path: &Path, user: Option<&User>) -> io::Result<Self> {
        let directory = act(user, || {
            File::options()
                .read(true)
                .custom_flags(libc::O_DIRECTORY | libc::O_PATH)
                .open(path)
        })?;
        Ok(Self::new(directory.into(), user))
    }

    fn link(&self) -> PathBuf {
        procfs::path::own_fd(self.directory.as_raw_fd()).into()
    }

    /// Returns its path.
    pub(crate) fn path(&self) -> io::Result<PathBuf> {
        fs::read_link(self.link())
    }

    /// Returns its path for a message.
    pub(crate) fn shown(&self) -> PathBuf {
        self.path().unwrap_or_default()
    }

    /// Returns the nearest mount point on its path that its user can see.
    pub(crate) fn mount_point(&self) -> io::Result<Option<OsString>> {
        for path in self.path()?.ancestors() {
            let name = CString::new(path.as_os_str().as_bytes())?;
            match self
                .act(|_| file::status_of_path(&name, true))
                .unless_gone()
            {
                Ok(Some(own)) if own.is_mount() => return Ok(Some(path.into())),
                Err(error) if error.kind() != io::ErrorKind::PermissionDenied => return Err(error),
                _ => {}
            }
        }
        Ok(None)
    }

    /// Runs `work` as its user, with a path that leads to it from any mount namespace.
    pub(crate) fn act<T: Send>(
        &self,
        work: impl FnOnce(&Path) -> io::Result<T> + Send,
    ) -> io::Result<T> {
        act(self.user.as_ref(), || work(&self.link()))
    }

    /// Creates a file with mode 0600, and removes those that a crash has left of earlier attempts for `purpose`.
    pub(crate) fn begin(&self, purpose: &OsStr) -> io::Result<NamedTempFile> {
        let prefix = format!(
            "{}partial-{:08x}-",
            series::PREFIX,
            crc32c::crc32c(purpose.as_bytes())
        );
        self.act(|path| {
            let entries = fs::read_dir(path)?.flatten();
            for stale in
                entries.filter(|one| one.file_name().as_bytes().starts_with(prefix.as_bytes()))
            {
                // It may be another user's.
                let _ = fs::remove_file(stale.path());
            }
            // Its own errors would name the link in procfs.
            let create = |name: &Path| {
                File::options()
                    .write(true)
                    .create_new(true)
                    .mode(0o600)
                    .open(name)
            };
            tempfile::Builder::new()
                .prefix(&prefix)
                .make_in(path, create)
        })
    }

    /// Gives a synced file its name, for good.
    pub(crate) fn publish(&self, file: TempPath, name: &OsStr, replaces: bool) -> io::Result<()> {
        self.act(|path| {
            match replaces {
                true => file.persist(path.join(name))?,
                false => file.persist_noclobber(path.join(name))?,
            }
            File::open(path)?.sync_all()
        })
    }

    /// Writes a record atomically. Unless it `replaces`, fails if there is one.
    pub(crate) fn write(
        &self,
        name: &str,
        record: &impl Serialize,
        replaces: bool,
    ) -> io::Result<()> {
        let (file, bytes) = (
            self.begin(name.as_ref())?,
            serde_json::to_vec(&SCHEMA.tag(record))?,
        );
        self.act(|_| {
            file.as_file()
                .write_all(&bytes)
                .and_then(|()| file.as_file().sync_data())
        })?;
        self.publish(file.into_temp_path(), name.as_ref(), replaces)
    }

    pub(crate) fn read<T: DeserializeOwned>(&self, name: &str) -> io::Result<Option<T>> {
        let mut bytes = Vec::new();
        match self.act(|path| {
            series::open(&path.join(name))?
                .take(MAX_RECORD)
                .read_to_end(&mut bytes)
        }) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            result => result?,
        };
        SCHEMA
            .parse(&bytes)
            .map(Some)
            .map_err(|error| error.in_file(&self.shown().join(name)))
    }

    /// Returns the mtime and the name of each file, oldest first.
    pub(crate) fn list(&self) -> io::Result<Vec<(SystemTime, String)>> {
        self.act(|path| {
            let mut all = Vec::new();
            for entry in fs::read_dir(path)? {
                let entry = entry?;
                let modified = entry
                    .metadata()
                    .and_then(|own| own.modified())
                    .unless_gone()?;
                all.extend(modified.zip(entry.file_name().into_string().ok()));
            }
            all.sort();
            Ok(all)
        })
    }

    pub(crate) fn remove(&self, name: &str) {
        let removed = self.act(|path| fs::remove_file(path.join(name)));
        if let Some(error) = removed
            .err()
            .filter(|error| error.kind() != io::ErrorKind::NotFound)
        {
            tracing::warn!(%error, name, "cannot remove a record");
        }
    }
}

/// Reads a record that version 1 has written.
#[cfg(test)]
pub(crate) fn golden<T: DeserializeOwned>(name: &str) -> T {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/checkpoints/v1");
    Folder::open(path.as_ref(), None)
        .and_then(|folder| folder.read(name))
        .expect("read")
        .expect("a record")
}
