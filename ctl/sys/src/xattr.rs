// SPDX-License-Identifier: GPL-2.0
//! Extended attributes, including POSIX ACLs.

use rustix::buffer::spare_capacity;
use rustix::fs::XattrFlags;
use rustix::io::Errno;
use std::ffi::CStr;
use std::io;
use std::os::fd::BorrowedFd;

/// The kernel's limit on a name list and on a value (`XATTR_LIST_MAX`, `XATTR_SIZE_MAX`, include/uapi/linux/limits.h).
const XATTR_MAX: usize = 65536;

/// Returns the NUL-terminated attribute names of `path`, following symlinks. Empty if the file system has no extended
/// attributes.
pub fn names(path: &CStr) -> io::Result<Vec<u8>> {
    let mut names = Vec::with_capacity(XATTR_MAX);
    match rustix::fs::listxattr(path, spare_capacity(&mut names)) {
        Ok(_) | Err(Errno::OPNOTSUPP) => Ok(names),
        Err(errno) => Err(errno.into()),
    }
}

/// Returns the value of an attribute of `path`, following symlinks, or `None` if it does not exist.
pub fn value(path: &CStr, name: &CStr) -> io::Result<Option<Vec<u8>>> {
    let mut value = Vec::with_capacity(XATTR_MAX);
    match rustix::fs::getxattr(path, name, spare_capacity(&mut value)) {
        Ok(_) => Ok(Some(value)),
        Err(Errno::NODATA) => Ok(None),
        Err(errno) => Err(errno.into()),
    }
}

/// Sets an extended attribute of an open file.
pub fn set(file: BorrowedFd<'_>, name: &CStr, value: &[u8]) -> io::Result<()> {
    let flags = XattrFlags::empty();
    Ok(rustix::fs::fsetxattr(file, name, value, flags)?)
}

/// Sets an attribute of `path` to a value with these `XATTR_*` flags, or removes it. Follows symlinks.
pub fn change(path: &CStr, name: &CStr, value: Option<(&[u8], i32)>) -> io::Result<()> {
    let Some((bytes, flags)) = value else {
        return Ok(rustix::fs::removexattr(path, name)?);
    };
    let flags = XattrFlags::from_bits_retain(flags as u32);
    Ok(rustix::fs::setxattr(path, name, bytes, flags)?)
}
