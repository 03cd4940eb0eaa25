// SPDX-License-Identifier: GPL-2.0
//! Replaces a file atomically, by renaming `NAME.new` over it. Callers serialize their writes to one path.
//!
//! Writers that race, or that must not overwrite, need unique names and use `tempfile` instead.

use std::fs;
use std::fs::File;
use std::io;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// What is synced before [`replace`] returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// Nothing: the file need only outlive this process.
    Volatile,
    /// The contents. The caller syncs the directory.
    Contents,
    /// The contents and the name.
    Full,
}

/// Replaces `path` with a file of `bytes` and `mode`, less the umask. Returns it, open for writing.
pub fn replace(path: &Path, bytes: &[u8], mode: u32, durability: Durability) -> io::Result<File> {
    replace_with(path, mode, durability, |file| file.write_all(bytes))
}

/// Like [`replace`], with the contents from `write`. If that fails, `NAME.new` stays.
pub fn replace_with(
    path: &Path,
    mode: u32,
    durability: Durability,
    write: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<File> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".new");
    let create = || {
        File::options()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(&temporary)
    };
    let mut file = match create() {
        // A leftover may have another mode, or be a symlink.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            fs::remove_file(&temporary).and_then(|()| create())?
        }
        file => file?,
    };
    write(&mut file)?;
    if durability != Durability::Volatile {
        file.sync_all()?;
    }
    fs::rename(&temporary, path)?;
    if durability == Durability::Full {
        sync_directory(path)?;
    }
    Ok(file)
}

/// Makes the directory entry of `path` durable.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    path.parent()
        .map_or(Ok(()), |directory| File::open(directory)?.sync_all())
}
