// SPDX-License-Identifier: GPL-2.0
//! Reads the sysctls of a namespace.

use crate::parallel;
use nix::dir::Dir;
use nix::fcntl::openat;
use nix::fcntl::OFlag;
use nix::sys::stat::fstat;
use nix::sys::stat::Mode;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::procfs::names;
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// The kernel logs a read of these. Their `_ms` twins have the same values.
const DEPRECATED: [&str; 2] = ["base_reachable_time", "retrans_time"];

/// Reads the sysctls at `paths`, files or directories relative to `/proc/sys`, as the calling thread sees them.
/// Read-only ones are skipped.
pub(crate) fn settings(paths: &[String]) -> io::Result<Vec<(String, String)>> {
    // A network namespace has 600, which are read during the freeze.
    let all = parallel::map(paths, |path| settings_at(&names::unescape_path(path)));
    Ok(all.into_iter().collect::<io::Result<Vec<_>>>()?.concat())
}

fn settings_at(path: &Path) -> io::Result<Vec<(String, String)>> {
    let Some(top) = File::open(Path::new(procfs::path::SYSCTLS).join(path)).unless_unreadable()?
    else {
        return Ok(Vec::new());
    };
    let named = |path: &Path, value| (names::escape(path.as_os_str().as_bytes()), value);
    if !top.metadata()?.is_dir() {
        return Ok(Vec::from_iter(value(top)?.map(|value| named(path, value))));
    }
    let mut found = Vec::new();
    for entry in Dir::from_fd(top.try_clone()?.into())? {
        let entry = entry?;
        let name = OsStr::from_bytes(entry.file_name().to_bytes());
        if !DEPRECATED.iter().any(|own| name == *own) {
            let value = value_in(top.as_fd(), name)?;
            found.extend(value.map(|value| named(&path.join(name), value)));
        }
    }
    Ok(found)
}

fn value_in(directory: BorrowedFd<'_>, name: &OsStr) -> io::Result<Option<String>> {
    let file = openat(directory, name, OFlag::O_CLOEXEC, Mode::empty());
    let file = file.map_err(io::Error::from).unless_unreadable()?;
    file.map_or(Ok(None), |file| value(file.into()))
}

/// Returns the value of a sysctl that can be set, and has one line.
fn value(file: File) -> io::Result<Option<String>> {
    let mode = fstat(&file)?.st_mode;
    if mode & libc::S_IFMT != libc::S_IFREG || mode & 0o600 != 0o600 {
        return Ok(None);
    }
    // Some cannot be read before they are set.
    let text = procfs::text_of(&file).unless_unreadable()?;
    let text = text.map(|text| text.trim().to_owned());
    Ok(text.filter(|text| text.lines().count() <= 1))
}
