// SPDX-License-Identifier: GPL-2.0

//! The packed wire format of XSAVE state: the legacy region and the header, then only the components in use, back to
//! back. A component's offset in the standard format depends on the CPU; its size does not (Intel SDM, volume 1, 13.4).

use crate::validate::XSTATE_MINIMUM;
use core::ops::Range;

/// Offset of `XSTATE_BV`, the bitmap of components that are not in their initial state.
const XSTATE_BV: usize = 512;

/// The components after the header. All of them are zero in their initial state.
const EXTENDED: Range<u32> = 2..63;

/// PKRU, and its size. The kernel sets it in every thread, but it is meaningless without protection keys.
const PKRU: u32 = 9;
const PKRU_SIZE: usize = 8;

/// Maps a component number to its range in this CPU's standard format; empty if the CPU lacks the component.
pub type Layout = fn(u32) -> Range<usize>;

fn in_use(area: &[u8]) -> Option<u64> {
    Some(u64::from_le_bytes(*area.get(XSTATE_BV..)?.first_chunk()?))
}

fn components(bits: u64) -> impl Iterator<Item = u32> {
    EXTENDED.filter(move |number| bits.wrapping_shr(*number) & 1 != 0)
}

/// Copies `bytes` into `to` at `start`, and returns the end offset.
fn put(to: &mut [u8], start: usize, bytes: &[u8]) -> Option<usize> {
    let end = start.checked_add(bytes.len())?;
    to.get_mut(start..end)?.copy_from_slice(bytes);
    Some(end)
}

/// Packs a standard-format `area` into `room`, which must be as large. `None` if `area` does not match `layout`.
pub fn pack<'a>(area: &[u8], layout: Layout, room: &'a mut [u8]) -> Option<&'a mut [u8]> {
    let mut bits = in_use(area)?;
    let mut end = put(room, 0, area.get(..XSTATE_MINIMUM)?)?;
    for number in components(bits) {
        let bytes = area.get(layout(number)).filter(|bytes| !bytes.is_empty())?;
        match is_zero(bytes) {
            true => bits &= !1u64.wrapping_shl(number),
            false => end = put(room, end, bytes)?,
        }
    }
    put(room, XSTATE_BV, &bits.to_le_bytes())?;
    room.get_mut(..end)
}

/// Compares words, since the kernel has no vector instructions.
fn is_zero(mut bytes: &[u8]) -> bool {
    while let Some((word, rest)) = bytes.split_first_chunk() {
        if u64::from_ne_bytes(*word) != 0 {
            return false;
        }
        bytes = rest;
    }
    bytes.iter().all(|byte| *byte == 0)
}

/// Unpacks `packed` into a standard-format `area`. `None` if the CPU lacks a component other than PKRU, or if the
/// length does not match the components.
pub fn unpack(packed: &[u8], layout: Layout, area: &mut [u8]) -> Option<()> {
    let (first, mut rest) = packed.split_at_checked(XSTATE_MINIMUM)?;
    put(area, 0, first)?;
    let bits = in_use(first)?;
    for number in components(bits) {
        if number == PKRU && layout(PKRU).is_empty() {
            put(
                area,
                XSTATE_BV,
                &(bits & !1u64.wrapping_shl(PKRU)).to_le_bytes(),
            )?;
            rest = rest.get(PKRU_SIZE..)?;
            continue;
        }
        let range = Some(layout(number)).filter(|range| !range.is_empty())?;
        let (bytes, after) = rest.split_at_checked(range.end.saturating_sub(range.start))?;
        put(area, range.start, bytes)?;
        rest = after;
    }
    rest.is_empty().then_some(())
}
