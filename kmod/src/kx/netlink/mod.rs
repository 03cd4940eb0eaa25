// SPDX-License-Identifier: GPL-2.0

//! The generic netlink family: registration, requests, replies, dumps and events.
//!
//! The `kernel` crate has families and multicast but no requests, so this builds on the C API
//! (include/net/genetlink.h).

use crate::kx::prelude::*;
use crate::sys::net;
use core::fmt::Write;
use core::ptr;
use kernel::bindings;
use kernel::ffi::c_int;

mod dump;
mod event;
mod family;
mod reply;
mod request;

pub(crate) use dump::Dump;
pub(crate) use event::announce;
pub(super) use family::is_dump;
pub(crate) use family::Registration;
pub(crate) use reply::Reply;
pub(super) use request::Parsed;
pub(crate) use request::Request;
use request::RequestOrigin;

/// The module's request handlers.
pub(crate) trait Handler {
    /// Handles a request. No netlink lock is held, so it may block.
    fn request(request: &Request<'_>) -> Result<(), Failure>;
    /// Builds the contents of a dump.
    fn dump(request: &Request<'_>) -> Result<Dump, Failure>;
    /// A socket was closed.
    fn closed(socket: SocketId);
}

/// Identifies an open netlink socket. A port ID is unique only within its network namespace.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct SocketId(pub(crate) u64);

impl SocketId {
    /// No socket has this, since no namespace has the inode number 0.
    pub(crate) const NONE: Self = Self(0);

    /// # Safety
    ///
    /// `namespace` must be valid.
    unsafe fn new(namespace: *mut net::net, port: u32) -> Self {
        // SAFETY: Guaranteed by the caller. The number does not change, and is not reused while a socket keeps the namespace.
        let inode = unsafe { *net::pmig_net_inum(namespace) };
        Self((u64::from(inode) << 32) | u64::from(port))
    }
}

/// A failed request: an errno and a message for netlink's extended ACK.
pub(crate) struct Failure {
    errno: Error,
    text: [u8; 80],
    length: usize,
}

impl Write for Failure {
    fn write_str(&mut self, text: &str) -> core::fmt::Result {
        for byte in text.bytes() {
            // The last byte stays zero.
            if self.length.saturating_add(1) < self.text.len() {
                if let Some(place) = self.text.get_mut(self.length) {
                    *place = byte;
                    self.length = self.length.saturating_add(1);
                }
            }
        }
        Ok(())
    }
}

impl Failure {
    /// Copies the message into the extended ACK.
    ///
    /// # Safety
    ///
    /// `extack` must be null or valid, and nobody else may use it.
    pub(super) unsafe fn write_to(&self, extack: *mut bindings::netlink_ext_ack) {
        if self.length == 0 || extack.is_null() {
            return;
        }
        // SAFETY: Valid, as the caller guarantees; the buffer is in it.
        unsafe {
            let buffer = ptr::addr_of_mut!((*extack)._msg_buf).cast::<u8>();
            let length = self.text.len().min(size_of_val(&(*extack)._msg_buf));
            ptr::copy_nonoverlapping(self.text.as_ptr(), buffer, length);
            (*extack)._msg = buffer.cast();
        }
    }

    /// The error number.
    pub(super) fn errno(&self) -> c_int {
        self.errno.to_errno()
    }

    /// Creates a failure with a message, which is truncated to 79 bytes.
    #[cold]
    #[inline(never)]
    pub(crate) fn new(errno: Error, text: core::fmt::Arguments<'_>) -> Self {
        let mut failure = Self {
            errno,
            text: [0; 80],
            length: 0,
        };
        // Writing never fails.
        let _ = failure.write_fmt(text);
        failure
    }
}

impl From<Error> for Failure {
    fn from(errno: Error) -> Self {
        Self {
            errno,
            text: [0; 80],
            length: 0,
        }
    }
}

impl From<kernel::alloc::AllocError> for Failure {
    fn from(_: kernel::alloc::AllocError) -> Self {
        ENOMEM.into()
    }
}
