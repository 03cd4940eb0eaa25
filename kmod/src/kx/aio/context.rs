// SPDX-License-Identifier: GPL-2.0

//! `struct kioctx` and its ring.
//!
//! A context is freed an RCU grace period after its removal from `mm->ioctx_table`. Page migration replaces the pages of its ring,
//! but not while `completion_lock` or `ring_lock` is held (`aio_migrate_folio()`).

use crate::kx::base::rcu;
use crate::kx::list;
use crate::kx::live::read_once;
use crate::kx::live::Live;
use crate::kx::mm::Mm;
use crate::kx::percpu;
use crate::kx::sync::SpinGuard;
use crate::sys;
use crate::sys::btf;
use kernel::bindings;
use kernel::page::PAGE_SHIFT;
use kernel::page::PAGE_SIZE;
use pmig_wire::aio::AioContext;
use pmig_wire::aio::AIO_EVENT;

/// The size of a `struct io_event`.
pub(super) const EVENT_SIZE: usize = AIO_EVENT as usize;
const EVENTS_PER_PAGE: u32 = (PAGE_SIZE / EVENT_SIZE) as u32;

// The header of a ring takes the room of one event.
const _: () = assert!(size_of::<btf::aio_ring>() == EVENT_SIZE);
const _: () = assert!(size_of::<bindings::io_event>() == EVENT_SIZE);

/// An AIO context that is not freed during `'a`.
#[derive(Clone, Copy)]
pub(super) struct Context<'a>(pub(super) Live<'a, btf::kioctx>);

impl<'a> Context<'a> {
    /// The contexts of `mm` from index `first` on, with their indices.
    pub(super) fn all(
        mm: &Mm,
        first: u32,
        _guard: &'a rcu::Guard,
    ) -> impl Iterator<Item = (u32, Self)> {
        let table = read_once!(mm.fields(), ioctx_table).cast::<btf::kioctx_table>();
        // SAFETY: A table is freed by `kfree_rcu()` (`ioctx_add_table()`).
        let table = unsafe { Live::<'a, _>::from_ptr(table) };
        let count = table.map_or(0, |table| read_once!(table, nr));
        (first..count).filter_map(move |index| {
            // SAFETY: The table has `nr` slots, and RCU keeps the contexts in them.
            let context = unsafe {
                let slots = (&raw const (*table?.as_ptr()).table).cast::<*mut btf::kioctx>();
                Live::from_ptr(slots.add(index as usize).read_volatile())
            };
            Some((index, Self(context?)))
        })
    }

    /// The context of `mm` at `index`.
    pub(super) fn at(mm: &Mm, index: u32, guard: &'a rcu::Guard) -> Option<Self> {
        let (found, context) = Self::all(mm, index, guard).next()?;
        (found == index).then_some(context)
    }

    /// Detaches the context from the RCU read-side section in which it was found.
    ///
    /// # Safety
    ///
    /// Something else must keep it during `'b`.
    pub(super) unsafe fn extend<'b>(self) -> Option<Context<'b>> {
        // SAFETY: The caller keeps it.
        unsafe { Live::from_ptr(self.as_ptr()) }.map(Context)
    }

    pub(super) fn as_ptr(self) -> *mut btf::kioctx {
        self.0.as_ptr()
    }

    pub(super) fn lock_completion(self) -> SpinGuard<'a> {
        // SAFETY: The context, and so its lock, is valid during `'a`.
        unsafe { SpinGuard::lock_irq(&raw mut (*self.as_ptr()).completion_lock) }
    }

    /// Counts the requests in flight. Only a hint, unless nobody can submit any.
    pub(super) fn in_flight(self) -> u32 {
        /// References to `reqs` that a context has without any request (`ioctx_alloc()`).
        const IDLE: isize = 2;
        // SAFETY: The context is valid, and `free_ioctx()` frees the counters with it.
        let count = unsafe { percpu::ref_count(&raw mut (*self.as_ptr()).reqs) };
        (count as isize).wrapping_sub(IDLE).max(0) as u32
    }

    pub(super) fn has_cancellable_requests(self) -> bool {
        // SAFETY: The context is valid, and only the list's head is read.
        !unsafe { list::is_empty(&raw const (*self.as_ptr()).active_reqs) }
    }

    /// Its record, with `index` and `state` left 0.
    pub(super) fn record(self) -> AioContext {
        let _lock = self.lock_completion();
        AioContext {
            address: (read_once!(self.0, user_id) as u64).into(),
            index: 0.into(),
            pages: ((read_once!(self.0, mmap_size) >> PAGE_SHIFT) as u32).into(),
            requests: read_once!(self.0, max_reqs).into(),
            state: 0.into(),
            // SAFETY: `completion_lock` is held.
            head: unsafe { self.head() }.into(),
            tail: read_once!(self.0, tail).into(),
        }
    }

    /// Reduces a position to a slot of the ring.
    pub(super) fn wrap(self, position: u32) -> u32 {
        position
            .checked_rem(read_once!(self.0, nr_events))
            .unwrap_or(0)
    }

    /// The address of a page of the ring.
    ///
    /// # Safety
    ///
    /// The ring has this page, and `completion_lock` or `ring_lock` is held for as long as the result is used.
    unsafe fn page(self, index: u32) -> *mut [u8; EVENT_SIZE] {
        // SAFETY: `ring_folios` has an entry for each page, which the caller's lock keeps.
        unsafe {
            sys::pmig_folio_address(*read_once!(self.0, ring_folios).add(index as usize)).cast()
        }
    }

    /// The header of the ring, which the program can write to.
    ///
    /// # Safety
    ///
    /// `completion_lock` or `ring_lock` is held for as long as the result is used.
    pub(super) unsafe fn header(self) -> *mut btf::aio_ring {
        // SAFETY: Every ring has a first page, and the caller holds a lock.
        unsafe { self.page(0).cast() }
    }

    /// The slot of the first event that nobody has reaped.
    ///
    /// # Safety
    ///
    /// `completion_lock` or `ring_lock` is held.
    pub(super) unsafe fn head(self) -> u32 {
        // The program may have written anything there.
        // SAFETY: The caller holds a lock.
        self.wrap(unsafe { (&raw const (*self.header()).head).read_volatile() })
    }

    /// The address of the event in `slot`, and the number of slots from there to the end of its page or of the ring.
    ///
    /// # Safety
    ///
    /// `completion_lock` or `ring_lock` is held for as long as the result is used.
    pub(super) unsafe fn events(self, slot: u32) -> Option<(*mut [u8; EVENT_SIZE], u32)> {
        let in_ring = read_once!(self.0, nr_events)
            .checked_sub(slot)
            .filter(|left| *left != 0)?;
        let position = slot.checked_add(1)?;
        let offset = position % EVENTS_PER_PAGE;
        // SAFETY: The pages hold the header and `nr_events` events (`aio_setup_ring()`), and the caller holds a lock.
        let event = unsafe { self.page(position / EVENTS_PER_PAGE).add(offset as usize) };
        Some((event, in_ring.min(EVENTS_PER_PAGE.saturating_sub(offset))))
    }
}
