// SPDX-License-Identifier: GPL-2.0
//! Per-block digests of files, and the records with which the destination requests the blocks that it lacks.

use pmig_image::error::ImageError;
use pmig_image::limits::MAX_FILES;
use pmig_sys::file;
use pmig_wire::filesync::Blocks;
use pmig_wire::filesync::BLOCK;
use pmig_wire::filesync::BLOCKS_FIRST_COPY;
use pmig_wire::filesync::DIGEST;
use pmig_wire::record::write;
use pmig_wire::record::DecodeError;
use pmig_wire::record::Kind;
use pmig_wire::record::Reader;
use pmig_wire::record::Sink;
use sha2::Digest;
use sha2::Sha256;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsFd;

/// Number of digests per record.
const PER_RECORD: usize = 1024;
/// Number of blocks in a file of maximum size.
const MAX_BLOCKS: u64 = i64::MAX as u64 / BLOCK + 1;

/// Digests of the data blocks of a file, by block index. Holes have none.
pub type Digests = BTreeMap<u64, [u8; DIGEST]>;

/// A file that the destination requests.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BlockRequest {
    /// ID of the [`pmig_wire::file::File`] that was offered.
    pub file: u32,
    /// The destination has the copy sent before the freeze; `blocks` is then meaningless.
    pub(crate) has_first_copy: bool,
    /// The blocks that the destination already has.
    pub blocks: Digests,
}

struct Buffer(Vec<u8>);

impl Sink for Buffer {
    type Error = Infallible;

    fn put(&mut self, bytes: &[u8]) -> Result<(), Infallible> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

impl BlockRequest {
    /// Encodes `wants` as a record stream.
    pub fn to_records(wants: &[BlockRequest]) -> Vec<u8> {
        let mut buffer = Buffer(Vec::new());
        for want in wants {
            let flags = if want.has_first_copy {
                BLOCKS_FIRST_COPY
            } else {
                0
            };
            let mut put = |first: u64, digests: &[u8]| {
                let record = Blocks {
                    file: want.file.into(),
                    flags: flags.into(),
                    first: first.into(),
                };
                let Ok(()) = write(&mut buffer, &record, digests);
            };
            if want.blocks.is_empty() {
                put(0, &[]);
            }
            let (mut first, mut run) = (0, Vec::new());
            for (number, digest) in &want.blocks {
                let length = (run.len() / DIGEST) as u64;
                if !run.is_empty()
                    && (first + length != *number || run.len() >= PER_RECORD * DIGEST)
                {
                    put(first, &run);
                    run.clear();
                }
                if run.is_empty() {
                    first = *number;
                }
                run.extend(digest);
            }
            if !run.is_empty() {
                put(first, &run);
            }
        }
        buffer.0
    }

    /// Decodes a record stream of requests.
    pub fn from_records(bytes: &[u8]) -> Result<Vec<BlockRequest>, ImageError> {
        let mut wants: BTreeMap<u32, BlockRequest> = BTreeMap::new();
        for record in Reader::new(bytes) {
            let record = record.map_err(ImageError::Decode)?;
            if record.kind != Kind::Blocks {
                return Err(ImageError::Unconsumed(record.kind));
            }
            let (blocks, tail) = record.parse::<Blocks>().map_err(ImageError::Decode)?;
            let id = blocks.file.get();
            let want = wants.entry(id).or_default();
            want.file = id;
            want.has_first_copy = blocks.flags.get() & BLOCKS_FIRST_COPY != 0;
            let (digests, rest) = tail.as_chunks::<DIGEST>();
            if !rest.is_empty() {
                let damaged = DecodeError::Size(Kind::Blocks as u16);
                return Err(ImageError::Decode(damaged));
            }
            for (number, digest) in (blocks.first.get()..MAX_BLOCKS).zip(digests) {
                want.blocks.insert(number, *digest);
            }
            if wants.len() > MAX_FILES {
                return Err(ImageError::TooMany(Kind::Blocks));
            }
        }
        Ok(wants.into_values().collect())
    }
}

/// Returns the SHA-256 digest of a block.
pub(crate) fn digest(block: &[u8]) -> [u8; DIGEST] {
    Sha256::digest(block).into()
}

/// Returns the data extents within the first `size` bytes of a file.
pub fn parts(file: &File, size: u64) -> io::Result<Vec<Range<u64>>> {
    let mut parts = Vec::new();
    let mut offset = 0;
    while let Some(start) = file::seek_content(file.as_fd(), offset, false)? {
        let end = file::seek_content(file.as_fd(), start, true)?.unwrap_or(start);
        if end <= start || start >= size {
            break;
        }
        parts.push(start..end.min(size));
        offset = end;
    }
    Ok(parts)
}

/// Returns the indices of the blocks that `parts` overlap, as disjoint ranges in ascending order.
pub(crate) fn numbers(parts: &[Range<u64>]) -> Vec<Range<u64>> {
    let mut numbers: Vec<Range<u64>> = Vec::new();
    for part in parts {
        let range = part.start / BLOCK..part.end.div_ceil(BLOCK);
        match numbers.last_mut() {
            Some(last) if last.end >= range.start => last.end = last.end.max(range.end),
            _ => numbers.push(range),
        }
    }
    numbers
}

/// Returns the byte range of block `number` in a file of `size` bytes.
pub(crate) fn span(number: u64, size: u64) -> Range<u64> {
    let start = number.saturating_mul(BLOCK);
    start..start.saturating_add(BLOCK).min(size).max(start)
}

/// Reads a block into the start of `buffer` and returns it. Bytes past the end of the file read as zero.
pub fn read<'a>(file: &File, span: &Range<u64>, buffer: &'a mut [u8]) -> io::Result<&'a [u8]> {
    let length = usize::try_from(span.end - span.start).unwrap_or(buffer.len());
    let block = buffer.get_mut(..length).unwrap_or_default();
    file::read_padded(file, block, span.start)?;
    Ok(block)
}

/// Computes the block digests of the first `size` bytes of a file.
pub(crate) fn digests(file: &File, size: u64) -> io::Result<Digests> {
    let mut buffer = vec![0; BLOCK as usize];
    let mut digests = Digests::new();
    for number in numbers(&parts(file, size)?).into_iter().flatten() {
        let block = read(file, &span(number, size), &mut buffer)?;
        digests.insert(number, digest(block));
    }
    Ok(digests)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::FileExt;

    #[test]
    fn requests_round_trip() {
        let many = (0..3000).chain(5000..5002).chain([9000]);
        let wants = [
            BlockRequest {
                file: 3,
                has_first_copy: false,
                blocks: many
                    .map(|number| (number, [number as u8; DIGEST]))
                    .collect(),
            },
            BlockRequest {
                file: 5,
                has_first_copy: true,
                ..BlockRequest::default()
            },
        ];
        assert_eq!(
            BlockRequest::from_records(&BlockRequest::to_records(&wants)),
            Ok(wants.to_vec())
        );
    }

    #[test]
    fn damaged_records_are_refused() {
        let want = BlockRequest {
            file: 3,
            blocks: [(u64::MAX / BLOCK, [1; DIGEST])].into(),
            ..BlockRequest::default()
        };
        let bytes = BlockRequest::to_records(&[want]);
        let read = BlockRequest::from_records(&bytes).expect("records");
        assert!(read[0].blocks.is_empty(), "file size out of range");
        for cut in 1..bytes.len() {
            assert!(BlockRequest::from_records(&bytes[..cut]).is_err());
        }
    }

    #[test]
    fn blocks_are_counted_once() {
        let found = numbers(&[0..1, 2..BLOCK + 1, 5 * BLOCK..6 * BLOCK]);
        assert_eq!(found, [0..2, 5..6]);
        assert_eq!(span(1, BLOCK + 7), BLOCK..BLOCK + 7);
        assert_eq!(span(2, BLOCK + 7), 2 * BLOCK..2 * BLOCK);
    }

    #[test]
    fn holes_have_no_digests() {
        let file = tempfile::tempfile().expect("a file");
        file.set_len(64 << 20).expect("long");
        file.write_all_at(b"x", 32 << 20).expect("written");
        let found = digests(&file, 64 << 20).expect("read");
        assert!(found.len() < 64 && found.contains_key(&((32 << 20) / BLOCK)));
    }
}
