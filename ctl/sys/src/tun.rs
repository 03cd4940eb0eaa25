// SPDX-License-Identifier: GPL-2.0
//! The ioctls of `/dev/net/tun` (drivers/net/tun.c).

use crate::check_errno;
use crate::new_fd;
use libc::TUNGETDEVNETNS;
use libc::TUNGETFILTER;
use libc::TUNGETIFF;
use libc::TUNGETSNDBUF;
use libc::TUNSETIFF;
use libc::TUNSETIFINDEX;
use libc::TUNSETPERSIST;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;

/// Returns the zero-padded name and the `IFF_*` flags of the attached device, or `None` if none is attached.
pub fn device(of: BorrowedFd<'_>) -> io::Result<Option<([u8; 16], u16)>> {
    // `struct ifreq`
    let mut request = [0u8; 40];
    // SAFETY: the request writes a structure of the size of the buffer.
    let result = unsafe { libc::ioctl(of.as_raw_fd(), TUNGETIFF, request.as_mut_ptr()) };
    match check_errno(result.into()) {
        Err(error) if error.raw_os_error() == Some(libc::EBADFD) => Ok(None),
        Err(error) => Err(error),
        Ok(_) => {
            let (name, rest) = request.split_at(16);
            let flags = rest.first_chunk().map(|own| u16::from_ne_bytes(*own));
            Ok(name.try_into().ok().zip(flags))
        }
    }
}

/// Creates a persistent device with this index in the calling thread's network namespace. `by` is an open
/// `/dev/net/tun`.
pub fn make(by: &File, name: &[u8; 16], mode: u16, index: u32) -> io::Result<()> {
    // `struct ifreq`
    let mut request = [0u8; 40];
    for (place, byte) in request
        .iter_mut()
        .zip(name.iter().chain(&mode.to_ne_bytes()))
    {
        *place = *byte;
    }
    let by = by.as_raw_fd();
    // SAFETY: the request reads a 32-bit integer.
    check_errno(unsafe { libc::ioctl(by, TUNSETIFINDEX, &raw const index) }.into())?;
    // SAFETY: the request reads and writes a structure of the size of the buffer.
    check_errno(unsafe { libc::ioctl(by, TUNSETIFF, request.as_mut_ptr()) }.into())?;
    // SAFETY: the argument of the request is an integer, not a pointer.
    check_errno(unsafe { libc::ioctl(by, TUNSETPERSIST, 1) }.into()).map(drop)
}

/// Returns the network namespace of the attached device.
pub fn network(of: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    // SAFETY: the request has no argument. It returns a new descriptor.
    unsafe { new_fd(libc::ioctl(of.as_raw_fd(), TUNGETDEVNETNS)) }
}

/// Returns the send buffer size in bytes.
pub fn buffer(of: BorrowedFd<'_>) -> io::Result<u32> {
    let mut size = 0u32;
    // SAFETY: the request writes a 32-bit integer.
    check_errno(unsafe { libc::ioctl(of.as_raw_fd(), TUNGETSNDBUF, &raw mut size) }.into())?;
    Ok(size)
}

/// Returns whether a socket filter is attached. Only a tap device can have one.
pub fn has_filter(of: BorrowedFd<'_>) -> bool {
    // `struct sock_fprog`: the number of instructions, and a user pointer to them.
    let mut program = [0u64; 2];
    // SAFETY: the request writes a structure of the size of the buffer.
    let result = unsafe { libc::ioctl(of.as_raw_fd(), TUNGETFILTER, program.as_mut_ptr()) };
    result == 0 && program[0] as u16 != 0
}

/// Returns the `IFF_*` flags that the kernel supports. It ignores others without an error.
pub fn features() -> io::Result<u32> {
    let (file, mut flags) = (File::open("/dev/net/tun")?, 0u32);
    // SAFETY: the request writes a 32-bit integer.
    let result = unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNGETFEATURES, &raw mut flags) };
    check_errno(result.into())?;
    Ok(flags)
}
