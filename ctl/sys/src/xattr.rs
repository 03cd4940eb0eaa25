// SPDX-License-Identifier: GPL-2.0
//! Extended attributes, including POSIX ACLs.

use crate::check_errno;
use std::ffi::CStr;
use std::io;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;

/// The kernel's limit on a name list and on a value (`XATTR_LIST_MAX`, `XATTR_SIZE_MAX`, include/uapi/linux/limits.h).
const XATTR_MAX: usize = 65536;

/// Returns the NUL-terminated attribute names of `path`, following symlinks. Empty if the file system has no extended
/// attributes.
pub fn names(path: &CStr) -> io::Result<Vec<u8>> {
    let mut names = vec![0u8; XATTR_MAX];
    // SAFETY: the path is NUL-terminated, the length is that of the buffer.
    let result = check_errno(unsafe {
        libc::listxattr(path.as_ptr(), names.as_mut_ptr().cast(), names.len())
    } as libc::c_long);
    match result {
        Ok(length) => names.truncate(length as usize),
        Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => names.clear(),
        Err(error) => return Err(error),
    }
    Ok(names)
}

/// Returns the value of an attribute of `path`, following symlinks, or `None` if it does not exist.
pub fn value(path: &CStr, name: &CStr) -> io::Result<Option<Vec<u8>>> {
    let mut value = vec![0u8; XATTR_MAX];
    // SAFETY: path and name are NUL-terminated, the length is that of the buffer.
    let result = check_errno(unsafe {
        libc::getxattr(
            path.as_ptr(),
            name.as_ptr(),
            value.as_mut_ptr().cast(),
            value.len(),
        )
    } as libc::c_long);
    match result {
        Ok(length) => value.truncate(length as usize),
        Err(error) if error.raw_os_error() == Some(libc::ENODATA) => return Ok(None),
        Err(error) => return Err(error),
    }
    Ok(Some(value))
}

/// Sets an extended attribute of an open file.
pub fn set(file: BorrowedFd<'_>, name: &CStr, value: &[u8]) -> io::Result<()> {
    // SAFETY: the name is NUL-terminated, the length is that of the value.
    let result = unsafe {
        libc::fsetxattr(
            file.as_raw_fd(),
            name.as_ptr(),
            value.as_ptr().cast(),
            value.len(),
            0,
        )
    };
    check_errno(result.into())?;
    Ok(())
}

/// Sets an attribute of `path` to a value with these `XATTR_*` flags, or removes it. Follows symlinks.
pub fn change(path: &CStr, name: &CStr, value: Option<(&[u8], i32)>) -> io::Result<()> {
    let (path, name) = (path.as_ptr(), name.as_ptr());
    // SAFETY: path and name are NUL-terminated, the length is that of the value.
    let result = unsafe {
        match value {
            Some((bytes, flags)) => {
                libc::setxattr(path, name, bytes.as_ptr().cast(), bytes.len(), flags)
            }
            None => libc::removexattr(path, name),
        }
    };
    check_errno(result.into()).map(drop)
}
