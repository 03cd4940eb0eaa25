// SPDX-License-Identifier: GPL-2.0
//! Change tracking: fanotify says which inodes and names have changed, and tracepoints which parts of large files.

pub(crate) mod fanotify;
pub(crate) mod polled;
pub(crate) mod ranges;
mod tracefs;

/// Reads a little-endian integer of up to 8 bytes from an event.
fn integer(bytes: &[u8], offset: usize, size: usize) -> Option<u64> {
    let mut value = [0; 8];
    value
        .get_mut(..size)?
        .copy_from_slice(bytes.get(offset..offset + size)?);
    Some(u64::from_le_bytes(value))
}
