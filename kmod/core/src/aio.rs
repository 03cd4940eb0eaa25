// SPDX-License-Identifier: GPL-2.0
//! AIO ring sizes, and validation of AIO records.

use crate::validate::Reason;
use crate::validate::Span;
use pmig_wire::aio::AioContext;
use pmig_wire::aio::AioEvents;
use pmig_wire::aio::AIO_BUSY;
use pmig_wire::aio::AIO_EVENT;
use pmig_wire::aio::AIO_PIECE;
use pmig_wire::aio::MAX_AIO_PAGES;
use pmig_wire::PAGE_SIZE;

/// Events in one page. The ring header takes the space of one (`struct aio_ring`, fs/aio.c).
const EVENTS_PER_PAGE: u32 = (PAGE_SIZE / AIO_EVENT) as u32;

/// Returns the number of slots in a ring of `pages` pages. One slot always stays free.
pub const fn places(pages: u32) -> u32 {
    pages.saturating_mul(EVENTS_PER_PAGE).saturating_sub(1)
}

/// Returns the pages that `io_setup` allocates for `requests` on a host with `cpus` possible CPUs (`ioctx_alloc()` and
/// `aio_setup_ring()`, fs/aio.c).
fn pages(requests: u32, cpus: u32) -> u32 {
    let places = requests.max(cpus.saturating_mul(4)).saturating_mul(2);
    places.saturating_add(3).div_ceil(EVENTS_PER_PAGE)
}

/// Returns the `nr_events` for which `io_setup` allocates a ring at least as large as that of `one`.
pub fn wanted(one: &AioContext, cpus: u32) -> u32 {
    let (own, requests) = (one.pages.get(), one.requests.get());
    match pages(requests, cpus) >= own {
        true => requests,
        // The source had more possible CPUs.
        false => own.saturating_sub(1).saturating_mul(EVENTS_PER_PAGE / 2),
    }
}

/// Returns whether the context can still have its `nr_events` requests in flight. Each CPU but one may cache a free
/// slot (`put_reqs_available()`, fs/aio.c).
pub fn has_room(one: &AioContext, cpus: u32) -> bool {
    places(one.pages.get()) >= one.requests.get().saturating_add(cpus)
}

/// Returns the number of unread events.
pub fn waiting(one: &AioContext) -> u32 {
    let (head, tail) = (one.head.get(), one.tail.get());
    match tail.checked_sub(head) {
        Some(count) => count,
        None => places(one.pages.get())
            .saturating_sub(head)
            .saturating_add(tail),
    }
}

/// Checks a context.
pub fn context(one: &AioContext) -> Result<(), Reason> {
    let pages = one.pages.get();
    let length = u64::from(pages).saturating_mul(PAGE_SIZE);
    let end = one.address.get().saturating_add(length);
    Span::pages(one.address.get(), end)?;
    let places = places(pages);
    let fits = pages <= MAX_AIO_PAGES
        && one.requests.get() != 0
        && one.requests.get() < places
        && one.head.get() < places
        && one.tail.get() < places;
    match fits && one.state.get() & !AIO_BUSY == 0 {
        true => Ok(()),
        false => Err(Reason::Aio),
    }
}

/// Checks completion events and returns their number. The ring's bounds are checked when they are written.
pub fn events(one: &AioEvents, bytes: &[u8]) -> Result<u32, Reason> {
    const SIZE: usize = AIO_EVENT as usize;
    let count = bytes.len() / SIZE;
    let is_whole = bytes.len() % SIZE == 0 && (1..=AIO_PIECE).contains(&count);
    let count = u32::try_from(count).map_err(|_| Reason::Aio)?;
    match is_whole && one.first.get().checked_add(count).is_some() {
        true => Ok(count),
        false => Err(Reason::Aio),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use zerocopy::FromZeros;

    fn of(pages: u32, requests: u32) -> AioContext {
        let mut one = AioContext::new_zeroed();
        one.address.set(0x7f00_0000_0000);
        one.pages.set(pages);
        one.requests.set(requests);
        one
    }

    #[test]
    fn rings_are_as_large_as_the_kernels() {
        // The sizes that /proc/PID/maps shows.
        for (requests, cpus, expected) in
            [(1, 2, 1), (128, 2, 3), (1, 64, 5), (62, 2, 1), (63, 2, 2)]
        {
            assert_eq!(pages(requests, cpus), expected, "{requests} {cpus}");
        }
        assert_eq!(places(1), 127);
    }

    #[test]
    fn a_restored_ring_is_never_too_small() {
        for own in 1..300 {
            for cpus in [1, 2, 16, 64, 200, 8192] {
                let one = of(own, 1);
                let wanted = wanted(&one, cpus);
                assert!(pages(wanted, cpus) >= own, "{own} {cpus}");
                assert!(wanted == 1 || pages(wanted, cpus) == own, "{own} {cpus}");
            }
        }
    }

    #[test]
    fn per_cpu_caches_exhaust_a_small_ring() {
        assert!(has_room(&of(1, 62), 65));
        assert!(!has_room(&of(1, 62), 66));
        assert!(has_room(&of(5, 1), 512));
    }

    #[test]
    fn events_are_counted_across_the_wraparound() {
        let mut one = of(1, 1);
        assert_eq!(waiting(&one), 0);
        one.head.set(120);
        one.tail.set(3);
        assert_eq!(waiting(&one), 10);
    }

    #[test]
    fn impossible_contexts_are_rejected() {
        assert_eq!(context(&of(1, 1)), Ok(()));
        for (pages, requests) in [(0, 1), (1, 0), (1, 127), (MAX_AIO_PAGES + 1, 1)] {
            assert!(context(&of(pages, requests)).is_err(), "{pages} {requests}");
        }
        let mut one = of(1, 1);
        one.tail.set(127);
        assert_eq!(context(&one), Err(Reason::Aio));
        let mut one = of(1, 1);
        one.address.set(0x1001);
        assert_eq!(context(&one), Err(Reason::Alignment));
        let mut one = of(1, 1);
        one.state.set(2);
        assert_eq!(context(&one), Err(Reason::Aio));
    }

    #[test]
    fn partial_events_are_rejected() {
        let mut one = AioEvents::new_zeroed();
        assert_eq!(events(&one, &[1; 64]), Ok(2));
        for size in [0, 31, 4096 + 32] {
            assert_eq!(events(&one, &vec![1; size]), Err(Reason::Aio));
        }
        one.first.set(u32::MAX);
        assert_eq!(events(&one, &[1; 32]), Err(Reason::Aio));
    }
}
