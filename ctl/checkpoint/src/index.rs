// SPDX-License-Identifier: GPL-2.0
//! A checksummed copy of the headers of a file's data frames, with which it is opened without reading them.
//!
//! The headers themselves cannot be trusted before their frames are verified: a damaged one would hide its pages, and
//! those of an older frame would pass for current.

use crate::format::take;
use crate::format::DATA_HEADER;
use crate::format::FRAME_HEADER;

/// A file with less data has none: it is verified in milliseconds.
pub(crate) const MIN_DATA: u64 = 16 << 20;
/// The bytes for each data frame: its first ones.
pub(crate) const ENTRY: usize = FRAME_HEADER + DATA_HEADER;
/// The bytes at the end of a file that lead to its index.
pub(crate) const FOOTER: usize = 24;
/// The magic of a skippable zstd frame, which readers that know of no index pass over.
const SKIPPABLE: u32 = 0x184d_2a50;
const MAGIC: &[u8; 8] = b"PMIGINDX";

/// Returns what follows the compressed extents in the last frame, which is at `position`.
pub(crate) fn encode(entries: &[u8], position: u64) -> Vec<u8> {
    let header = [SKIPPABLE, (entries.len() + FOOTER) as u32].map(u32::to_le_bytes);
    let footer = [position, entries.len() as u64].map(u64::to_le_bytes);
    [header.as_flattened(), entries, footer.as_flattened(), MAGIC].concat()
}

/// Returns the position of the last frame and the bytes of the entries, if `footer` is one.
pub(crate) fn decode_footer(mut footer: &[u8]) -> Option<(u64, usize)> {
    let mut word = || take(&mut footer).ok().map(u64::from_le_bytes);
    let (position, length) = (word()?, word()?);
    (footer == MAGIC).then_some((position, length.try_into().ok()?))
}

/// Returns the entries in the body of the last frame.
pub(crate) fn entries(body: &[u8]) -> Option<&[u8]> {
    let (rest, footer) = body.split_last_chunk::<FOOTER>()?;
    rest.get(rest.len().checked_sub(decode_footer(footer)?.1)?..)
}
