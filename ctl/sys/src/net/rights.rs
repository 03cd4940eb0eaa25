// SPDX-License-Identifier: GPL-2.0
//! Passes file descriptors over unix sockets (`SCM_RIGHTS`).

use nix::sys::socket::recvmsg;
use nix::sys::socket::sendmsg;
use nix::sys::socket::ControlMessage;
use nix::sys::socket::ControlMessageOwned;
use nix::sys::socket::MsgFlags;
use std::io;
use std::io::IoSlice;
use std::io::IoSliceMut;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::os::fd::FromRawFd;
use std::os::fd::OwnedFd;
use std::os::fd::RawFd;

/// The most file descriptors in one message (`SCM_MAX_FD`).
pub const MAX_FILES: usize = 253;
/// A flag by which a seccomp filter knows the messages of [`send`], which name no receiver. `____sys_sendmsg()` clears it.
pub const UNADDRESSED: i32 = libc::MSG_WAITFORONE;
/// From include/linux/socket.h.
const SCM_PIDFD: i32 = 4;

/// Sends `bytes` with at most [`MAX_FILES`] file descriptors. Fails with `EAGAIN` instead of blocking.
pub fn send(socket: BorrowedFd<'_>, bytes: &[u8], files: &[BorrowedFd<'_>]) -> io::Result<()> {
    send_some(socket, bytes, files).map(drop)
}

/// Like [`send`], for a stream socket. Returns how many bytes it has taken.
pub(crate) fn send_some(
    socket: BorrowedFd<'_>,
    bytes: &[u8],
    files: &[BorrowedFd<'_>],
) -> io::Result<usize> {
    send_as(socket, bytes, files, None)
}

/// Like [`send_some`]. A receiver with `SO_PASSCRED` sees the UID and GID of `sender`, in place of this thread's real ones.
pub fn send_as(
    socket: BorrowedFd<'_>,
    bytes: &[u8],
    files: &[BorrowedFd<'_>],
    sender: Option<[u32; 2]>,
) -> io::Result<usize> {
    let numbers: Vec<RawFd> = files.iter().map(AsRawFd::as_raw_fd).collect();
    let pid = std::process::id() as i32;
    let credentials = sender.map(|[uid, gid]| libc::ucred { pid, uid, gid }.into());
    let mut control = vec![ControlMessage::ScmRights(&numbers)];
    control.extend(credentials.as_ref().map(ControlMessage::ScmCredentials));
    let flags = MsgFlags::from_bits_retain(libc::MSG_NOSIGNAL | libc::MSG_DONTWAIT | UNADDRESSED);
    let parts = [IoSlice::new(bytes)];
    Ok(sendmsg::<()>(
        socket.as_raw_fd(),
        &parts,
        &control,
        flags,
        None,
    )?)
}

/// Receives one message into `buffer`. Returns its length and its file descriptors.
pub fn receive(socket: BorrowedFd<'_>, buffer: &mut [u8]) -> io::Result<(usize, Vec<OwnedFd>)> {
    let mut control = nix::cmsg_space!([RawFd; MAX_FILES]);
    let mut parts = [IoSliceMut::new(buffer)];
    let flags = MsgFlags::MSG_CMSG_CLOEXEC;
    let message = recvmsg::<()>(socket.as_raw_fd(), &mut parts, Some(&mut control), flags)?;
    let mut files = Vec::new();
    for one in message.cmsgs()? {
        if let ControlMessageOwned::ScmRights(numbers) = one {
            // SAFETY: the kernel has just installed these descriptors, so nothing else owns them.
            let own = |fd| unsafe { OwnedFd::from_raw_fd(fd) };
            files.extend(numbers.into_iter().map(own));
        }
    }
    Ok((message.bytes, files))
}

/// Like [`receive`], without blocking, on a socket that may have any options. Also returns whether there were more file
/// descriptors than this process may have; nix would leak the others then.
pub fn receive_now(
    socket: BorrowedFd<'_>,
    buffer: &mut [u8],
) -> io::Result<(usize, Vec<OwnedFd>, bool)> {
    // Room for the descriptors, and for credentials, a security context and timestamps.
    let mut control = [0u64; 256];
    let mut part = libc::iovec {
        iov_base: buffer.as_mut_ptr().cast(),
        iov_len: buffer.len(),
    };
    // SAFETY: `msghdr` is plain data.
    let mut header: libc::msghdr = unsafe { std::mem::zeroed() };
    (header.msg_iov, header.msg_iovlen) = (&mut part, 1);
    (header.msg_control, header.msg_controllen) =
        (control.as_mut_ptr().cast(), size_of_val(&control));
    let flags = libc::MSG_DONTWAIT | libc::MSG_CMSG_CLOEXEC;
    // SAFETY: the header describes the two buffers, which outlive the call.
    let count = crate::check_errno(
        unsafe { libc::recvmsg(socket.as_raw_fd(), &mut header, flags) } as libc::c_long,
    )?;
    let mut files = Vec::new();
    // SAFETY: the kernel has written whole control messages, and installed the descriptors in them for this process.
    unsafe {
        let mut next = libc::CMSG_FIRSTHDR(&header);
        while let Some(one) = next.as_ref() {
            let numbers = (one.cmsg_len - libc::CMSG_LEN(0) as usize) / size_of::<RawFd>();
            let all =
                (0..numbers).map(|index| libc::CMSG_DATA(next).cast::<RawFd>().add(index).read());
            let owned = all.filter(|fd| *fd >= 0).map(|fd| OwnedFd::from_raw_fd(fd));
            match (one.cmsg_level, one.cmsg_type) {
                (libc::SOL_SOCKET, libc::SCM_RIGHTS) => files.extend(owned),
                (libc::SOL_SOCKET, SCM_PIDFD) => owned.for_each(drop),
                _ => {}
            }
            next = libc::CMSG_NXTHDR(&header, next);
        }
    }
    Ok((
        count as usize,
        files,
        header.msg_flags & libc::MSG_CTRUNC != 0,
    ))
}
