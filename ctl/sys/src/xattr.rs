// SPDX-License-Identifier: GPL-2.0
//! Extended attributes, including POSIX ACLs. All functions follow symlinks.

use rustix::fs;
use rustix::io::Errno;
use rustix::path::Arg;
use std::collections::BTreeMap;
use std::ffi::CStr;
use std::io;
use std::os::fd::BorrowedFd;

/// Calls `read` with a small buffer, and if need be with one of `XATTR_SIZE_MAX` (include/uapi/linux/limits.h).
fn read_all(read: impl Fn(&mut [u8]) -> Result<usize, Errno>) -> Result<Vec<u8>, Errno> {
    let with = |buffer: &mut [u8]| read(buffer).map(|length| buffer[..length].to_vec());
    match with(&mut [0; 256]) {
        Err(Errno::RANGE) => with(&mut vec![0; 65536]),
        result => result,
    }
}

/// Returns the NUL-terminated attribute names of `path`. Empty if the file system has no extended attributes.
pub fn names(path: impl Arg + Copy) -> io::Result<Vec<u8>> {
    match read_all(|buffer| fs::listxattr(path, buffer)) {
        Err(Errno::OPNOTSUPP) => Ok(Vec::new()),
        names => Ok(names?),
    }
}

/// Returns the value of an attribute of `path`, or `None` if it does not exist.
pub fn value(path: impl Arg + Copy, name: impl Arg + Copy) -> io::Result<Option<Vec<u8>>> {
    match read_all(|buffer| fs::getxattr(path, name, buffer)) {
        Err(Errno::NODATA) => Ok(None),
        value => Ok(Some(value?)),
    }
}

/// Returns the attributes of `path` whose name `is_wanted`.
pub fn all(
    path: impl Arg + Copy,
    is_wanted: impl Fn(&[u8]) -> bool,
) -> io::Result<BTreeMap<Vec<u8>, Vec<u8>>> {
    let mut all = BTreeMap::new();
    for name in names(path)?.split(|byte| *byte == 0) {
        if !name.is_empty() && is_wanted(name) {
            all.extend(value(path, name)?.map(|value| (name.to_vec(), value)));
        }
    }
    Ok(all)
}

/// Sets an extended attribute of an open file.
pub fn set(file: BorrowedFd<'_>, name: &CStr, value: &[u8]) -> io::Result<()> {
    Ok(fs::fsetxattr(file, name, value, fs::XattrFlags::empty())?)
}

/// Sets an attribute of `path` to a value with these `XATTR_*` flags, or removes it.
pub fn change(
    path: impl Arg + Copy,
    name: impl Arg + Copy,
    value: Option<(&[u8], i32)>,
) -> io::Result<()> {
    Ok(match value {
        Some((bytes, flags)) => fs::setxattr(
            path,
            name,
            bytes,
            fs::XattrFlags::from_bits_retain(flags as u32),
        ),
        None => fs::removexattr(path, name),
    }?)
}
