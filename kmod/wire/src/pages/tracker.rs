// SPDX-License-Identifier: GPL-2.0
//! The `ioctl`s of a write tracker, the file that [`crate::netlink::Command::Watch`] returns for pre-copy.
//!
//! A tracker reports what the soft-dirty bits of `/proc/PID/pagemap` miss. Every request fails with `ESTALE` once the process
//! has exited or executed another program.

use super::PageRange;
use zerocopy_derive::FromBytes;
use zerocopy_derive::Immutable;
use zerocopy_derive::IntoBytes;

/// The value of `Socket` that asks for a write tracker.
pub const NO_DEVICE: u32 = u32::MAX;

/// Empties the log. No argument.
pub const RESET: u32 = 0xe701;
/// Copies the log to `[[PageRange; SLOTS]; 2]`: first the ranges that may have lost their soft-dirty bits since the reset, then those whose
/// page table entries were invalidated in any other way. Unused slots are zero. Fails with `ESTALE` if soft-dirty bits have been cleared
/// since the reset.
pub const READ_LOG: u32 = 0xe702;
/// Fills in a [`Probe`].
pub const PROBE: u32 = 0xe703;
/// Splits the PMD mapping of the transparent huge page at the address in the argument.
pub const SPLIT: u32 = 0xe704;
/// Lists the mappings. The argument points to a `u64`, which room for that many [`crate::mm::Vma`]s follows. It is replaced
/// by the number of mappings, which may be larger. Only their addresses and flags are set.
pub const MAPPINGS: u32 = 0xe705;
/// [`READ_LOG`] and [`RESET`] in one step, also after soft-dirty bits have been cleared. Fails with `EAGAIN` during an invalidation, and
/// with `ENOTTY` up to release 0.4.0.
pub const TAKE_LOG: u32 = 0xe706;

/// Ranges in each half of the log.
pub const SLOTS: usize = 128;
/// Maximum pages of one [`Probe`].
pub const PROBE_PAGES: usize = 512;

/// Asks which pages can be written to without a page fault.
#[derive(FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct Probe {
    /// The pages, at most [`PROBE_PAGES`].
    pub range: PageRange,
    /// The answer: 1 for each page that is writable, else 0.
    pub writable: [u8; PROBE_PAGES],
}
const _: () = assert!(size_of::<Probe>() == 528);

/// Adds a range to one half of the log. When that is full the nearest range grows, so the log may cover too much but never too little.
pub fn record(slots: &mut [PageRange], start: u64, end: u64) {
    let is_unused = |slot: &PageRange| slot.end.get() == 0;
    // An unused slot ranks after a range that touches the new one, and before any that is a page away.
    let distance = |slot: &PageRange| match is_unused(slot) {
        true => 1,
        false => start
            .saturating_sub(slot.end.get())
            .max(slot.start.get().saturating_sub(end)),
    };
    if let Some(slot) = slots.iter_mut().min_by_key(|slot| distance(slot)) {
        if is_unused(slot) || start < slot.start.get() {
            slot.start.set(start);
        }
        slot.end.set(end.max(slot.end.get()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use zerocopy::FromZeros;

    #[test]
    fn a_full_log_still_covers_every_range() {
        let mut slots = [PageRange::new_zeroed(); 2];
        let mut add = |start: u64, end: u64| {
            record(&mut slots, start << 12, end << 12);
            slots.map(|slot| (slot.start.get() >> 12, slot.end.get() >> 12))
        };
        assert_eq!(add(10, 12), [(10, 12), (0, 0)]);
        assert_eq!(add(12, 13), [(10, 13), (0, 0)]);
        assert_eq!(add(50, 51), [(10, 13), (50, 51)]);
        assert_eq!(add(40, 41), [(10, 13), (40, 51)]);
        assert_eq!(add(0, 1), [(0, 13), (40, 51)]);
    }
}
