// SPDX-License-Identifier: GPL-2.0

//! Leaves a new IP socket as `tcp_done()` or `inet_shutdown()` would, without a packet being sent.

use super::file::FileRef;
use super::inet::InetRef;
use crate::sys;
use core::marker::PhantomData;
use core::ptr;
use kernel::bindings;
use kernel::error::to_result;
use kernel::prelude::*;
use pmig_wire::inet::connect;
use pmig_wire::inet::InetShutdown;
use pmig_wire::inet::InetSocket;
use pmig_wire::inet::GOT_FIN;
use pmig_wire::inet::IPV6;

/// `RCV_SHUTDOWN` (include/net/sock.h).
const RCV_SHUTDOWN: u8 = 1;
/// `PAGE_ALLOC_COSTLY_ORDER` (include/linux/mmzone.h).
const MAX_ORDER: i32 = 3;

fn narrow<T: TryFrom<u32>>(value: u32) -> Result<T> {
    T::try_from(value).map_err(|_| EINVAL)
}

/// Holds `lock_sock()` on the socket of a file.
///
/// # Invariants
///
/// `socket` and its `sk` belong to a file that lives for `'a`, and `sk` is a locked `inet_sock`.
pub(crate) struct InetGuard<'a> {
    socket: *mut bindings::socket,
    sk: *mut bindings::sock,
    _file: PhantomData<&'a FileRef>,
}

impl<'a> InetGuard<'a> {
    /// Locks an IP socket.
    pub(crate) fn lock(file: &'a FileRef) -> Result<Self> {
        InetRef::of(file).ok_or(ENOTSOCK)?;
        // SAFETY: The file is alive and has a socket with an `sk`, as `InetRef::of` has found. A request may sleep.
        let (socket, sk) = unsafe {
            let socket = bindings::sock_from_file(file.as_ptr());
            let sk = (*socket).sk;
            sys::pmig_lock_sock(sk);
            (socket, sk)
        };
        // INVARIANT: Checked and locked above.
        Ok(Self {
            socket,
            sk,
            _file: PhantomData,
        })
    }

    /// Whether it is a plain TCP socket in `TCP_CLOSE`. Such a socket is in no lookup table, so no packet changes it.
    fn is_closed_tcp(&self) -> bool {
        // SAFETY: `sk` is alive by the invariants, and a connection socket if it is one of TCP.
        unsafe {
            sys::pmig_sk_is_tcp(self.sk)
                && sys::pmig_sk_is_closed(self.sk)
                && !sys::pmig_inet_csk_has_ulp(self.sk)
        }
    }

    /// Puts a socket that never had a TCP connection into the recorded shutdown state.
    pub(crate) fn shut_down(&self, socket: &InetSocket, left: &InetShutdown) -> Result {
        // SAFETY: Both are alive by the invariants; the lock protects the state.
        let (family, is_stream, is_new) = unsafe {
            let own = &*self.socket;
            (
                *sys::pmig_sk_family(self.sk),
                u32::try_from(own.type_) == Ok(bindings::sock_type_SOCK_STREAM),
                own.state == bindings::socket_state_SS_UNCONNECTED,
            )
        };
        let is_tcp = left.connect.get() != 0;
        if !left.fits(socket) || u32::from(family) != socket.family.get() || is_stream != is_tcp {
            return Err(EINVAL);
        }
        if is_tcp {
            if !is_new || !self.is_closed_tcp() {
                return Err(EINVAL);
            }
            // SAFETY: It is a closed TCP socket of this family, as was just checked under the lock.
            unsafe { self.close(left, socket.family.get() == IPV6) }?;
        }
        let (error, shutdown) = (narrow(socket.error.get())?, narrow(socket.shutdown.get())?);
        // SAFETY: Every socket has these members. Readers without the lock expect them to change.
        unsafe {
            sys::pmig_sk_err(self.sk).write_volatile(error);
            sys::pmig_sk_shutdown(self.sk).write_volatile(shutdown);
        }
        Ok(())
    }

    /// Sets what a TCP socket remembers of its connection.
    ///
    /// `getsockname` falls back to the source address if the socket is bound to none. The bound address and port stay as they
    /// are, because they are keys of the bind hash.
    ///
    /// # Safety
    ///
    /// [`Self::is_closed_tcp`] must hold, and `is_ipv6` must be its family.
    unsafe fn close(&self, left: &InetShutdown, is_ipv6: bool) -> Result {
        let (port, peer_port): (u16, u16) =
            (narrow(left.port.get())?, narrow(left.peer_port.get())?);
        let soft_error = narrow(left.soft_error.get())?;
        let state = match left.connect.get() {
            connect::CONNECTING => bindings::socket_state_SS_CONNECTING,
            connect::CONNECTED => bindings::socket_state_SS_CONNECTED,
            connect::DISCONNECTING => bindings::socket_state_SS_DISCONNECTING,
            _ => bindings::socket_state_SS_UNCONNECTED,
        };
        let sk = self.sk;
        // SAFETY: It is a locked `tcp_sock` by the invariants and the caller's promise, which also says which addresses it has.
        // They have 16 and 4 bytes.
        unsafe {
            (*self.socket).state = state;
            sys::pmig_sk_err_soft(sk).write_volatile(soft_error);
            if *sys::pmig_inet_num(sk) == 0 {
                *sys::pmig_inet_sport(sk) = port.to_be();
            }
            if peer_port == 0 {
                return Ok(());
            }
            *sys::pmig_inet_dport(sk) = peer_port.to_be();
            let (own, peer, length) = match is_ipv6 {
                true => (sys::pmig_inet6_saddr(sk), sys::pmig_sk_v6_daddr(sk), 16),
                false => (sys::pmig_inet_saddr(sk), sys::pmig_inet_daddr(sk), 4),
            };
            ptr::copy_nonoverlapping(left.address.as_ptr(), own.cast(), length);
            ptr::copy_nonoverlapping(left.peer.as_ptr(), peer.cast(), length);
            if left.flags.get() & GOT_FIN != 0 {
                // The FIN has a sequence number, which `tcp_inq()` subtracts.
                sys::pmig_sock_set_done(sk);
                let next = (*sys::pmig_tcp_copied_seq(sk)).wrapping_add(1);
                sys::pmig_tcp_rcv_nxt(sk).write_volatile(next);
            }
        }
        Ok(())
    }

    /// Appends to the receive queue of a TCP socket that [`Self::shut_down`] has closed, before the FIN.
    pub(crate) fn append(&self, bytes: &[u8]) -> Result {
        let length = u16::try_from(bytes.len()).map_err(|_| EINVAL)?;
        let sk = self.sk;
        // SAFETY: Both are alive by the invariants; the lock protects the members.
        let is_over = unsafe {
            (*self.socket).state != bindings::socket_state_SS_UNCONNECTED
                && *sys::pmig_sk_shutdown(sk) & RCV_SHUTDOWN != 0
        };
        if length == 0 || !is_over || !self.is_closed_tcp() {
            return Err(EINVAL);
        }
        let mut error = 0;
        // SAFETY: It only allocates, and a request may sleep.
        let skb = unsafe {
            let how = bindings::GFP_KERNEL;
            bindings::alloc_skb_with_frags(0, length.into(), MAX_ORDER, &mut error, how)
        };
        if skb.is_null() {
            return Err(ENOMEM);
        }
        // SAFETY: The buffer is ours, and its fragments have `length` bytes. `sk` is a locked `tcp_sock`, as was checked. It owns
        // the buffer if that was queued.
        unsafe {
            (*skb).len = length.into();
            (*skb).data_len = length.into();
            let next = *sys::pmig_tcp_rcv_nxt(sk);
            let first = next.wrapping_sub(sys::pmig_sock_is_done(sk).into());
            *sys::pmig_tcp_skb_seq(skb) = first;
            *sys::pmig_tcp_skb_end_seq(skb) = first.wrapping_add(length.into());
            // The data fitted on the source, where autotuning may have grown the buffer.
            let limit = sys::pmig_sk_rcvbuf(sk).replace(i32::MAX);
            let stored = bindings::skb_store_bits(skb, 0, bytes.as_ptr().cast(), length.into());
            let result =
                to_result(stored).and_then(|()| to_result(sys::pmig_sock_queue_rcv_skb(sk, skb)));
            sys::pmig_sk_rcvbuf(sk).write_volatile(limit);
            match result {
                Ok(()) => {
                    sys::pmig_tcp_rcv_nxt(sk).write_volatile(next.wrapping_add(length.into()))
                }
                Err(_) => bindings::consume_skb(skb),
            }
            result
        }
    }
}

impl Drop for InetGuard<'_> {
    fn drop(&mut self) {
        // SAFETY: It is alive and locked by the invariants.
        unsafe { sys::pmig_release_sock(self.sk) };
    }
}
