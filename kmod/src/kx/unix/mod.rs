// SPDX-License-Identifier: GPL-2.0

//! Unix sockets (net/unix/af_unix.c): their state and queued messages.

mod credentials;
mod facts;
mod message;

use self::credentials::Ucred;
use super::file::FileRef;
use super::live::read_once;
use super::live::Live;
use super::net::sock::Sock;
use crate::kx::compat::ARef;
use crate::kx::park::FrozenTask;
use crate::kx::prelude::*;
use crate::sys::net;
use core::ptr::NonNull;
use kernel::bindings;
use pmig_wire::unix::OF_IN_FLIGHT;
use pmig_wire::unix::OF_PENDING;

pub(crate) use self::facts::BoundFile;
pub(crate) use self::facts::Facts;
pub(crate) use self::facts::Name;
pub(crate) use self::message::Message;

/// Maximum number of messages read from one socket. A socket with more is refused.
pub(crate) const MAX_MESSAGES: u32 = 1 << 16;
/// Maximum number of connections in an accept queue: `SOMAXCONN`, plus the one that the kernel allows beyond it.
pub(crate) const MAX_PENDING: u32 = 4097;

/// A unix socket.
///
/// # Invariants
///
/// The socket is a `unix_sock`.
#[derive(Clone, Copy)]
pub(crate) struct UnixRef<'a>(&'a Sock);

/// The server end of a connection that was found in an accept queue. It may be accepted or closed at any time.
///
/// # Invariants
///
/// The socket is a `unix_sock`.
pub(crate) struct Pending(ARef<Sock>);

impl Pending {
    /// The socket.
    pub(crate) fn socket(&self) -> UnixRef<'_> {
        UnixRef(&self.0)
    }
}

impl<'a> UnixRef<'a> {
    /// Returns `None` unless `file` is a unix socket.
    pub(crate) fn of(file: &'a FileRef) -> Option<Self> {
        Self::of_sock(Sock::of_file(file)?)
    }

    fn of_sock(sk: &'a Sock) -> Option<Self> {
        // INVARIANT: Checked here.
        (sk.family() == bindings::AF_UNIX).then_some(Self(sk))
    }

    /// Returns `None` unless `pointer` is a unix socket.
    ///
    /// # Safety
    ///
    /// As for [`Sock::from_raw`].
    unsafe fn from_raw(pointer: *mut net::sock) -> Option<Self> {
        // SAFETY: The caller vouches for `pointer`.
        Self::of_sock(unsafe { Sock::from_raw(pointer) }?)
    }

    fn fields(self) -> Live<'a, net::unix_sock> {
        // SAFETY: It is a `unix_sock` by the invariants.
        unsafe { self.0.raw_as() }
    }

    fn has_name(self) -> bool {
        !read_once!(self.fields(), addr).is_null()
    }

    /// The address of its open file, to compare by; 0 for none.
    fn file_address(self) -> usize {
        let sk = self.0.as_ptr();
        // SAFETY: `sk_callback_lock` keeps the `struct socket` attached (`sock_orphan()`).
        unsafe {
            net::pmig_sk_callback_read_lock(sk);
            let socket = Live::from_ptr((*sk).sk_socket);
            let file = socket.map_or(0, |socket| read_once!(socket, file).addr());
            net::pmig_sk_callback_read_unlock(sk);
            file
        }
    }

    /// The socket that it is connected to.
    pub(super) fn peer(self) -> Option<ARef<Sock>> {
        // SAFETY: It is a `unix_sock` by the invariants. The result is counted, or null.
        unsafe {
            NonNull::new(net::unix_peer_get(self.0.as_ptr()))
                .map(|peer| ARef::from_raw(peer.cast()))
        }
    }

    /// Returns the connection at `index` in the accept queue, if any.
    pub(crate) fn pending(self, index: u32) -> Option<Pending> {
        if self.0.state() != net::TCP_LISTEN {
            return None;
        }
        let queue = self.0.receive_queue().lock();
        // SAFETY: The spinlock protects the queue. A listener was never connected, so each buffer in it belongs to a new
        // connection (`unix_stream_connect()`). That keeps its reference at least until the buffer has been unlinked.
        let found = unsafe {
            let skb = queue.iter().nth(index as usize)?;
            UnixRef::from_raw(read_once!(skb.raw(), sk))
        };
        found.map(|found| Pending(found.0.into()))
    }
}

/// Sets `SO_PEERCRED` of the socket `fd` of `holder`, or of the related socket that `other` selects, as in
/// [`pmig_wire::unix::UnixPeer`].
pub(crate) fn set_peer(holder: &FrozenTask<'_>, fd: u32, other: u32, shown: Ucred) -> Result {
    let task = holder.task();
    let mut found = fd;
    let file = FileRef::next_of(task, &mut found).filter(|_| found == fd);
    let file = file.ok_or(EBADF)?;
    let own = UnixRef::of(&file).ok_or(ENOTSOCK)?;
    let (held, pending, peer);
    let socket = if other & OF_IN_FLIGHT != 0 {
        held = own.in_flight(other & !OF_IN_FLIGHT)?;
        UnixRef::of(&held).ok_or(ENOTSOCK)?
    } else if other & OF_PENDING != 0 {
        pending = own.pending(other & !OF_PENDING).ok_or(ENOENT)?;
        pending.socket()
    } else if other == 1 {
        peer = own.peer().ok_or(ENOTCONN)?;
        UnixRef::of_sock(&peer).ok_or(ENOTSOCK)?
    } else {
        own
    };
    socket.set_peer_credentials(task, shown)
}
