// SPDX-License-Identifier: GPL-2.0
//! Reads files as data and holes, and hashes their blocks.

use pmig_sys::file::read_padded;
use rustix::fs::SeekFrom;
use rustix::io::Errno;
use std::fs::File;
use std::io;
use std::ops::Range;

/// The unit of deltas and holes, in bytes.
pub(crate) const BLOCK: u64 = 8192;
/// The most that is read at once. It stays in the CPU's cache until it is sent.
const CHUNK: u64 = 32 * BLOCK;
pub(crate) static ZEROS: [u8; CHUNK as usize] = [0; CHUNK as usize];

pub(crate) type Digest = [u8; 16];
/// Stands for contents that differ from all others.
pub(crate) const UNKNOWN: Digest = [0xff; 16];

/// The random key of a replication, without which a file's owner could search for colliding digests.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HashKey(pub(crate) [u8; 32]);

impl HashKey {
    pub(crate) fn digest(&self, bytes: &[u8]) -> Digest {
        let mut digest = UNKNOWN;
        digest.copy_from_slice(&blake3::keyed_hash(&self.0, bytes).as_bytes()[..16]);
        digest
    }
}

/// Combines the digests of a file's blocks. Zeros count as holes, which file systems keep differently.
pub(crate) struct FileHasher {
    hasher: blake3::Hasher,
    /// Of a whole block, and of the last one.
    zeros: [Digest; 2],
}

impl FileHasher {
    pub(crate) fn new(key: &HashKey, size: u64) -> Self {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&size.to_le_bytes());
        let zeros = [BLOCK, size % BLOCK].map(|length| key.digest(&ZEROS[..length as usize]));
        Self { hasher, zeros }
    }

    pub(crate) fn add(&mut self, block: u64, digest: &Digest) {
        if !self.zeros.contains(digest) {
            self.hasher.update(&block.to_le_bytes()).update(digest);
        }
    }

    pub(crate) fn finish(&self) -> Digest {
        let mut digest = UNKNOWN;
        self.hasher.finalize_xof().fill(&mut digest);
        digest
    }
}

/// Reads a file into a [`FileHasher`].
pub(crate) fn of_file(file: &File, size: u64, key: &HashKey) -> io::Result<Digest> {
    let mut hasher = FileHasher::new(key, size);
    read_extents::<io::Error>(file, 0..size, &mut Vec::new(), |extent| {
        if let Extent::Data(offset, data) = extent {
            for (block, bytes) in (offset / BLOCK..).zip(data.chunks(BLOCK as usize)) {
                hasher.add(block, &key.digest(bytes));
            }
        }
        Ok(())
    })?;
    Ok(hasher.finish())
}

/// Whole blocks, but for the last one of a file.
pub(crate) enum Extent<'a> {
    Data(u64, &'a [u8]),
    Hole(Range<u64>),
}

/// Visits `range`, which starts at a block. What a concurrent truncation has removed reads as zeros.
pub(crate) fn read_extents<E: From<io::Error>>(
    file: &File,
    range: Range<u64>,
    buffer: &mut Vec<u8>,
    mut visit: impl FnMut(Extent<'_>) -> Result<(), E>,
) -> Result<(), E> {
    buffer.resize(CHUNK as usize, 0);
    let mut offset = range.start;
    while offset < range.end {
        let (base, end) = (offset, range.end.min(offset + CHUNK));
        read_padded(file, &mut buffer[..(end - base) as usize], base)?;
        let bytes = |from: u64, to: u64| &buffer[(from - base) as usize..(to - base) as usize];
        let mut data_start = offset;
        while offset < end {
            let next = end.min(offset + BLOCK);
            let hole_end = hole_end(file, offset, bytes(offset, next))?.min(range.end);
            if hole_end > offset {
                if data_start < offset {
                    visit(Extent::Data(data_start, bytes(data_start, offset)))?;
                }
                visit(Extent::Hole(offset..hole_end))?;
                data_start = hole_end;
            }
            offset = next.max(hole_end);
        }
        if data_start < end {
            visit(Extent::Data(data_start, bytes(data_start, end)))?;
        }
    }
    Ok(())
}

/// Returns `offset` unless `block` is in a hole. `SEEK_HOLE` is avoided, because its time grows with the file.
fn hole_end(file: &File, offset: u64, block: &[u8]) -> io::Result<u64> {
    if !ZEROS.starts_with(block) {
        return Ok(offset);
    }
    match rustix::fs::seek(file, SeekFrom::Data(offset)) {
        Err(Errno::NXIO) => Ok(u64::MAX),
        data => Ok(data? / BLOCK * BLOCK),
    }
}
