// SPDX-License-Identifier: GPL-2.0
//! userfaultfd(2), for post-copy of another process (include/uapi/linux/userfaultfd.h).

use crate::check_errno;
use linux_raw_sys::general;
use pmig_wire::PAGE_SIZE;
use std::fs::File;
use std::io;
use std::io::Read;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::os::fd::FromRawFd;
use std::os::fd::OwnedFd;
use std::ptr;

/// These features report changes to the mappings.
const POSTCOPY_FEATURES: u64 = (general::UFFD_FEATURE_EVENT_FORK
    | general::UFFD_FEATURE_EVENT_REMAP
    | general::UFFD_FEATURE_EVENT_REMOVE
    | general::UFFD_FEATURE_EVENT_UNMAP) as u64;
const UFFDIO_REGISTER_MODE_MISSING: u64 = general::UFFDIO_REGISTER_MODE_MISSING as u64;
/// Size of `struct uffd_msg`.
const MESSAGE: usize = 32;
/// `_IOWR`, `_IOR`
const IOWR: usize = 3;
const IOR: usize = 2;

/// `struct uffdio_api`
#[repr(C)]
struct Api {
    api: u64,
    features: u64,
    ioctls: u64,
}

/// `struct uffdio_register`
#[repr(C)]
struct Register {
    start: u64,
    length: u64,
    mode: u64,
    ioctls: u64,
}

/// `struct uffdio_copy`
#[repr(C)]
struct Copy {
    to: u64,
    from: u64,
    length: u64,
    mode: u64,
    done: i64,
}

/// `struct uffdio_zeropage`
#[repr(C)]
struct Zero {
    start: u64,
    length: u64,
    mode: u64,
    done: i64,
}

/// `struct uffdio_writeprotect`
#[repr(C)]
struct Protect {
    start: u64,
    length: u64,
    mode: u64,
}

/// `struct uffdio_range`
#[repr(C)]
struct UffdRange {
    start: u64,
    length: u64,
}

/// An event in an address space that is registered for missing pages.
#[derive(Debug)]
pub enum Event {
    /// A thread has faulted on the page at this address.
    Fault(u64),
    /// The process has forked; this is the child's userfaultfd.
    Fork(OwnedFd),
    /// The process has moved a mapping.
    Move {
        /// Old address.
        from: u64,
        /// New address.
        to: u64,
        /// Length in bytes.
        length: u64,
    },
    /// The process has unmapped or discarded this range.
    Drop(Range<u64>),
}

fn control<T>(
    of: BorrowedFd<'_>,
    direction: usize,
    number: usize,
    argument: &mut T,
) -> io::Result<()> {
    let request = (direction << 30) | (size_of::<T>() << 16) | (0xaa << 8) | number;
    let argument = ptr::from_mut(argument);
    // SAFETY: the request encodes the size of the structure, which outlives the call.
    check_errno(unsafe { libc::ioctl(of.as_raw_fd(), request as libc::Ioctl, argument) }.into())
        .map(drop)
}

fn handshake(one: BorrowedFd<'_>, features: u64) -> io::Result<()> {
    const UFFD_API: u64 = general::UFFD_API as u64;
    let mut api = Api {
        api: UFFD_API,
        features,
        ioctls: 0,
    };
    control(one, IOWR, 0x3f, &mut api)
}

fn register(one: BorrowedFd<'_>, part: &Range<u64>, mode: u64) -> io::Result<()> {
    let mut register = Register {
        start: part.start,
        length: part.end.saturating_sub(part.start),
        mode,
        ioctls: 0,
    };
    control(one, IOWR, 0, &mut register)
}

/// Performs the API handshake for post-copy.
pub fn init_postcopy(supply: BorrowedFd<'_>) -> io::Result<()> {
    handshake(supply, POSTCOPY_FEATURES)
}

/// Registers a private anonymous mapping for missing-page faults, which block until [`copy`] or [`zero`].
pub fn supply(supply: BorrowedFd<'_>, part: &Range<u64>) -> io::Result<()> {
    register(supply, part, UFFDIO_REGISTER_MODE_MISSING)
}

/// Returns the bytes done by a request that may succeed partially.
fn partly(result: io::Result<()>, done: i64) -> io::Result<u64> {
    match u64::try_from(done) {
        Ok(done) if done > 0 => Ok(done),
        _ => result.map(|()| 0),
    }
}

/// Installs whole pages at an unpopulated range within one mapping, and wakes the waiters. Returns the number of bytes
/// installed.
pub fn copy(supply: BorrowedFd<'_>, to: u64, pages: &[u8]) -> io::Result<u64> {
    let mut copy = Copy {
        to,
        from: pages.as_ptr() as u64,
        length: pages.len() as u64,
        mode: 0,
        done: 0,
    };
    let result = control(supply, IOWR, 3, &mut copy);
    partly(result, copy.done)
}

/// Runs `UFFDIO_ZEROPAGE` or `UFFDIO_POISON`, whose arguments have the same layout.
fn fill(supply: BorrowedFd<'_>, number: usize, part: &Range<u64>) -> io::Result<u64> {
    let mut fill = Zero {
        start: part.start,
        length: part.end.saturating_sub(part.start),
        mode: 0,
        done: 0,
    };
    let result = control(supply, IOWR, number, &mut fill);
    partly(result, fill.done)
}

/// Like [`copy`], with zero pages.
pub fn zero(supply: BorrowedFd<'_>, part: &Range<u64>) -> io::Result<u64> {
    fill(supply, 4, part)
}

/// Like [`zero`], but an access to the pages raises `SIGBUS`.
pub fn poison(supply: BorrowedFd<'_>, part: &Range<u64>) -> io::Result<u64> {
    fill(supply, 8, part)
}

/// Returns whether the address space of the userfaultfd is gone.
pub fn is_orphan(supply: BorrowedFd<'_>) -> bool {
    /// `UFFDIO_WRITEPROTECT_MODE_DONTWAKE`
    const DONTWAKE: u64 = 2;
    // Clearing write protection where there is none changes nothing, but fails with `ESRCH` only for a dead address
    // space (`userfaultfd_writeprotect()`, mm/userfaultfd.c).
    let mut allow = Protect {
        start: 1 << 20,
        length: PAGE_SIZE,
        mode: DONTWAKE,
    };
    let result = control(supply, IOWR, 6, &mut allow);
    result.is_err_and(|error| error.raw_os_error() == Some(libc::ESRCH))
}

/// Wakes the threads that wait for pages in `part`, so that they retry the fault.
pub fn wake(supply: BorrowedFd<'_>, part: &Range<u64>) -> io::Result<()> {
    let mut part = UffdRange {
        start: part.start,
        length: part.end.saturating_sub(part.start),
    };
    control(supply, IOR, 2, &mut part)
}

/// Reads pending events in order, without blocking.
pub fn events(mut supply: &File) -> io::Result<Vec<Event>> {
    let mut bytes = [0; 64 * MESSAGE];
    let count = match supply.read(&mut bytes) {
        Ok(count) => count,
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
        Err(error) => return Err(error),
    };
    let messages = bytes.as_chunks().0.iter().take(count / MESSAGE);
    Ok(messages.filter_map(event).collect())
}

fn event(message: &[u8; MESSAGE]) -> Option<Event> {
    let word = |offset: usize| {
        let bytes = message.get(offset..)?.first_chunk()?;
        Some(u64::from_ne_bytes(*bytes))
    };
    let [first, second, third] = [word(8)?, word(16)?, word(24)?];
    // `UFFD_EVENT_*`
    Some(match message.first()? {
        0x12 => Event::Fault(second),
        // SAFETY: reading the event from a userfaultfd has installed this descriptor (`resolve_userfault_fork()`,
        // mm/userfaultfd.c), and each message is decoded once, so nothing else owns it.
        0x13 => Event::Fork(unsafe { OwnedFd::from_raw_fd(first as i32) }),
        0x14 => Event::Move {
            from: first,
            to: second,
            length: third,
        },
        0x15 | 0x16 => Event::Drop(first..second),
        _ => return None,
    })
}
