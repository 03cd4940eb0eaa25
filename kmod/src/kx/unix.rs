// SPDX-License-Identifier: GPL-2.0

//! Unix sockets (net/unix/af_unix.c): their state and queued messages.

use super::file::FileRef;
use super::task::Task;
use crate::sys;
use core::marker::PhantomData;
use core::mem::MaybeUninit;
use core::ptr;
use core::ptr::NonNull;
use kernel::bindings;
use kernel::error::to_result;
use kernel::prelude::*;
use pmig_wire::unix::MAX_RIGHTS;
use pmig_wire::unix::OF_IN_FLIGHT;
use pmig_wire::unix::OF_PENDING;

pub(crate) use crate::sys::pmig_unix as Facts;
pub(crate) use crate::sys::pmig_unix_message as Message;

/// Maximum number of messages read from one socket. A socket with more is refused.
pub(crate) const MAX_MESSAGES: u32 = 1 << 16;
/// Maximum number of connections in an accept queue: `SOMAXCONN`, plus the one that the kernel allows beyond it.
pub(crate) const MAX_PENDING: u32 = 4097;

/// A unix socket.
///
/// # Invariants
///
/// The pointer is a `unix_sock` that an open file or a [`Pending`] keeps for `'a`.
#[derive(Clone, Copy)]
pub(crate) struct UnixRef<'a>(NonNull<bindings::sock>, PhantomData<&'a ()>);

/// The server end of a connection that was found in an accept queue. It may be accepted or closed at any time.
///
/// # Invariants
///
/// The pointer is a counted reference to a `unix_sock`.
pub(crate) struct Pending(NonNull<bindings::sock>);

impl Pending {
    /// The socket.
    pub(crate) fn socket(&self) -> UnixRef<'_> {
        UnixRef(self.0, PhantomData)
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        // SAFETY: The reference is ours by the invariants.
        unsafe { sys::pmig_sock_put(self.0.as_ptr()) };
    }
}

impl<'a> UnixRef<'a> {
    /// Returns `None` unless `file` is a unix socket.
    pub(crate) fn of(file: &'a FileRef) -> Option<Self> {
        // SAFETY: The reference keeps the file alive, and the file its socket.
        let sk = unsafe {
            sys::pmig_file_is_unix(file.as_ptr())
                .then(|| (*bindings::sock_from_file(file.as_ptr())).sk)
        };
        Some(Self(NonNull::new(sk?)?, PhantomData))
    }

    /// Returns the connection at `index` in the accept queue, if any.
    pub(crate) fn pending(self, index: u32) -> Option<Pending> {
        let sk = self.0.as_ptr();
        // SAFETY: The socket is alive by the invariants. A listener was never connected, so each buffer in its queue belongs to a
        // new connection (`unix_stream_connect()`). That keeps its reference at least until the buffer has been unlinked, which
        // needs the lock.
        unsafe {
            if !sys::pmig_sk_is_listening(sk) {
                return None;
            }
            let (lock, queue) = (sys::pmig_sk_queue_lock(sk), sys::pmig_sk_queue(sk));
            bindings::spin_lock(lock);
            let first = NonNull::new(sys::pmig_skb_peek(queue));
            let next =
                |skb: &NonNull<_>| NonNull::new(sys::pmig_skb_peek_next(skb.as_ptr(), queue));
            let skb = core::iter::successors(first, next).nth(index as usize);
            let found = skb.and_then(|skb| NonNull::new(sys::pmig_skb_sk(skb.as_ptr())));
            if let Some(found) = found {
                sys::pmig_sock_hold(found.as_ptr());
            }
            bindings::spin_unlock(lock);
            // INVARIANT: The reference was just counted.
            found.map(Pending)
        }
    }

    /// Returns the file at `index` among those in flight (`SCM_RIGHTS`) in its queue and in those of its pending
    /// connections.
    pub(crate) fn in_flight(self, index: u32) -> Result<FileRef> {
        let mut left = index;
        let mut found = self.skip_in_flight(&mut left)?;
        let mut queue = (0..MAX_PENDING).map_while(|place| self.pending(place));
        while found.is_none() {
            let pending = queue.next().ok_or(ENOENT)?;
            found = pending.socket().skip_in_flight(&mut left)?;
        }
        found.ok_or(ENOENT)
    }

    /// Decrements `left` for each file in flight in its own queue. Returns the file at which it is zero.
    fn skip_in_flight(self, left: &mut u32) -> Result<Option<FileRef>> {
        let mut found = None;
        for index in 0..MAX_MESSAGES {
            let each = |file| {
                match left.checked_sub(1) {
                    Some(less) => *left = less,
                    None => found = found.take().or(Some(file)),
                }
                Ok(())
            };
            if self.read(None, index, 0, &mut [], each)?.is_none() || found.is_some() {
                break;
            }
        }
        Ok(found)
    }

    /// Returns the socket's state. PIDs are in the namespace by which `task` is numbered.
    pub(crate) fn facts(self, task: &Task) -> Facts {
        let mut read = MaybeUninit::<Facts>::zeroed();
        // SAFETY: Both are alive, it is a unix socket, and zeroes are a valid value.
        unsafe {
            sys::pmig_read_unix(
                self.0.as_ptr(),
                task.as_ptr(),
                task.level(),
                read.as_mut_ptr(),
            );
            read.assume_init()
        }
    }

    /// Returns the queued message at `index`, if any. Copies its data from `offset` on into `bytes`, and calls `each`
    /// with its `SCM_RIGHTS` files.
    pub(crate) fn message(
        self,
        task: &Task,
        index: u32,
        offset: u32,
        bytes: &mut [u8],
        each: impl FnMut(FileRef) -> Result,
    ) -> Result<Option<Message>> {
        self.read(Some(task), index, offset, bytes, each)
    }

    /// As [`Self::message`]; without a task it reads no credentials.
    fn read(
        self,
        task: Option<&Task>,
        index: u32,
        offset: u32,
        bytes: &mut [u8],
        mut each: impl FnMut(FileRef) -> Result,
    ) -> Result<Option<Message>> {
        let mut read = MaybeUninit::<Message>::zeroed();
        let mut files = KVec::from_elem(ptr::null_mut::<bindings::file>(), MAX_RIGHTS, GFP_KERNEL)?;
        let size = u32::try_from(bytes.len()).map_err(|_| EINVAL)?;
        // SAFETY: Both are alive, it is a unix socket, zeroes are a valid value, and both arrays have the given
        // lengths.
        let (is_there, read) = unsafe {
            let is_there = sys::pmig_read_unix_message(
                self.0.as_ptr(),
                task.map_or(ptr::null_mut(), Task::as_ptr),
                task.map_or(0, Task::level),
                index,
                read.as_mut_ptr(),
                files.as_mut_ptr(),
                MAX_RIGHTS as u32,
                offset,
                bytes.as_mut_ptr(),
                size,
            );
            (is_there, read.assume_init())
        };
        let mut result = Ok(());
        for file in files.into_iter().take(read.files as usize) {
            // SAFETY: The helper counted a reference to each file for us.
            if let Some(file) = unsafe { FileRef::from_counted(file) } {
                result = result.and_then(|()| each(file));
            }
        }
        result?;
        Ok(is_there.then_some(read))
    }
}

/// Sets `SO_PEERCRED` of the socket `fd` of `task`, or of the related socket that `other` selects, as in
/// [`pmig_wire::unix::UnixPeer`].
pub(crate) fn set_peer(
    task: &Task,
    fd: u32,
    other: u32,
    (pid, uid, gid): (u32, u32, u32),
) -> Result {
    let mut found = fd;
    let file = FileRef::next_of(task, &mut found).filter(|_| found == fd);
    let file = file.ok_or(EBADF)?;
    let own = UnixRef::of(&file).ok_or(ENOTSOCK)?;
    let (held, pending);
    let socket = if other & OF_IN_FLIGHT != 0 {
        held = own.in_flight(other & !OF_IN_FLIGHT)?;
        UnixRef::of(&held).ok_or(ENOTSOCK)?
    } else if other & OF_PENDING != 0 {
        pending = own.pending(other & !OF_PENDING).ok_or(ENOENT)?;
        pending.socket()
    } else {
        own
    };
    // SAFETY: Both are alive, and it is a unix socket by the type's invariants.
    to_result(unsafe {
        sys::pmig_set_unix_peer(
            socket.0.as_ptr(),
            other == 1,
            task.as_ptr(),
            task.level(),
            pid,
            uid,
            gid,
        )
    })
}
