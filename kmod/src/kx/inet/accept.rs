// SPDX-License-Identifier: GPL-2.0

//! The accept queue of a TCP listener (net/ipv4/inet_connection_sock.c).

use super::tcp::Tcp;
use crate::kx::base::atomic::atomic_store;
use crate::kx::base::atomic::Release;
use crate::kx::compat;
use crate::kx::compat::ARef;
use crate::kx::file::FileRef;
use crate::kx::live::read_once;
use crate::kx::net::sock::Sock;
use crate::kx::net::sock::SockGuard;
use crate::kx::net::softirq::SpinBhGuard;
use crate::kx::prelude::*;
use crate::sys;
use crate::sys::net;
use core::iter;
use core::ptr;
use core::ptr::NonNull;
use kernel::bindings;
use kernel::error::to_result;

/// Maximum length of an accept queue that gets a relayed connection. No `SYN` is retried for those, so the listener's own
/// backlog does not apply.
const MAX_RELAYED: u32 = 4096;

/// Where a connection for an accept queue comes from.
#[derive(Clone, Copy)]
pub(crate) enum Origin {
    /// It is being restored, in repair mode.
    Restored,
    /// A proxy has made it, in any network namespace.
    Relayed,
}

impl Tcp<'_> {
    fn accept_queue(self) -> *mut net::request_sock_queue {
        // SAFETY: The queue is part of the borrowed socket.
        unsafe { &raw mut (*self.icsk().as_ptr()).icsk_accept_queue }
    }

    /// Returns the connection at `index` in the accept queue, if any.
    pub(super) fn queued(self, index: u32) -> Option<ARef<Sock>> {
        if self.state() != net::TCP_LISTEN {
            return None;
        }
        let queue = self.accept_queue();
        // SAFETY: `rskq_lock` protects the list, and each request in it has a reference to its full socket
        // (`inet_csk_reqsk_queue_add()`).
        unsafe {
            let _guard = SpinBhGuard::lock(&raw mut (*queue).rskq_lock);
            let first = NonNull::new((*queue).rskq_accept_head);
            let mut requests = iter::successors(first, |one| NonNull::new((*one.as_ptr()).dl_next));
            let request = requests.nth(index as usize)?;
            Sock::from_raw((*request.as_ptr()).sk).map(ARef::from)
        }
    }

    /// Whether `listener` could have made this connection. `accept` gives it the operations of the listener's family, and
    /// expects that nothing was sent on it: it would not charge that memory (`__sk_charge()`).
    fn fits(self, listener: Tcp<'_>, origin: Origin) -> bool {
        let is_ready = match origin {
            Origin::Restored => self.is_repairable() && ptr::eq(self.net(), listener.net()),
            // Neither `accept` nor `inet_child_forget()` looks at the namespace of a connection.
            Origin::Relayed => {
                let is_plain = !self.has_ulp() && read_once!(self.raw(), sk_user_data).is_null();
                is_plain && read_once!(listener.raw(), sk_ack_backlog) < MAX_RELAYED
            }
        };
        is_ready
            && self.family() == listener.family()
            && matches!(self.state(), net::TCP_ESTABLISHED | net::TCP_CLOSE_WAIT)
            && read_once!(self.raw(), sk_wmem_queued) == 0
    }

    /// Uncharges its memory cgroup. A queued connection has none, and `__inet_accept()` charges that of the acceptor.
    #[cfg(CONFIG_MEMCG)]
    fn uncharge(self) {
        if read_once!(self.raw(), sk_memcg).is_null() {
            return;
        }
        let bytes = read_once!(self.raw(), sk_forward_alloc)
            .wrapping_add(read_once!(self.raw(), sk_backlog.rmem_alloc.counter))
            .wrapping_add(read_once!(self.raw(), sk_wmem_queued));
        let sk = self.as_ptr();
        // SAFETY: The socket is locked, and has a reference to its memory cgroup.
        unsafe {
            let charged = net::sk_mem_pages(bytes) << bindings::PAGE_SHIFT;
            compat::net::uncharge_cgroup(sk, charged);
            net::mem_cgroup_put((&raw mut (*sk).sk_memcg).replace(ptr::null_mut()));
        }
    }

    #[cfg(not(CONFIG_MEMCG))]
    fn uncharge(self) {}

    /// Allocates the `request_sock` of an established connection, with what `accept` and `reqsk_put()` look at: see
    /// `inet_reqsk_alloc()`.
    fn new_request(self, connection: &Sock) -> Result<NonNull<net::request_sock>> {
        let protocol = read_once!(self.raw(), __sk_common.skc_prot);
        let family = read_once!(self.raw(), __sk_common.skc_family);
        // SAFETY: The listener is locked, and the slab of a TCP `proto` holds `tcp_request_sock`s. The object is not
        // zeroed: the slab is `SLAB_TYPESAFE_BY_RCU`, so a lookup may still read what was there before.
        unsafe {
            let operations = (*protocol).rsk_prot;
            let found = NonNull::new(net::pmig_reqsk_alloc((*operations).slab)).ok_or(ENOMEM)?;
            let request = found.as_ptr();
            *net::pmig_rsk_listener(request) = ARef::into_raw(ARef::from(&*self)).as_ptr().cast();
            (*request).rsk_ops = operations;
            (*request).saved_syn = ptr::null_mut();
            net::request_sock::set_syncookie_raw(request, 0);
            net::request_sock::set_num_timeout_raw(request, 0);
            (*request).num_retrans = 0;
            (*request).sk = connection.as_ptr();
            (*request).dl_next = ptr::null_mut();
            let common = &raw mut (*request).__req_common;
            net::sk_node_init(net::pmig_sk_node(request.cast()));
            (*common).skc_prot = protocol;
            net::sk_tx_queue_clear(request.cast());
            *net::pmig_ireq_opt(request.cast()) = ptr::null_mut();
            *net::pmig_ireq_pktopts(request.cast()) = ptr::null_mut();
            (&raw mut (*common).skc_state).write_volatile(net::TCP_NEW_SYN_RECV as u8);
            (*common).skc_family = family;
            net::write_pnet(&raw mut (*common).skc_net, self.net().as_ptr());
            let tcp_request = request.cast::<net::tcp_request_sock>();
            (*tcp_request).tfo_listener = false;
            (*tcp_request).is_mptcp = false;
            sys::pmig_refcount_set((&raw mut (*common).skc_refcnt).cast(), 1);
            Ok(found)
        }
    }

    /// Appends to the accept queue, as `inet_csk_reqsk_queue_add()` does, and wakes the acceptors.
    ///
    /// # Safety
    ///
    /// It must listen. `request` must be from its [`Self::new_request`], and own a reference to a connection without a
    /// `struct socket`.
    unsafe fn push(self, request: NonNull<net::request_sock>) {
        let (sk, queue, request) = (self.as_ptr(), self.accept_queue(), request.as_ptr());
        // SAFETY: `rskq_lock` protects the list, which takes over the request. The listener is locked.
        unsafe {
            let guard = SpinBhGuard::lock(&raw mut (*queue).rskq_lock);
            if (*queue).rskq_accept_head.is_null() {
                (&raw mut (*queue).rskq_accept_head).write_volatile(request);
            } else {
                (*(*queue).rskq_accept_tail).dl_next = request;
            }
            (*queue).rskq_accept_tail = request;
            net::sk_acceptq_added(sk);
            drop(guard);
            if let Some(data_ready) = (*sk).sk_data_ready {
                data_ready(sk);
            }
        }
    }
}

/// An unconnected TCP socket that replaces the connection in its file.
///
/// # Invariants
///
/// The pointer is a `struct socket` without a file that this value owns.
struct Spare(NonNull<net::socket>);

impl Spare {
    /// Creates one with the family and the network namespace of `sk`.
    fn like(sk: &Sock) -> Result<Self> {
        let (kind, protocol) = (net::SOCK_STREAM as i32, net::IPPROTO_TCP as i32);
        let mut socket = ptr::null_mut();
        // SAFETY: The namespace is borrowed, and a request may sleep.
        to_result(unsafe {
            net::sock_create_kern(
                sk.net().as_ptr(),
                sk.family() as i32,
                kind,
                protocol,
                &mut socket,
            )
        })?;
        // INVARIANT: It was just created.
        let spare = Self(NonNull::new(socket).ok_or(ENOMEM)?);
        // The file may outlive the namespace, to which a kernel socket has no reference.
        // SAFETY: It is a new kernel socket, and `sk` keeps the namespace.
        unsafe { net::sk_net_refcnt_upgrade((*socket).sk) };
        Ok(spare)
    }

    /// Detaches `connection` from `socket`, and attaches the spare one. The caller gets the socket's reference.
    ///
    /// # Safety
    ///
    /// `connection` must be the `sk` of `socket`, which nobody else uses. It may be called once.
    unsafe fn replace(&mut self, socket: *mut net::socket, connection: Tcp<'_>) {
        let sk = connection.as_ptr();
        // SAFETY: `sk_callback_lock` protects both pointers to the `struct socket`, as in `sock_orphan()`. The spare `sk`
        // has one owner before and after.
        unsafe {
            net::pmig_sk_callback_write_lock(sk);
            atomic_store(net::pmig_sk_wq(sk), ptr::null_mut(), Release);
            net::sk_set_socket(sk, ptr::null_mut());
            net::pmig_sk_callback_write_unlock(sk);
            (*socket).sk = ptr::null_mut();
            net::sock_graft((*self.0.as_ptr()).sk, socket);
            (*self.0.as_ptr()).sk = ptr::null_mut();
        }
    }
}

impl Drop for Spare {
    fn drop(&mut self) {
        // SAFETY: It is ours by the invariants. `inet_release()` and `inet6_release()` accept one without an `sk`.
        unsafe { net::sock_release(self.0.as_ptr()) };
    }
}

/// Moves the connection of `file`, which nobody else uses, to the end of the accept queue of a listener.
pub(super) fn enqueue(
    file: &FileRef,
    origin: Origin,
    lock_listener: impl FnOnce() -> Option<SockGuard>,
) -> Result {
    let sk: ARef<Sock> = Sock::of_file(file).ok_or(EINVAL)?.into();
    let mut spare = Spare::like(&sk)?;
    let locked = lock_listener().ok_or(EINVAL)?;
    let listener = Tcp::of(&locked).ok_or(EINVAL)?;
    if ptr::eq(&*listener, &*sk) || listener.state() != net::TCP_LISTEN {
        return Err(EINVAL);
    }
    let guard = sk.lock_nested(&locked);
    let connection = Tcp::of(&guard).filter(|one| one.fits(listener, origin));
    let connection = connection.ok_or(EINVAL)?;
    let request = listener.new_request(&connection)?;
    connection.uncharge();
    // SAFETY: The connection is that of the file, which only this request uses.
    unsafe { spare.replace(net::sock_from_file(file.as_ptr().cast()), connection) };
    drop(guard);
    // SAFETY: It listens, as was checked under its lock. The request has the reference that the file had.
    unsafe { listener.push(request) };
    Ok(())
}
