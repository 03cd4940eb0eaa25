// SPDX-License-Identifier: GPL-2.0

//! `struct sock`, its reference count and its lock.

use super::device::Net;
use super::skb::SkbQueue;
use super::softirq::SpinBhGuard;
use crate::kx::compat::ARef;
use crate::kx::compat::AlwaysRefCounted;
use crate::kx::file::FileRef;
use crate::kx::live::read_once;
use crate::kx::live::Live;
use crate::kx::time;
use crate::sys;
use crate::sys::net;
use core::marker::PhantomData;
use core::ops::Deref;
use core::ptr::NonNull;
use kernel::bindings;
use kernel::types::Opaque;

/// How long [`Sock::lock_timeout`] waits, in jiffies. A busy sender takes the lock again and again.
const LOCK_TIMEOUT: isize = net::PMIG_HZ as isize;

/// A socket of any family.
///
/// # Invariants
///
/// It is a full socket: no `request_sock` and no `inet_timewait_sock`.
#[repr(transparent)]
pub(crate) struct Sock(Opaque<net::sock>);

// SAFETY: `sock_hold()` keeps the socket until the matching `sock_put()` (include/net/sock.h).
unsafe impl AlwaysRefCounted for Sock {
    fn inc_ref(&self) {
        // SAFETY: The shared reference means that the count is not zero.
        unsafe { net::sock_hold(self.as_ptr()) };
    }

    unsafe fn dec_ref(this: NonNull<Self>) {
        // SAFETY: The caller gives up a reference.
        unsafe { net::sock_put(this.as_ptr().cast()) };
    }
}

impl Sock {
    /// Borrows a socket, unless the pointer is null.
    ///
    /// # Safety
    ///
    /// `pointer` must be null, or a full socket to which somebody has a reference for `'a`.
    pub(crate) unsafe fn from_raw<'a>(pointer: *mut net::sock) -> Option<&'a Self> {
        // SAFETY: It is null or valid by the caller's promise, and `Self` is transparent.
        unsafe { pointer.cast::<Self>().as_ref() }
    }

    /// The socket of `file`, if that is one.
    pub(crate) fn of_file(file: &FileRef) -> Option<&Self> {
        // SAFETY: The file keeps its `struct socket`, and that its `sk`, until `__sock_release()` (net/socket.c).
        unsafe {
            let socket = NonNull::new(net::sock_from_file(file.as_ptr().cast()))?;
            Self::from_raw((*socket.as_ptr()).sk)
        }
    }

    pub(crate) fn as_ptr(&self) -> *mut net::sock {
        self.0.get()
    }

    /// Its fields, for [`read_once!`].
    pub(in crate::kx) fn raw(&self) -> Live<'_, net::sock> {
        // SAFETY: Every socket is a `sock`.
        unsafe { self.raw_as() }
    }

    /// The fields of the protocol's structure, which begins with the `sock`.
    ///
    /// # Safety
    ///
    /// The socket must be a `T`.
    pub(in crate::kx) unsafe fn raw_as<T>(&self) -> Live<'_, T> {
        // SAFETY: The socket is borrowed, and a `T` by the caller's promise.
        unsafe { Live::new(NonNull::from(self).cast()) }
    }

    /// `AF_*`
    pub(crate) fn family(&self) -> u32 {
        read_once!(self.raw(), __sk_common.skc_family).into()
    }

    /// `SOCK_STREAM`, `SOCK_DGRAM` …
    pub(crate) fn kind(&self) -> u32 {
        read_once!(self.raw(), sk_type).into()
    }

    /// `IPPROTO_*`
    pub(crate) fn protocol(&self) -> u32 {
        read_once!(self.raw(), sk_protocol).into()
    }

    /// `TCP_ESTABLISHED`, `TCP_LISTEN` …, which other protocols use too.
    pub(crate) fn state(&self) -> u32 {
        read_once!(self.raw(), __sk_common.skc_state).into()
    }

    /// Whether it listens, with acquire ordering for callers without the lock.
    pub(crate) fn is_listening(&self) -> bool {
        // SAFETY: The socket is borrowed.
        unsafe { net::inet_sk_state_load(self.as_ptr()) as u32 == net::TCP_LISTEN }
    }

    pub(crate) fn has_flag(&self, flag: net::sock_flags) -> bool {
        // SAFETY: The socket is borrowed.
        unsafe { net::sock_flag(self.as_ptr(), flag) }
    }

    pub(crate) fn is_inet(&self) -> bool {
        // SAFETY: The socket is borrowed.
        unsafe { net::sk_is_inet(self.as_ptr()) }
    }

    pub(crate) fn is_tcp(&self) -> bool {
        // SAFETY: The socket is borrowed.
        unsafe { net::sk_is_tcp(self.as_ptr()) }
    }

    pub(crate) fn is_udp(&self) -> bool {
        // SAFETY: The socket is borrowed.
        unsafe { net::sk_is_udp(self.as_ptr()) }
    }

    /// Its network namespace.
    pub(crate) fn net(&self) -> &Net {
        // SAFETY: A socket has a reference to its namespace until it is freed (`sk_alloc()`, net/core/sock.c).
        unsafe { Net::from_raw(net::sock_net(self.as_ptr())) }
    }

    pub(crate) fn receive_queue(&self) -> &SkbQueue {
        // SAFETY: The queue is part of the borrowed socket.
        unsafe { SkbQueue::from_raw(&raw mut (*self.as_ptr()).sk_receive_queue) }
    }

    pub(crate) fn write_queue(&self) -> &SkbQueue {
        // SAFETY: The queue is part of the borrowed socket.
        unsafe { SkbQueue::from_raw(&raw mut (*self.as_ptr()).sk_write_queue) }
    }

    pub(crate) fn error_queue(&self) -> &SkbQueue {
        // SAFETY: The queue is part of the borrowed socket.
        unsafe { SkbQueue::from_raw(&raw mut (*self.as_ptr()).sk_error_queue) }
    }

    /// `lock_sock()`. Only for sockets that no running process has: see [`Self::lock_timeout`].
    pub(crate) fn lock(&self) -> SockGuard {
        // SAFETY: The socket is borrowed, and all callers may sleep.
        unsafe { net::lock_sock(self.as_ptr()) };
        // INVARIANT: It was just locked.
        SockGuard(self.into(), PhantomData)
    }

    /// Locks a connection while its listener is locked.
    pub(crate) fn lock_nested(&self, _listener: &SockGuard) -> SockGuard {
        // SAFETY: The socket is borrowed, and all callers may sleep.
        unsafe { net::lock_sock_nested(self.as_ptr(), net::SINGLE_DEPTH_NESTING as i32) };
        // INVARIANT: It was just locked.
        SockGuard(self.into(), PhantomData)
    }

    /// As `lock_sock()`, but gives up after a second or on a fatal signal.
    ///
    /// A running process can keep the lock for as long as it likes: `sendmsg` holds it while it copies from user memory, which may
    /// map a file whose server does not answer.
    pub(crate) fn lock_timeout(&self) -> Option<SockGuard> {
        // As the `might_sleep()` of `lock_sock()` does. The loops over all sockets get here.
        time::cond_resched();
        let sk = self.as_ptr();
        let entry = Opaque::new(bindings::wait_queue_entry::default());
        let mut left = LOCK_TIMEOUT;
        // SAFETY: The socket is borrowed, and all callers may sleep. `slock` protects `owned`, and `release_sock()` wakes `wq`, as
        // `__lock_sock()` expects (net/core/sock.c). `entry` stays in place until `finish_wait()` has unlinked it.
        let is_locked = unsafe {
            let (slock, owned) = (net::pmig_sk_slock(sk), net::pmig_sk_owned(sk));
            let waiters = (&raw mut (*sk).sk_lock.wq).cast();
            let is_killed = || net::fatal_signal_pending(bindings::get_current().cast()) != 0;
            sys::pmig_init_wait(entry.get());
            let mut guard = SpinBhGuard::lock(slock);
            while owned.read_volatile() != 0 && left != 0 && !is_killed() {
                bindings::prepare_to_wait(waiters, entry.get(), bindings::TASK_KILLABLE as i32);
                drop(guard);
                left = bindings::schedule_timeout(left);
                guard = SpinBhGuard::lock(slock);
            }
            bindings::finish_wait(waiters, entry.get());
            let is_free = owned.read_volatile() == 0;
            if is_free {
                owned.write_volatile(1);
                net::pmig_sk_lock_acquire(sk);
            }
            drop(guard);
            is_free
        };
        // INVARIANT: It was just locked.
        is_locked.then(|| SockGuard(self.into(), PhantomData))
    }
}

/// Holds the socket lock, and a reference.
///
/// # Invariants
///
/// The current task owns `sk_lock`.
pub(crate) struct SockGuard(ARef<Sock>, PhantomData<*mut ()>);

impl Deref for SockGuard {
    type Target = Sock;

    fn deref(&self) -> &Sock {
        &self.0
    }
}

impl Drop for SockGuard {
    fn drop(&mut self) {
        // SAFETY: The socket is counted and locked by the invariants.
        unsafe { net::release_sock(self.as_ptr()) };
    }
}
