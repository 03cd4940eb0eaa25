// SPDX-License-Identifier: GPL-2.0

//! IPv4 and IPv6 sockets (net/ipv4/tcp.c): their state and queues, and hiding a migration from their peers.

use super::file::FileRef;
use crate::sys;
use core::ptr;
use core::ptr::NonNull;
use kernel::error::to_result;
use kernel::prelude::*;
use kernel::time::Msecs;
use pmig_wire::inet::MAX_DATAGRAM;

pub(crate) use crate::sys::pmig_datagram as Message;
pub(crate) use crate::sys::pmig_group as Membership;
pub(crate) use crate::sys::pmig_inet as Facts;
pub(crate) use crate::sys::pmig_tcp as Connection;

const _: () = assert!(sys::PMIG_MAX_DATAGRAM as usize == MAX_DATAGRAM);

/// An open TCP, UDP, ping or raw socket.
#[derive(Clone, Copy)]
pub(crate) struct InetRef<'a>(&'a FileRef);

impl<'a> InetRef<'a> {
    /// Returns `None` unless `file` is such a socket.
    pub(crate) fn of(file: &'a FileRef) -> Option<Self> {
        // SAFETY: The reference keeps the file alive, and the file its socket.
        unsafe { sys::pmig_file_is_inet(file.as_ptr()) }.then_some(Self(file))
    }

    /// Returns the state of the socket itself for `place` 0, otherwise that of a connection in its accept queue, if
    /// any.
    pub(crate) fn facts(self, place: u32) -> Option<Facts> {
        let mut read = Facts::default();
        // SAFETY: The file is alive and such a socket by the type's invariant, and this may sleep.
        let is_there = unsafe { sys::pmig_inet_read(self.0.as_ptr(), place, &mut read) };
        is_there.then_some(read)
    }

    fn is_tcp(self) -> bool {
        // SAFETY: The file is alive and such a socket by the type's invariant.
        unsafe { sys::pmig_file_is_tcp(self.0.as_ptr()) }
    }

    fn is_udp(self) -> bool {
        // SAFETY: The file is alive and such a socket by the type's invariant.
        unsafe { sys::pmig_file_is_udp(self.0.as_ptr()) }
    }

    /// Copies queued data of a TCP connection, starting at `sequence`. Returns the byte count, 0 at the end. Fails with
    /// `EBUSY` if a process keeps the socket busy.
    pub(crate) fn bytes(
        self,
        place: u32,
        is_received: bool,
        sequence: u32,
        bytes: &mut [u8],
    ) -> Result<usize> {
        let size = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        // SAFETY: The file is alive and such a socket by the type's invariant, the array has the given length, and
        // this may sleep.
        let copied = unsafe {
            let to = bytes.as_mut_ptr();
            sys::pmig_tcp_bytes(self.0.as_ptr(), place, is_received, sequence, to, size)
        };
        usize::try_from(copied).map_err(|_| Error::from_errno(copied))
    }

    /// Copies the queued datagram at index `place` and offset `*next`, if any. Sets `*next` to the offset of the next
    /// datagram at the same index, or to 0 if there is none.
    pub(crate) fn datagram(self, place: u32, next: &mut u32, bytes: &mut [u8]) -> Option<Message> {
        if !self.is_udp() {
            return None;
        }
        let size = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        let mut read = Message::default();
        let (file, to) = (self.0.as_ptr(), bytes.as_mut_ptr());
        // SAFETY: The file is alive and a UDP socket, and the array has the given length.
        let is_there = unsafe { sys::pmig_udp_read(file, place, next, &mut read, to, size) };
        is_there.then_some(read)
    }

    /// Returns the multicast group membership at index `place`, if any.
    pub(crate) fn group(self, place: u32) -> Option<Membership> {
        if self.is_tcp() {
            return None;
        }
        let mut read = Membership::default();
        // SAFETY: The file is alive and a socket of IPv4 or IPv6, but not of TCP.
        let is_there = unsafe { sys::pmig_inet_group(self.0.as_ptr(), place, &mut read) };
        is_there.then_some(read)
    }

    /// Puts a datagram back into the receive queue of a socket that nobody reads yet.
    pub(crate) fn deliver(self, from: &Message, bytes: &[u8]) -> Result {
        if !self.is_udp() || from.length as usize != bytes.len() || bytes.len() > MAX_DATAGRAM {
            return Err(EINVAL);
        }
        // SAFETY: The file is alive and a UDP socket, the buffer has the given length, and this may sleep.
        to_result(unsafe { sys::pmig_udp_deliver(self.0.as_ptr(), from, bytes.as_ptr()) })
    }

    /// Restores the state of a connection that was created in `TCP_REPAIR` mode.
    pub(crate) fn restore(self, from: &Facts) -> Result {
        if !self.is_tcp() {
            return Err(EINVAL);
        }
        // SAFETY: The file is alive and a socket, whose type the helper checks under its lock, and this may sleep.
        match unsafe { sys::pmig_tcp_restore(self.0.as_ptr(), ptr::from_ref(from)) } {
            true => Ok(()),
            false => Err(EINVAL),
        }
    }

    /// Moves the connection into the accept queue of `listener`. The file, which nobody else may use, loses its
    /// connection.
    pub(crate) fn queue(self, listener: InetRef<'_>) -> Result {
        if !self.is_tcp() || !listener.is_tcp() || ptr::eq(self.0.as_ptr(), listener.0.as_ptr()) {
            return Err(EINVAL);
        }
        // SAFETY: Both files are alive and sockets, which the helper compares under their locks, and this may sleep.
        to_result(unsafe { sys::pmig_tcp_queue(self.0.as_ptr(), listener.0.as_ptr()) })
    }
}

/// A TCP connection or listener that is being migrated without its peers noticing.
pub(crate) struct Moving(FileRef);

impl Moving {
    /// Returns `None` unless `file` is a TCP socket.
    pub(crate) fn of(file: &FileRef) -> Option<Self> {
        let is_tcp = InetRef::of(file).is_some_and(InetRef::is_tcp);
        is_tcp.then(|| Self(file.clone()))
    }

    /// Returns whether both are the same open file.
    pub(crate) fn is(&self, other: &Self) -> bool {
        self.0.key() == other.0.key()
    }

    /// Suspends its timers until [`Self::wake`], while its packets are blocked.
    pub(crate) fn pause(&self) {
        // SAFETY: The file is alive and a socket, whose type the helper checks under its lock, and this may sleep.
        unsafe { sys::pmig_tcp_pause(self.0.as_ptr()) };
    }

    /// Resumes it immediately, after its packets were blocked for `silence` or after it was restored.
    pub(crate) fn wake(&self, silence: Msecs) {
        // SAFETY: The file is alive and a socket, whose type the helper checks under its lock, and this may sleep.
        unsafe { sys::pmig_tcp_wake(self.0.as_ptr(), silence) };
    }

    /// Makes it close without sending a FIN or RST, because it continues on the other host.
    pub(crate) fn silence(&self) {
        // SAFETY: The file is alive and a socket, whose type the helper checks under its lock, and this may sleep.
        unsafe { sys::pmig_tcp_silence(self.0.as_ptr()) };
    }
}

/// Keeps the netfilter static keys enabled, so that a [`Hold`] begins and ends without patching kernel text.
pub(crate) struct HooksGuard(());

impl HooksGuard {
    pub(crate) fn new() -> Self {
        // SAFETY: It only counts static keys up, and may sleep as the loading of a module may (kernel/jump_label.c).
        unsafe { sys::pmig_hooks_expect(true) };
        Self(())
    }
}

impl Drop for HooksGuard {
    fn drop(&mut self) {
        // SAFETY: `new` has counted the same keys up.
        unsafe { sys::pmig_hooks_expect(false) };
    }
}

/// Drops packets to and from a set of addresses while it exists; at first only those that open a connection.
pub(crate) struct Hold(NonNull<sys::pmig_hold>);

// SAFETY: It may be ended and freed by any thread.
unsafe impl Send for Hold {}

impl Hold {
    /// Starts a hold in the caller's network namespace. IPv4 addresses are given as IPv4-mapped.
    pub(crate) fn new(addresses: &[[u8; 16]]) -> Result<Self> {
        let count = u32::try_from(addresses.len()).map_err(|_| EINVAL)?;
        // SAFETY: The array has the given length, and this may sleep.
        let hold = unsafe { sys::pmig_hold_new(addresses.as_ptr(), count) };
        NonNull::new(hold).map(Self).ok_or(ENOMEM)
    }

    /// Starts dropping all packets, and collects the orphaned connections that still have unacknowledged data.
    pub(crate) fn close(&self) -> Result {
        // SAFETY: It exists until it is dropped, and this may sleep.
        to_result(unsafe { sys::pmig_hold_whole(self.0.as_ptr()) })
    }

    /// Stops answering ARP and neighbour solicitations for the addresses, so that another host may take them over.
    pub(crate) fn give(&self) {
        // SAFETY: It exists until it is dropped.
        unsafe { sys::pmig_hold_give(self.0.as_ptr()) };
    }

    /// Returns for how long all packets have been dropped.
    pub(crate) fn age(&self) -> Msecs {
        // SAFETY: It exists until it is dropped.
        unsafe { sys::pmig_hold_age(self.0.as_ptr()) }
    }

    /// Returns the state of the orphaned connection at index `place`, if any.
    pub(crate) fn facts(&self, place: u32) -> Option<Facts> {
        let mut read = Facts::default();
        // SAFETY: It exists until it is dropped, and this may sleep.
        let is_there = unsafe { sys::pmig_closed_read(self.0.as_ptr(), place, &mut read) };
        is_there.then_some(read)
    }

    /// As [`InetRef::bytes`].
    pub(crate) fn bytes(
        &self,
        place: u32,
        is_received: bool,
        sequence: u32,
        bytes: &mut [u8],
    ) -> usize {
        let size = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        // SAFETY: It exists until it is dropped, the array has the given length, and this may sleep.
        let copied = unsafe {
            let to = bytes.as_mut_ptr();
            sys::pmig_closed_bytes(self.0.as_ptr(), place, is_received, sequence, to, size)
        };
        copied as usize
    }

    /// Discards the orphaned connections, because they continue on the other host.
    pub(crate) fn forget(&self) {
        // SAFETY: It exists until it is dropped, and this may sleep.
        unsafe { sys::pmig_hold_forget(self.0.as_ptr()) };
    }

    /// Lets packets pass again and resumes the orphaned connections. The slower cleanup is left to `drop`.
    pub(crate) fn end(&self) {
        // SAFETY: It exists until it is dropped.
        unsafe { sys::pmig_hold_end(self.0.as_ptr()) };
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        // SAFETY: It exists and is ours, and this may sleep.
        unsafe { sys::pmig_hold_free(self.0.as_ptr()) };
    }
}

/// Announces the addresses of an interface to its neighbours.
pub(crate) fn announce(interface: u32) {
    // SAFETY: May sleep here.
    unsafe { sys::pmig_announce(interface) };
}
