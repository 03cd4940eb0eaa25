// SPDX-License-Identifier: GPL-2.0
//! System calls on sockets.

pub mod ports;
pub mod rights;
pub mod tcp_info;
pub mod tls;

use crate::check_errno;
use crate::new_fd;
use std::io;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;

/// Creates a close-on-exec socket.
pub fn socket(family: i32, kind: i32, protocol: i32) -> io::Result<OwnedFd> {
    // SAFETY: no pointer is passed. It returns a new descriptor.
    unsafe { new_fd(libc::socket(family, kind | libc::SOCK_CLOEXEC, protocol)) }
}

/// Returns the value of a socket option of at most `most` bytes.
pub fn option(socket: BorrowedFd<'_>, name: (i32, i32), most: usize) -> io::Result<Vec<u8>> {
    let mut value = vec![0u8; most];
    let length = read_option(socket, name, &mut value)?.len();
    value.truncate(length);
    Ok(value)
}

/// Like [`option`], into the start of `buffer`.
pub fn read_option<'a>(
    socket: BorrowedFd<'_>,
    (level, name): (i32, i32),
    buffer: &'a mut [u8],
) -> io::Result<&'a [u8]> {
    let mut length = buffer.len() as libc::socklen_t;
    // SAFETY: the length is that of the buffer, and both outlive the call.
    let result = unsafe {
        let to = buffer.as_mut_ptr().cast();
        libc::getsockopt(socket.as_raw_fd(), level, name, to, &mut length)
    };
    check_errno(result.into())?;
    Ok(&buffer[..buffer.len().min(length as usize)])
}

/// Returns an integer socket option.
pub fn number_option(socket: BorrowedFd<'_>, name: (i32, i32)) -> io::Result<i32> {
    let bytes = option(socket, name, size_of::<i32>())?;
    let bytes = bytes.try_into().map_err(|_| io::ErrorKind::InvalidData)?;
    Ok(i32::from_ne_bytes(bytes))
}

fn queued(socket: BorrowedFd<'_>, only_unsent: bool) -> io::Result<usize> {
    let request = if only_unsent {
        libc::SIOCOUTQNSD
    } else {
        libc::TIOCOUTQ
    };
    let mut bytes: libc::c_int = 0;
    // SAFETY: both requests write one `int`, which outlives the call.
    check_errno(unsafe { libc::ioctl(socket.as_raw_fd(), request, &mut bytes) }.into())
        .map(|_| bytes as usize)
}

/// Returns the bytes in the send queue of a TCP socket, and how many of them are not sent yet.
pub fn send_queue(socket: BorrowedFd<'_>) -> io::Result<(usize, usize)> {
    Ok((queued(socket, false)?, queued(socket, true)?))
}

/// Attaches a socket filter that passes nothing.
pub fn drop_all_packets(socket: BorrowedFd<'_>) -> io::Result<()> {
    let mut reject = libc::sock_filter {
        code: (libc::BPF_RET | libc::BPF_K) as u16,
        jt: 0,
        jf: 0,
        k: 0,
    };
    let program = libc::sock_fprog {
        len: 1,
        filter: &mut reject,
    };
    // SAFETY: The value is a `struct sock_fprog` of that size, and its one instruction outlives the call.
    let result = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_ATTACH_FILTER,
            std::ptr::from_ref(&program).cast(),
            size_of_val(&program) as libc::socklen_t,
        )
    };
    check_errno(result.into()).map(drop)
}

/// Aborts a TCP connection, so that reading it fails.
pub fn disconnect(socket: BorrowedFd<'_>) -> io::Result<()> {
    connect(
        socket,
        &(libc::AF_UNSPEC as libc::sa_family_t).to_ne_bytes(),
    )
}

/// Returns the memory of what was sent on a unix socket and is not read yet.
pub fn unread_by_peer(socket: BorrowedFd<'_>) -> io::Result<usize> {
    queued(socket, false)
}

/// Returns the classic BPF filter of a socket as it was attached; empty if it has none. Fails if the kernel has no
/// original program.
pub fn filter(socket: BorrowedFd<'_>) -> io::Result<Vec<u8>> {
    const INSTRUCTION: usize = size_of::<libc::sock_filter>();
    const MOST: usize = 4096;
    let mut program = vec![0u8; MOST * INSTRUCTION];
    // The kernel counts instructions (sk_get_filter(), net/core/filter.c).
    let mut count = MOST as libc::socklen_t;
    // SAFETY: the buffer has room for `count` instructions, and both outlive the call.
    let result = unsafe {
        let to = program.as_mut_ptr().cast();
        let (fd, name) = (socket.as_raw_fd(), libc::SO_GET_FILTER);
        libc::getsockopt(fd, libc::SOL_SOCKET, name, to, &mut count)
    };
    check_errno(result.into())?;
    program.truncate(count as usize * INSTRUCTION);
    Ok(program)
}

/// Returns the raw `sockaddr` of a socket, or of its peer.
pub fn name(socket: BorrowedFd<'_>, of_peer: bool) -> io::Result<Vec<u8>> {
    let mut address = vec![0u8; size_of::<libc::sockaddr_storage>()];
    let mut length = address.len() as libc::socklen_t;
    // SAFETY: the length is that of the buffer, and both outlive the call.
    let result = unsafe {
        let to = address.as_mut_ptr().cast();
        match of_peer {
            true => libc::getpeername(socket.as_raw_fd(), to, &mut length),
            false => libc::getsockname(socket.as_raw_fd(), to, &mut length),
        }
    };
    check_errno(result.into())?;
    address.truncate(length as usize);
    Ok(address)
}

/// Sets a socket option.
pub fn set_option(
    socket: BorrowedFd<'_>,
    (level, name): (i32, i32),
    value: &[u8],
) -> io::Result<()> {
    // SAFETY: the length is that of the buffer, which outlives the call.
    let result = unsafe {
        let (from, length) = (value.as_ptr().cast(), value.len() as libc::socklen_t);
        libc::setsockopt(socket.as_raw_fd(), level, name, from, length)
    };
    check_errno(result.into()).map(drop)
}

/// Binds a socket to a raw `sockaddr`.
pub fn bind(socket: BorrowedFd<'_>, address: &[u8]) -> io::Result<()> {
    // SAFETY: the length is that of the address, which outlives the call.
    let result = unsafe {
        let (from, length) = (address.as_ptr().cast(), address.len() as libc::socklen_t);
        libc::bind(socket.as_raw_fd(), from, length)
    };
    check_errno(result.into()).map(drop)
}

/// Connects a socket to a raw `sockaddr`.
pub fn connect(socket: BorrowedFd<'_>, address: &[u8]) -> io::Result<()> {
    // SAFETY: the length is that of the address, which outlives the call.
    let result = unsafe {
        let (from, length) = (address.as_ptr().cast(), address.len() as libc::socklen_t);
        libc::connect(socket.as_raw_fd(), from, length)
    };
    check_errno(result.into()).map(drop)
}

/// Accepts a connection, with a close-on-exec socket.
pub fn accept(listener: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    let flags = rustix::net::SocketFlags::CLOEXEC;
    Ok(rustix::net::accept_with(listener, flags)?)
}

/// Opens the network namespace of a socket. Needs `CAP_NET_ADMIN`.
pub fn namespace(socket: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    /// Of include/uapi/linux/sockios.h.
    const SIOCGSKNS: libc::Ioctl = 0x894c;
    // Fails for other files, which may give this ioctl number another meaning.
    number_option(socket, (libc::SOL_SOCKET, libc::SO_TYPE))?;
    // SAFETY: for a socket the request takes no argument (`sock_ioctl()`). It returns a new descriptor.
    unsafe { new_fd(libc::ioctl(socket.as_raw_fd(), SIOCGSKNS)) }
}

/// Opens the file that a unix socket is bound to with `O_PATH`, wherever that is now. Needs `CAP_NET_ADMIN`.
pub fn unix_file(socket: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    /// Of include/uapi/linux/un.h.
    const SIOCUNIXFILE: libc::Ioctl = 0x89e0;
    // Other families give this ioctl number another meaning.
    if number_option(socket, (libc::SOL_SOCKET, libc::SO_DOMAIN))? != libc::AF_UNIX {
        return Err(io::Error::from_raw_os_error(libc::EAFNOSUPPORT));
    }
    // SAFETY: for a unix socket the request takes no argument. It returns a new descriptor.
    unsafe { new_fd(libc::ioctl(socket.as_raw_fd(), SIOCUNIXFILE)) }
}
