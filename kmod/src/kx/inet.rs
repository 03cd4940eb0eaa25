// SPDX-License-Identifier: GPL-2.0

//! Sockets of IPv4 and IPv6 (net/ipv4/tcp.c): how far they are, and how their peers hear nothing while they move.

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

/// An open file that is a socket of TCP, UDP or ping, or a raw one.
#[derive(Clone, Copy)]
pub(crate) struct InetRef<'a>(&'a FileRef);

impl<'a> InetRef<'a> {
    /// `file`, if it is such a socket.
    pub(crate) fn of(file: &'a FileRef) -> Option<Self> {
        // SAFETY: The reference keeps the file alive, and the file its socket.
        unsafe { sys::pmig_file_is_inet(file.as_ptr()) }.then_some(Self(file))
    }

    /// What it is for 0, else one of the connections that wait in it to be accepted, if there are so many.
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

    /// Copies bytes that wait in a connection of TCP from a sequence number on. Returns how many, 0 at the end. Fails with
    /// `EBUSY` if a program uses the connection all the time.
    pub(crate) fn bytes(
        self,
        place: u32,
        is_received: bool,
        sequence: u32,
        bytes: &mut [u8],
    ) -> Result<usize> {
        let size = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        // SAFETY: The file is alive and such a socket by the type's invariant, the array has the length that is said, and
        // this may sleep.
        let copied = unsafe {
            let to = bytes.as_mut_ptr();
            sys::pmig_tcp_bytes(self.0.as_ptr(), place, is_received, sequence, to, size)
        };
        usize::try_from(copied).map_err(|_| Error::from_errno(copied))
    }

    /// The datagram at a place, from the offset `next` on, and its bytes, if there are so many. Then `next` is where the next one
    /// begins at the same place, 0 for none.
    pub(crate) fn datagram(self, place: u32, next: &mut u32, bytes: &mut [u8]) -> Option<Message> {
        if !self.is_udp() {
            return None;
        }
        let size = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        let mut read = Message::default();
        let (file, to) = (self.0.as_ptr(), bytes.as_mut_ptr());
        // SAFETY: The file is alive and a socket of UDP, and the array has the length that is said.
        let is_there = unsafe { sys::pmig_udp_read(file, place, next, &mut read, to, size) };
        is_there.then_some(read)
    }

    /// One of the groups that it has joined, if there are so many.
    pub(crate) fn group(self, place: u32) -> Option<Membership> {
        if self.is_tcp() {
            return None;
        }
        let mut read = Membership::default();
        // SAFETY: The file is alive and a socket of IPv4 or IPv6, but not of TCP.
        let is_there = unsafe { sys::pmig_inet_group(self.0.as_ptr(), place, &mut read) };
        is_there.then_some(read)
    }

    /// Lets a datagram come once more, to a socket that nobody reads yet.
    pub(crate) fn deliver(self, from: &Message, bytes: &[u8]) -> Result {
        if !self.is_udp() || from.length as usize != bytes.len() || bytes.len() > MAX_DATAGRAM {
            return Err(EINVAL);
        }
        // SAFETY: The file is alive and a socket of UDP, the bytes are as many as is said, and this may sleep.
        to_result(unsafe { sys::pmig_udp_deliver(self.0.as_ptr(), from, bytes.as_ptr()) })
    }

    /// Brings a connection that was made under repair to the state that it had.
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

    /// Lets the connection wait in `listener` to be accepted. The file, which nobody else may use, has none from then on.
    pub(crate) fn queue(self, listener: InetRef<'_>) -> Result {
        if !self.is_tcp() || !listener.is_tcp() || ptr::eq(self.0.as_ptr(), listener.0.as_ptr()) {
            return Err(EINVAL);
        }
        // SAFETY: Both files are alive and sockets, which the helper compares under their locks, and this may sleep.
        to_result(unsafe { sys::pmig_tcp_queue(self.0.as_ptr(), listener.0.as_ptr()) })
    }
}

/// A connection of TCP, or a socket in which some wait, that moves: its peers do not hear of it.
pub(crate) struct Moving(FileRef);

impl Moving {
    /// `file`, if it is a socket of TCP.
    pub(crate) fn of(file: &FileRef) -> Option<Self> {
        let is_tcp = InetRef::of(file).is_some_and(InetRef::is_tcp);
        is_tcp.then(|| Self(file.clone()))
    }

    /// Whether both are the same.
    pub(crate) fn is(&self, other: &Self) -> bool {
        self.0.key() == other.0.key()
    }

    /// Lets no time pass for it until it is woken: no packet of it passes either.
    pub(crate) fn pause(&self) {
        // SAFETY: The file is alive and a socket, whose type the helper checks under its lock, and this may sleep.
        unsafe { sys::pmig_tcp_pause(self.0.as_ptr()) };
    }

    /// Lets it go on at once, when it was cut off for a while, or made anew.
    pub(crate) fn wake(&self, silence: Msecs) {
        // SAFETY: The file is alive and a socket, whose type the helper checks under its lock, and this may sleep.
        unsafe { sys::pmig_tcp_wake(self.0.as_ptr(), silence) };
    }

    /// Lets it end without a word to its peers: it goes on elsewhere.
    pub(crate) fn silence(&self) {
        // SAFETY: The file is alive and a socket, whose type the helper checks under its lock, and this may sleep.
        unsafe { sys::pmig_tcp_silence(self.0.as_ptr()) };
    }
}

/// While this exists, a [`Hold`] begins and ends without a change to the kernel's code.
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

/// Packets to and from some addresses are lost while this exists: at first only those that begin a connection.
pub(crate) struct Hold(NonNull<sys::pmig_hold>);

// SAFETY: It may be ended and freed by any thread.
unsafe impl Send for Hold {}

impl Hold {
    /// Begins, in the network of the caller. An address of IPv4 is a mapped one.
    pub(crate) fn new(addresses: &[[u8; 16]]) -> Result<Self> {
        let count = u32::try_from(addresses.len()).map_err(|_| EINVAL)?;
        // SAFETY: The array has the length that is said, and this may sleep.
        let hold = unsafe { sys::pmig_hold_new(addresses.as_ptr(), count) };
        NonNull::new(hold).map(Self).ok_or(ENOMEM)
    }

    /// No packet passes from here on. Connections that no program has any more, but whose peers have not got everything, are
    /// known then.
    pub(crate) fn close(&self) -> Result {
        // SAFETY: It exists until it is dropped, and this may sleep.
        to_result(unsafe { sys::pmig_hold_whole(self.0.as_ptr()) })
    }

    /// From here on, another host may answer for the addresses: neighbours hear nothing of them any more.
    pub(crate) fn give(&self) {
        // SAFETY: It exists until it is dropped.
        unsafe { sys::pmig_hold_give(self.0.as_ptr()) };
    }

    /// For how long no packet has passed.
    pub(crate) fn age(&self) -> Msecs {
        // SAFETY: It exists until it is dropped.
        unsafe { sys::pmig_hold_age(self.0.as_ptr()) }
    }

    /// What one of those connections is, if there are so many.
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
        // SAFETY: It exists until it is dropped, the array has the length that is said, and this may sleep.
        let copied = unsafe {
            let to = bytes.as_mut_ptr();
            sys::pmig_closed_bytes(self.0.as_ptr(), place, is_received, sequence, to, size)
        };
        copied as usize
    }

    /// Lets those connections end: they go on elsewhere.
    pub(crate) fn forget(&self) {
        // SAFETY: It exists until it is dropped, and this may sleep.
        unsafe { sys::pmig_hold_forget(self.0.as_ptr()) };
    }

    /// Packets pass from here on, and those connections go on. What is left to do is done when this value is dropped, and takes longer.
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

/// Tells the neighbours of an interface which addresses it has.
pub(crate) fn announce(interface: u32) {
    // SAFETY: May sleep here.
    unsafe { sys::pmig_announce(interface) };
}
