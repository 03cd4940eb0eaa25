// SPDX-License-Identifier: GPL-2.0
//! Pre-copy control messages from source to destination.
//!
//! They travel on the first page stream, each as a 32-bit length and its postcard encoding. The destination completes
//! one before it reads the next, so a layout takes effect between the same pages on all streams.

use pmig_image::limits::ADDRESS_END;
use pmig_image::shmem::Inode;
use pmig_wire::mm::Vma;
use pmig_wire::PAGE_SIZE;
use serde::Deserialize;
use serde::Serialize;
use std::io;
use std::io::Read;
use std::io::Write;
use std::ops::Range;
use zerocopy::FromZeros;

/// Maximum length of an encoded order.
const MAX_LENGTH: u32 = 64 << 20;

/// One step of a pre-copy. Processes are named by their PIDs on the source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Order {
    /// Pre-copy is over.
    End,
    /// The rest of every stream is compressed.
    Compress,
    /// Every stream has a header that selects this process, some of its frames, and an end.
    /// They are stored.
    Pages(u32),
    /// Creates or updates the staged address space of a process.
    Layout(Layout),
    /// The bytes of these ranges of a shmem file follow.
    Shmem(Inode, Vec<Range<u64>>),
    /// Comes before any shared memory or the second round if the destination has said [`PREPARES`]. That answers with a byte once it is prepared.
    /// After a head start it also follows each round but the last, whose pages may still be in the socket buffers.
    Await,
    /// Like [`Self::Pages`], for pages that go into its staged address space.
    StagedPages(u32),
}

/// In the destination's first byte: it stages memory.
pub const STAGES: u8 = 1;
/// Only with [`STAGES`]: it prepares during the first round.
pub const PREPARES: u8 = 2;

/// The private anonymous memory of a running process. All lists are in ascending order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    /// The process.
    pub pid: u32,
    /// In its first layout: the process whose staged address space is forked for it.
    pub parent: Option<u32>,
    /// The mappings, with their [`pmig_wire::mm::vma`] flags.
    pub(crate) mappings: Vec<(Range<u64>, u64)>,
    /// The staged pages to keep. All others are dropped.
    pub(crate) retained: Vec<Range<u64>>,
    /// Pages to add, which the destination has from earlier rounds or from its page cache.
    pub stored: Vec<Range<u64>>,
}

impl Layout {
    pub(crate) fn vmas(&self) -> Vec<Vma> {
        let vma = |(range, flags): &(Range<u64>, u64)| Vma {
            start: range.start.into(),
            end: range.end.into(),
            flags: (*flags).into(),
            ..Vma::new_zeroed()
        };
        self.mappings.iter().map(vma).collect()
    }

    fn is_valid(&self) -> bool {
        are_pages(self.mappings.iter().map(|(range, _)| range))
            && are_pages(self.retained.iter())
            && are_pages(self.stored.iter())
    }
}

/// Returns whether the ranges are whole pages of user space, in ascending order.
fn are_pages<'a>(mut ranges: impl Iterator<Item = &'a Range<u64>>) -> bool {
    let end = ranges.try_fold(0, |end, range| {
        let is_aligned = (range.start | range.end) % PAGE_SIZE == 0;
        (is_aligned && end <= range.start && !range.is_empty()).then_some(range.end)
    });
    end.is_some_and(|end| end <= ADDRESS_END)
}

impl Order {
    /// Sends the order. Returns the number of bytes.
    pub fn write(&self, to: &mut dyn Write) -> io::Result<u64> {
        let body = postcard::to_vec(self).map_err(io::Error::other)?;
        let length = u32::try_from(body.len()).map_err(io::Error::other)?;
        let bytes = [&length.to_le_bytes(), body.as_slice()].concat();
        to.write_all(&bytes).map(|()| bytes.len() as u64)
    }

    /// Receives an order.
    pub fn read(from: &mut dyn Read) -> io::Result<Self> {
        let invalid = || io::Error::new(io::ErrorKind::InvalidData, "invalid pre-copy order");
        let mut length = [0; size_of::<u32>()];
        from.read_exact(&mut length)?;
        let length = Some(u32::from_le_bytes(length)).filter(|length| *length <= MAX_LENGTH);
        let mut body = vec![0; length.ok_or_else(invalid)? as usize];
        from.read_exact(&mut body)?;
        match postcard::take_from_bytes(&body) {
            Ok((Self::Layout(layout), _)) if !layout.is_valid() => Err(invalid()),
            Ok((order, [])) => Ok(order),
            _ => Err(invalid()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(order: &Order) -> Vec<u8> {
        let mut bytes = Vec::new();
        order.write(&mut bytes).expect("written");
        bytes
    }

    fn layout(retained: [Range<u64>; 2]) -> Order {
        Order::Layout(Layout {
            pid: 8,
            parent: Some(7),
            mappings: vec![(0..0x3000, 3)],
            retained: retained.into(),
            stored: Vec::new(),
        })
    }

    #[test]
    fn orders_keep_their_encoding() {
        let inode = Inode {
            device: 1,
            number: 9,
            is_segment: true,
        };
        for (order, bytes) in [
            (Order::End, &b"\x01\0\0\0\0"[..]),
            (Order::Compress, b"\x01\0\0\0\x01"),
            (Order::Await, b"\x01\0\0\0\x05"),
            (Order::Pages(7), b"\x02\0\0\0\x02\x07"),
            (
                layout([0..0x1000, 0x2000..0x3000]),
                b"\x12\0\0\0\x03\x08\x01\x07\x01\0\x80\x60\x03\x02\0\x80\x20\x80\x40\x80\x60\0",
            ),
            (
                Order::Shmem(inode, vec![2..3, 5..6]),
                b"\x09\0\0\0\x04\x01\x09\x01\x02\x02\x03\x05\x06",
            ),
        ] {
            assert_eq!(encoded(&order), bytes);
            assert_eq!(Order::read(&mut { bytes }).expect("read"), order);
        }
    }

    #[test]
    fn malformed_orders_are_refused() {
        for bytes in [
            encoded(&layout([0..0x2000, 0x1000..0x3000])),
            encoded(&layout([0..0x1001, 0x2000..0x3000])),
            encoded(&layout([0..0x1000, 0x2000..1 << 60])),
            b"\x02\0\0\0\0\0".into(),
            b"\x01\0\0\0\x09".into(),
            vec![0xff; 8],
        ] {
            let error = Order::read(&mut bytes.as_slice()).expect_err("refused");
            assert_eq!(error.kind(), io::ErrorKind::InvalidData);
        }
    }
}
