// SPDX-License-Identifier: GPL-2.0
//! Members of sockets that only some kernels have.

use crate::kx::live::read_once;
use crate::kx::live::Live;
use crate::sys::net;

/// Whether a stream reader takes the queue's lock before it frees the files of a message that it reads in part
/// (`unix_stream_read_generic()`).
pub(in crate::kx) const LOCKS_PARTIAL_READS: bool = cfg!(HAS_PARTIAL_READ_LOCK);

/// Returns whether `SO_INQ` or `SO_RIGHTS_NOTRUNC` is set.
pub(in crate::kx) fn has_new_unix_options(_socket: Live<'_, net::unix_sock>) -> bool {
    [
        #[cfg(HAS_UNIX_INQ)]
        read_once!(_socket, recvmsg_inq),
        #[cfg(HAS_RIGHTS_NOTRUNC)]
        read_once!(_socket, scm_rights_notrunc),
    ]
    .contains(&true)
}

/// Counts bytes that are added to the receive queue of a unix stream socket.
///
/// # Safety
///
/// The socket is valid, and the lock of its queue is held.
pub(in crate::kx) unsafe fn count_unix_input(_socket: *mut net::unix_sock, _bytes: u32) {
    #[cfg(HAS_UNIX_INQ)]
    // SAFETY: By the safety requirement.
    unsafe {
        let queued = &raw mut (*_socket).inq_len;
        queued.write_volatile((*queued).wrapping_add_unsigned(_bytes));
    }
}

/// Returns `SO_PASSCRED`, `SO_PASSSEC`, `SO_PASSPIDFD` and `SO_PASSRIGHTS`.
///
/// # Safety
///
/// The socket is valid, and its state lock is held.
#[cfg(HAS_SCM_FLAGS)]
pub(in crate::kx) unsafe fn unix_passes(socket: *mut net::unix_sock) -> [bool; 4] {
    let sk = socket.cast();
    // SAFETY: By the safety requirement.
    unsafe {
        [
            net::pmig_sk_scm_credentials(sk),
            net::pmig_sk_scm_security(sk),
            net::pmig_sk_scm_pidfd(sk),
            net::pmig_sk_scm_rights(sk),
        ]
    }
}

/// In 6.12 they are flags of the `struct socket`, and a connection gets those of its listener when it is accepted.
///
/// # Safety
///
/// As above.
#[cfg(not(HAS_SCM_FLAGS))]
pub(in crate::kx) unsafe fn unix_passes(socket: *mut net::unix_sock) -> [bool; 4] {
    // SAFETY: A listener closes its pending connections, under their state locks, before it is freed (`unix_release_sock()`).
    // `sk_callback_lock` keeps a `struct socket` attached (`sock_orphan()`).
    let flags = unsafe {
        let listener = (&raw const (*socket).listener).read_volatile();
        let sk = match listener.is_null() || net::sock_flag(socket.cast(), net::SOCK_DEAD) {
            true => socket.cast(),
            false => listener,
        };
        net::pmig_sk_callback_read_lock(sk);
        let flags = Live::from_ptr((*sk).sk_socket).map_or(0, |own| read_once!(own, flags));
        net::pmig_sk_callback_read_unlock(sk);
        flags
    };
    let [credentials, security, pidfd] =
        [net::SOCK_PASSCRED, net::SOCK_PASSSEC, net::SOCK_PASSPIDFD]
            .map(|bit| flags.wrapping_shr(bit) & 1 != 0);
    [credentials, security, pidfd, true]
}

/// Sets the right edge of the largest receive window that was announced.
///
/// # Safety
///
/// The socket is valid and locked.
pub(in crate::kx) unsafe fn set_window_end(_socket: *mut net::tcp_sock, _sequence: u32) {
    #[cfg(HAS_MAX_WINDOW_SEQ)]
    // SAFETY: By the safety requirement.
    unsafe {
        (*_socket).rcv_mwnd_seq = _sequence
    };
}

/// Gives the memory cgroup of a socket these bytes back, which are whole pages. The protocol still counts them.
///
/// # Safety
///
/// The socket is valid and locked.
#[cfg(CONFIG_MEMCG)]
pub(in crate::kx) unsafe fn uncharge_cgroup(sk: *mut net::sock, bytes: i32) {
    // SAFETY: By the safety requirement.
    unsafe {
        net::__sk_mem_reclaim(sk, bytes);
        net::sk_forward_alloc_add(sk, bytes);
        #[cfg(HAS_BYPASS_PROT_MEM)]
        if net::sock_common::skc_bypass_prot_mem_raw(&raw const (*sk).__sk_common) != 0 {
            return;
        }
        net::sk_memory_allocated_add(sk, bytes >> kernel::bindings::PAGE_SHIFT);
    }
}
