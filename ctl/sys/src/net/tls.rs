// SPDX-License-Identifier: GPL-2.0
//! Control records of kernel TLS (Documentation/networking/tls.rst).

use crate::check_errno;
use std::io;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;

/// A control message with one byte of data: the type of a record.
#[repr(C)]
struct RecordType {
    header: libc::cmsghdr,
    kind: u8,
    padding: [u8; 7],
}

impl RecordType {
    fn new(kind: u8) -> Self {
        Self {
            header: libc::cmsghdr {
                cmsg_len: size_of::<libc::cmsghdr>() + 1,
                cmsg_level: libc::SOL_TLS,
                cmsg_type: libc::TLS_SET_RECORD_TYPE,
            },
            kind,
            padding: [0; 7],
        }
    }
}

fn message(vector: &mut libc::iovec, control: &mut RecordType) -> libc::msghdr {
    libc::msghdr {
        msg_name: std::ptr::null_mut(),
        msg_namelen: 0,
        msg_iov: vector,
        msg_iovlen: 1,
        msg_control: std::ptr::from_mut(control).cast(),
        msg_controllen: size_of::<RecordType>(),
        msg_flags: 0,
    }
}

/// Sends a record of the type `kind`; returns how much of `content` is in it.
pub fn send_record(socket: BorrowedFd<'_>, kind: u8, content: &[u8]) -> io::Result<usize> {
    let mut vector = libc::iovec {
        iov_base: content.as_ptr().cast_mut().cast(),
        iov_len: content.len(),
    };
    let mut control = RecordType::new(kind);
    let message = message(&mut vector, &mut control);
    // SAFETY: the message points to `vector`, `control` and `content`, with their lengths. They outlive the call, which only reads them.
    let sent = unsafe { libc::sendmsg(socket.as_raw_fd(), &message, libc::MSG_NOSIGNAL) };
    Ok(check_errno(sent as libc::c_long)? as usize)
}

/// Receives the next record without blocking. Returns its type and the number of bytes written to `content`.
pub fn receive_record(socket: BorrowedFd<'_>, content: &mut [u8]) -> io::Result<(u8, usize)> {
    let mut vector = libc::iovec {
        iov_base: content.as_mut_ptr().cast(),
        iov_len: content.len(),
    };
    let mut control = RecordType::new(0);
    let mut message = message(&mut vector, &mut control);
    // SAFETY: the message points to `vector`, `control` and `content`, with their lengths. They outlive the call, and any bytes are
    // valid in the two that it writes to.
    let received = unsafe { libc::recvmsg(socket.as_raw_fd(), &mut message, libc::MSG_DONTWAIT) };
    let length = check_errno(received as libc::c_long)? as usize;
    Ok((control.kind, length))
}
