// SPDX-License-Identifier: GPL-2.0
//! Captures and restores owners, modes, times, extended attributes and chattr flags.

use crate::digest::Digest;
use crate::digest::HashKey;
use crate::inode::Inode;
use crate::wire::Attributes;
use pmig_sys::id_map::IdMap;
use rustix::fs;
use rustix::fs::AtFlags;
use rustix::fs::FileType;
use rustix::fs::IFlags;
use rustix::fs::XattrFlags;
use rustix::io::Errno;
use std::fs::File;
use std::io;

/// The flags that forbid changes, which a replica gets only at the very end.
pub(crate) const LOCKING_FLAGS: IFlags = IFlags::IMMUTABLE.union(IFlags::APPEND);
pub(crate) const REPLICATED_FLAGS: IFlags = LOCKING_FLAGS
    .union(IFlags::SYNC)
    .union(IFlags::DIRSYNC)
    .union(IFlags::NODUMP)
    .union(IFlags::NOATIME)
    .union(IFlags::NOCOW);

pub(crate) fn flags(inode: &Inode) -> io::Result<IFlags> {
    match inode.is_open.then(|| fs::ioctl_getflags(&inode.file)) {
        None | Some(Err(Errno::NOTTY | Errno::OPNOTSUPP | Errno::NOSYS)) => Ok(IFlags::empty()),
        Some(flags) => Ok(flags?),
    }
}

/// Fails if a copy without these flags would behave differently.
pub(crate) fn check_flags(flags: IFlags) -> io::Result<()> {
    // `FS_ENCRYPT_FL`, `FS_VERITY_FL` and `FS_CASEFOLD_FL`
    for (bit, feature) in [
        (0x800, "fscrypt"),
        (0x10_0000, "fs-verity"),
        (0x4000_0000, "case folding"),
    ] {
        if flags.bits() & bit != 0 {
            return Err(io::Error::new(
                io::ErrorKind::Unsupported,
                format!("a copy would lack its {feature}"),
            ));
        }
    }
    Ok(())
}

/// Sets the flags in `mask` as they are in `wanted`.
pub(crate) fn set_flags(inode: &Inode, mask: IFlags, wanted: IFlags) -> io::Result<()> {
    let current = flags(inode)?;
    let mut new = current.difference(mask) | (wanted & mask);
    if new.contains(IFlags::NOCOW) && fs::fstatfs(&inode.file)?.f_type != libc::BTRFS_SUPER_MAGIC {
        new.remove(IFlags::NOCOW);
    }
    if new != current {
        fs::ioctl_setflags(&inode.file, new)?;
    }
    Ok(())
}

pub(crate) fn unlock(inode: &Inode) -> io::Result<()> {
    set_flags(inode, LOCKING_FLAGS, IFlags::empty())
}

/// Calls `read` with a small buffer, and if need be with one of `XATTR_SIZE_MAX`.
fn read_xattr(read: impl Fn(&mut [u8]) -> Result<usize, Errno>) -> Result<Vec<u8>, Errno> {
    let with = |buffer: &mut [u8]| read(buffer).map(|length| buffer[..length].to_vec());
    match with(&mut [0; 256]) {
        Err(Errno::RANGE) => with(&mut vec![0; 65536]),
        result => result,
    }
}

fn xattr_names(inode: &Inode) -> io::Result<Vec<Vec<u8>>> {
    let list = read_xattr(|buffer| match inode.is_open {
        true => fs::flistxattr(&inode.file, buffer),
        false => fs::listxattr(inode.magic_link(), buffer),
    });
    if list == Err(Errno::OPNOTSUPP) {
        return Ok(Vec::new());
    }
    Ok(list?
        .split(|&byte| byte == 0)
        // XFS lists each ACL a second time, and btrfs its compression setting.
        .filter(|name| {
            !(name.is_empty()
                || name.starts_with(b"trusted.SGI_ACL_")
                || name.starts_with(b"btrfs."))
        })
        .map(<[u8]>::to_vec)
        .collect())
}

/// Gives `to` the owner, mode, times and extended attributes of `from`.
pub fn copy_attributes(from: &File, to: &File) -> io::Result<()> {
    let open = |file: &File| Inode::new(file.try_clone()?.into())?.open(fs::OFlags::RDONLY);
    Attributes::capture(&open(from)?)?.restore(&open(to)?)
}

impl Attributes {
    pub(crate) fn capture(inode: &Inode) -> io::Result<Self> {
        let status = &inode.status;
        let mut attributes = Self {
            uid: status.st_uid,
            gid: status.st_gid,
            mode: status.st_mode & 0o7777,
            atime: (status.st_atime, status.st_atime_nsec as u32),
            mtime: (status.st_mtime, status.st_mtime_nsec as u32),
            xattrs: Default::default(),
        };
        for name in xattr_names(inode)? {
            let value = read_xattr(|buffer| fs::getxattr(inode.magic_link(), &name[..], buffer));
            if value != Err(Errno::NODATA) {
                attributes.xattrs.insert(name, value?);
            }
        }
        Ok(attributes)
    }

    /// See [`IdMap::file`].
    pub(crate) fn translate(&mut self, map: &IdMap) -> Option<String> {
        let xattrs = self.xattrs.iter_mut();
        let xattrs = xattrs.map(|(name, value)| (&name[..], &mut value[..]));
        map.file((&mut self.uid, &mut self.gid), xattrs)
    }

    /// Leaves out the atime, and the flags that are set at the end.
    pub(crate) fn digest(&self, flags: IFlags, key: &HashKey) -> io::Result<Digest> {
        let flags = (flags & REPLICATED_FLAGS).difference(LOCKING_FLAGS).bits();
        let compared = (
            self.uid,
            self.gid,
            self.mode,
            self.mtime,
            &self.xattrs,
            flags,
        );
        Ok(key.digest(&postcard::to_stdvec(&compared).map_err(io::Error::other)?))
    }

    /// The order matters: chown clears set-ID bits and capabilities, and an ACL changes the mode.
    pub(crate) fn restore(&self, inode: &Inode) -> io::Result<()> {
        let path = inode.magic_link();
        if (self.uid, self.gid) != (inode.status.st_uid, inode.status.st_gid) {
            std::os::unix::fs::chown(&path, Some(self.uid), Some(self.gid))?;
        }
        for name in xattr_names(inode)? {
            // SELinux lets nobody remove a label.
            if !self.xattrs.contains_key(&name) && name != b"security.selinux" {
                fs::removexattr(&path, &name[..])?;
            }
        }
        for (name, value) in &self.xattrs {
            fs::setxattr(&path, &name[..], value, XattrFlags::empty())?;
        }
        let mode = fs::Mode::from_raw_mode(self.mode);
        let time = |(tv_sec, nanoseconds): (i64, u32)| fs::Timespec {
            tv_sec,
            tv_nsec: nanoseconds.into(),
        };
        let times = fs::Timestamps {
            last_access: time(self.atime),
            last_modification: time(self.mtime),
        };
        if inode.is_open {
            fs::fchmod(&inode.file, mode)?;
            return Ok(fs::futimens(&inode.file, &times)?);
        }
        if inode.file_type() != FileType::Symlink {
            fs::chmod(&path, mode)?;
        }
        Ok(fs::utimensat(fs::CWD, &path, &times, AtFlags::empty())?)
    }
}
