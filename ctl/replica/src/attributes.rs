// SPDX-License-Identifier: GPL-2.0
//! Captures and restores owners, modes, times, extended attributes and chattr flags.

use crate::digest::Digest;
use crate::digest::HashKey;
use crate::inode::Inode;
use pmig_sys::id_map::IdMap;
use pmig_sys::metadata;
use pmig_sys::metadata::Attributes;
use pmig_sys::xattr;
use rustix::fs;
use rustix::fs::IFlags;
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
    match inode.is_open {
        true => metadata::flags(&inode.file),
        false => Ok(IFlags::empty()),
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

/// XFS lists each ACL a second time, and btrfs its compression setting.
fn is_replicated(xattr: &[u8]) -> bool {
    !xattr.starts_with(b"trusted.SGI_ACL_") && !xattr.starts_with(b"btrfs.")
}

/// Gives `to` the owner, mode, times and extended attributes of `from`.
pub fn copy_attributes(from: &File, to: &File) -> io::Result<()> {
    let inode = |file: &File| Inode::new(file.try_clone()?.into());
    restore(&capture(&inode(from)?)?, &inode(to)?)
}

pub(crate) fn capture(inode: &Inode) -> io::Result<Attributes> {
    let status = &inode.status;
    Ok(Attributes {
        uid: status.st_uid,
        gid: status.st_gid,
        mode: status.st_mode & 0o7777,
        atime: (status.st_atime, status.st_atime_nsec as u32),
        mtime: (status.st_mtime, status.st_mtime_nsec as u32),
        xattrs: xattr::all(&inode.magic_link(), is_replicated)?,
    })
}

/// See [`IdMap::file`].
pub(crate) fn translate(attributes: &mut Attributes, map: &IdMap) -> Option<String> {
    let xattrs = attributes.xattrs.iter_mut();
    let xattrs = xattrs.map(|(name, value)| (&name[..], &mut value[..]));
    map.file((&mut attributes.uid, &mut attributes.gid), xattrs)
}

/// Leaves out the atime, and the flags that are set at the end.
pub(crate) fn digest(attributes: &Attributes, flags: IFlags, key: &HashKey) -> io::Result<Digest> {
    let flags = (flags & REPLICATED_FLAGS).difference(LOCKING_FLAGS).bits();
    let Attributes {
        uid,
        gid,
        mode,
        mtime,
        xattrs,
        ..
    } = attributes;
    let compared = (uid, gid, mode, mtime, xattrs, flags);
    Ok(key.digest(&postcard::to_vec(&compared).map_err(io::Error::other)?))
}

pub(crate) fn restore(attributes: &Attributes, inode: &Inode) -> io::Result<()> {
    let path = inode.magic_link();
    // SELinux lets nobody remove a label.
    let is_extra = |name: &[u8]| {
        is_replicated(name) && !attributes.xattrs.contains_key(name) && name != b"security.selinux"
    };
    for name in xattr::all(&path, is_extra)?.keys() {
        xattr::change(&path, &name[..], None)?;
    }
    attributes.apply(&inode.file)
}
