// SPDX-License-Identifier: GPL-2.0
//! Gives a file its owner, mode, times and extended attributes, and reads its chattr flags.
//!
//! The file may be of any type, and may be open with `O_PATH`. Only its extended attributes then need procfs.

use crate::check_errno;
use crate::file;
use crate::procfs;
use rustix::fs;
use rustix::fs::AtFlags;
use rustix::fs::IFlags;
use rustix::fs::XattrFlags;
use rustix::io::Errno;
use serde::Deserialize;
use serde::Serialize;
use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;

/// Seconds and nanoseconds since the epoch.
pub type Time = (i64, u32);

/// What a copy keeps of a file, besides its contents. Stored digests depend on the order of the fields.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Attributes {
    /// Its owner.
    pub uid: u32,
    /// Its group.
    pub gid: u32,
    /// Its permission, set-ID and sticky bits.
    pub mode: u32,
    /// When it was last read.
    pub atime: Time,
    /// When it was last written.
    pub mtime: Time,
    /// Its extended attributes, ACLs among them, by name.
    pub xattrs: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Attributes {
    /// Gives them to `file`, which keeps any other extended attributes.
    ///
    /// The order matters: chown clears set-ID bits and capabilities, a user needs write permission to set an attribute, and chmod
    /// may discard an ACL of NFS.
    pub fn apply(&self, file: impl AsFd) -> io::Result<()> {
        let file = file.as_fd();
        let status = file::status_of_cached(file)?;
        if (status.uid, status.gid) != (self.uid, self.gid) {
            set_owner(file, self.uid, self.gid)?;
        }
        let set_xattrs = |acls: bool| {
            let mut chosen = self
                .xattrs
                .iter()
                .filter(|(name, _)| name.starts_with(b"system.") == acls);
            chosen.try_for_each(|(name, value)| set_xattr(file, name, value))
        };
        set_xattrs(false)?;
        if status.kind() != libc::S_IFLNK {
            set_mode(file, self.mode)?;
        }
        set_xattrs(true)?;
        set_times(file, Some(self.atime), self.mtime)
    }
}

/// Sets the owner and then the mode of anything but a symlink.
pub fn set_access(file: impl AsFd, uid: u32, gid: u32, mode: u32) -> io::Result<()> {
    set_owner(&file, uid, gid)?;
    set_mode(file, mode)
}

/// Sets the owner and the group.
pub fn set_owner(file: impl AsFd, uid: u32, gid: u32) -> io::Result<()> {
    let flags = nix::fcntl::AtFlags::AT_EMPTY_PATH;
    Ok(nix::unistd::fchownat(
        file,
        "",
        Some(uid.into()),
        Some(gid.into()),
        flags,
    )?)
}

/// Sets the mode of anything but a symlink. The bits of the file type are ignored.
pub fn set_mode(file: impl AsFd, mode: u32) -> io::Result<()> {
    let (file, mode) = (file.as_fd(), mode & 0o7777);
    match fs::fchmod(file, fs::Mode::from_raw_mode(mode)) {
        Err(Errno::BADF) => {}
        result => return Ok(result?),
    }
    let (call, fd) = (
        linux_raw_sys::general::__NR_fchmodat2.into(),
        file.as_raw_fd(),
    );
    // SAFETY: the only pointer is that of a NUL-terminated literal.
    check_errno(unsafe { libc::syscall(call, fd, c"".as_ptr(), mode, libc::AT_EMPTY_PATH) })
        .map(drop)
}

/// Sets the mtime, and the atime if there is one.
pub fn set_times(file: impl AsFd, atime: Option<Time>, mtime: Time) -> io::Result<()> {
    let convert = |time: Option<Time>| fs::Timespec {
        tv_sec: time.unwrap_or_default().0,
        tv_nsec: time.map_or(fs::UTIME_OMIT, |(_, nanoseconds)| nanoseconds.into()),
    };
    let times = fs::Timestamps {
        last_access: convert(atime),
        last_modification: convert(Some(mtime)),
    };
    Ok(fs::utimensat(file, c"", &times, AtFlags::EMPTY_PATH)?)
}

/// Sets an extended attribute.
pub fn set_xattr(file: BorrowedFd<'_>, name: &[u8], value: &[u8]) -> io::Result<()> {
    let flags = XattrFlags::empty();
    Ok(match fs::fsetxattr(file, name, value, flags) {
        Err(Errno::BADF) => {
            fs::setxattr(procfs::path::own_fd(file.as_raw_fd()), name, value, flags)
        }
        result => result,
    }?)
}

/// Returns the chattr flags of a file that is open for reading or writing. Some file systems have none.
pub fn flags(file: impl AsFd) -> io::Result<IFlags> {
    match fs::ioctl_getflags(file) {
        Err(Errno::NOTTY | Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) => Ok(IFlags::empty()),
        flags => Ok(flags?),
    }
}

/// Returns whether one of the [`letters`] makes writes durable, or puts them under a quota. The others only tune.
pub fn is_protective(letters: &str) -> bool {
    letters.contains(['D', 'S', 'j', 'P'])
}

/// Returns the letters by which chattr(1) knows those of the `flags` that are `wanted`.
pub fn letters(flags: IFlags, wanted: &str) -> String {
    let all = [
        (IFlags::NOATIME, 'A'),
        (IFlags::NOCOW, 'C'),
        (IFlags::DIRSYNC, 'D'),
        (IFlags::SYNC, 'S'),
        (IFlags::COMPRESSED, 'c'),
        (IFlags::NODUMP, 'd'),
        (IFlags::JOURNALING, 'j'),
        (IFlags::PROJECT_INHERIT, 'P'),
    ];
    let set = all
        .into_iter()
        .filter(|(flag, letter)| flags.contains(*flag) && wanted.contains(*letter));
    set.map(|(_, letter)| letter).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::xattr;
    use rustix::fs::OFlags;

    #[test]
    #[ignore = "needs root"]
    fn a_file_of_any_type_gets_its_attributes() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let at = |name| directory.path().join(name);
        std::fs::write(at("open"), "")?;
        std::fs::write(at("pinned"), "")?;
        std::os::unix::fs::symlink("missing", at("link"))?;
        let attributes = Attributes {
            uid: 7,
            gid: 8,
            mode: 0o6550,
            atime: (1, 5),
            mtime: (-2, 500_000_000),
            xattrs: [(b"trusted.note".to_vec(), vec![1; 300])].into(),
        };
        for (name, how, mode) in [
            ("open", OFlags::RDONLY, 0o6550),
            ("pinned", OFlags::PATH, 0o6550),
            ("link", OFlags::PATH, 0o777),
        ] {
            let file = fs::open(at(name), how | OFlags::NOFOLLOW, fs::Mode::empty())?;
            attributes.apply(&file)?;
            let status = file::status_of(file.as_fd())?;
            let found = Attributes {
                uid: status.uid,
                gid: status.gid,
                mode: status.mode & 0o7777,
                atime: (status.atime_seconds, status.atime_nanoseconds),
                mtime: (status.mtime_seconds, status.mtime_nanoseconds),
                xattrs: xattr::all(&procfs::path::own_fd(file.as_raw_fd()), |name| {
                    name.starts_with(b"trusted.")
                })?,
            };
            assert_eq!(
                found,
                Attributes {
                    mode,
                    ..attributes.clone()
                },
                "{name}"
            );
        }
        Ok(())
    }
}
