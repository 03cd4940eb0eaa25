// SPDX-License-Identifier: GPL-2.0

//! Extended registers as they travel: the legacy region and the header of an XSAVE area, then only the components that are in use, one
//! behind the other. Where a component lies in the standard format depends on the CPU; its size does not (Intel SDM, volume 1, 13.4).

use crate::validate::XSTATE_MINIMUM;
use core::ops::Range;

/// Where the header has `XSTATE_BV`, the components that are not in their initial state.
const IN_USE: usize = 512;

/// The components behind the header. All of them are zeros in their initial state.
const EXTENDED: Range<u32> = 2..63;

/// PKRU, and its size. The kernel gives it a value in each thread, which means nothing without protection keys.
const KEYS: u32 = 9;
const KEYS_SIZE: usize = 8;

/// Where a CPU has a component in the standard format, by its number; nowhere if it lacks it.
pub type Layout = fn(u32) -> Range<usize>;

fn in_use(area: &[u8]) -> Option<u64> {
    Some(u64::from_le_bytes(*area.get(IN_USE..)?.first_chunk()?))
}

fn components(bits: u64) -> impl Iterator<Item = u32> {
    EXTENDED.filter(move |number| bits.wrapping_shr(*number) & 1 != 0)
}

/// Copies `bytes` to a place in `to`, and says where they end.
fn put(to: &mut [u8], start: usize, bytes: &[u8]) -> Option<usize> {
    let end = start.checked_add(bytes.len())?;
    to.get_mut(start..end)?.copy_from_slice(bytes);
    Some(end)
}

/// Packs an `area` in the standard format into `room`, which is as large. None if it does not have this layout.
pub fn pack<'a>(area: &[u8], layout: Layout, room: &'a mut [u8]) -> Option<&'a mut [u8]> {
    let mut bits = in_use(area)?;
    let mut end = put(room, 0, area.get(..XSTATE_MINIMUM)?)?;
    for number in components(bits) {
        let bytes = area.get(layout(number)).filter(|bytes| !bytes.is_empty())?;
        match bytes.iter().all(|byte| *byte == 0) {
            true => bits &= !1u64.wrapping_shl(number),
            false => end = put(room, end, bytes)?,
        }
    }
    put(room, IN_USE, &bits.to_le_bytes())?;
    room.get_mut(..end)
}

/// Puts what is `packed` into an `area` in the standard format. None if the CPU lacks another component than PKRU, or if the length is not theirs.
pub fn unpack(packed: &[u8], layout: Layout, area: &mut [u8]) -> Option<()> {
    let (first, mut rest) = packed.split_at_checked(XSTATE_MINIMUM)?;
    put(area, 0, first)?;
    let bits = in_use(first)?;
    for number in components(bits) {
        if number == KEYS && layout(KEYS).is_empty() {
            put(
                area,
                IN_USE,
                &(bits & !1u64.wrapping_shl(KEYS)).to_le_bytes(),
            )?;
            rest = rest.get(KEYS_SIZE..)?;
            continue;
        }
        let place = Some(layout(number)).filter(|place| !place.is_empty())?;
        let (bytes, behind) = rest.split_at_checked(place.end.saturating_sub(place.start))?;
        put(area, place.start, bytes)?;
        rest = behind;
    }
    rest.is_empty().then_some(())
}
