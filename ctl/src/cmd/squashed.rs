// SPDX-License-Identifier: GPL-2.0
//! Finds the user as whom root must act where a file server squashes root.

use nix::unistd::geteuid;
use pmig_image::user::User;
use pmig_proto::Target;
use pmig_runtime::targets;
use pmig_sys::file;
use pmig_sys::procfs;
use std::fs;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path;
use std::path::Path;

fn is_denied<T>(result: &io::Result<T>) -> bool {
    result
        .as_ref()
        .is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied)
}

fn user(uid: u32) -> Option<User> {
    User::with_uid(uid).ok().filter(|_| uid != 0)
}

/// Returns the user of `target`, if root cannot have a file in `directory`. Any other error shows in the checkpoint.
pub(super) fn writer(directory: &Path, target: &Target) -> Option<User> {
    let owner = |pid| {
        fs::metadata(procfs::path::task(pid))
            .ok()
            .map(|own| own.uid())
    };
    let uid = owner(*targets::roots(target).ok()?.first()?)
        .filter(|uid| *uid != 0 && geteuid().is_root())?;
    let directory = path::absolute(directory).ok()?;
    // That of a new series is still to be made.
    let nearest = directory
        .ancestors()
        .find(|path| !matches!(path.try_exists(), Ok(false)))?;
    let probe = tempfile::tempfile_in(nearest).and_then(|file| file.metadata());
    (is_denied(&probe) || probe.is_ok_and(|own| own.uid() != 0)).then(|| user(uid))?
}

/// Returns the owner of the checkpoint `path`, or of the directory that hides it, if root cannot read it.
pub(super) fn reader(path: &Path) -> Option<User> {
    let is_readable =
        nix::unistd::access(path, nix::unistd::AccessFlags::R_OK).map_err(io::Error::from);
    (geteuid().is_root() && is_denied(&is_readable)).then_some(())?;
    // The `GETATTR` of a closed directory may be denied too, but its lookup has told the owner.
    let owner = |path: &Path| {
        let handle = File::options()
            .read(true)
            .custom_flags(libc::O_PATH)
            .open(path)
            .ok()?;
        Some(file::status_of_cached(handle.as_fd()).ok()?.uid)
    };
    user(path::absolute(path).ok()?.ancestors().find_map(owner)?)
}
