// SPDX-License-Identifier: GPL-2.0
//! The bytes of a checkpoint file, and its limits.

use crate::error::ReadError;
use pmig_proto::MigrationId;
use std::collections::BTreeMap;
use std::ops::Range;
use xxhash_rust::xxh64::xxh64;

pub(crate) const MAGIC: &[u8; 8] = b"PMIGCKPT";
/// The version that is written, and the newest that is read.
pub const VERSION: u32 = 1;
/// The unit in which data is stored and compared.
pub const PAGE: u64 = 4096;
/// A data frame has pages of one aligned range of this size, so that a page fault decompresses no more.
pub const WINDOW: u64 = 64 * PAGE;

/// The most files in a chain: one full checkpoint and its increments.
pub(crate) const MAX_CHAIN: usize = 64;
/// The most data frames in a chain.
pub(crate) const MAX_FRAMES: usize = 1 << 23;
/// The largest part of a description, compressed or not.
pub(crate) const MAX_SECTION: u64 = 256 << 20;
/// The largest body of a data frame.
pub(crate) const MAX_DATA: u64 = WINDOW + PAGE;

pub(crate) const FILE_HEADER: usize = 44;
pub(crate) const FRAME_HEADER: usize = 16;
pub(crate) const DATA_HEADER: usize = 40;
const EXTENT: usize = 32;

/// The kind of a data frame.
pub(crate) const DATA: u32 = 1;
/// The kinds of the frames that end a file: the fields of a [`Description`].
pub(crate) const SECTIONS: [u32; 4] = [2, 3, 4, 5];

/// Takes the next `N` bytes of a buffer.
pub(crate) fn take<const N: usize>(rest: &mut &[u8]) -> Result<[u8; N], ReadError> {
    let (first, tail) = rest.split_first_chunk().ok_or(ReadError::Truncated)?;
    *rest = tail;
    Ok(*first)
}

/// What has pages: an address space or a file. Its name is the same in all checkpoints of a series.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Object([u8; 16]);

impl Object {
    const FILE: u8 = 3;

    fn new(kind: u8, identity: &[u8]) -> Self {
        let mut name = [kind; 16];
        name[1..].copy_from_slice(&blake3::hash(identity).as_bytes()[..15]);
        Self(name)
    }

    /// The private memory of the process with this host PID.
    pub fn memory(pid: u32) -> Self {
        Self::new(1, &pid.to_le_bytes())
    }

    /// Shared memory or a deleted file.
    pub fn ghost(device: u64, inode: u64, is_segment: bool) -> Self {
        Self::new(
            2,
            [device, inode, is_segment.into()]
                .map(u64::to_le_bytes)
                .as_flattened(),
        )
    }

    /// The file at a path.
    pub fn file(path: &[u8]) -> Self {
        Self::new(Self::FILE, path)
    }

    pub(crate) fn is_file(self) -> bool {
        self.0[0] == Self::FILE
    }
}

/// An object, and the offset of one of its windows.
pub(crate) type Key = (Object, u64);

/// Splits a range at the boundaries of windows.
pub fn windows(range: &Range<u64>) -> impl Iterator<Item = Range<u64>> + use<> {
    let Range { start, end } = *range;
    let starts = (start - start % WINDOW..end).step_by(WINDOW as usize);
    let parts = starts.map(move |own| own.max(start)..own.saturating_add(WINDOW).min(end));
    parts.filter(|part| !part.is_empty())
}

/// Returns the window of one of [`windows`], and the bitmap of the pages that it touches.
pub(crate) fn locate(object: Object, part: &Range<u64>) -> (Key, u64) {
    let (first, last) = (part.start % WINDOW / PAGE, (part.end - 1) % WINDOW / PAGE);
    (
        (object, part.start - part.start % WINDOW),
        (u64::MAX << first) & (u64::MAX >> (63 - last)),
    )
}

/// Returns the numbers of the set bits.
pub(crate) fn bits(bitmap: u64) -> impl Iterator<Item = u64> {
    (0..64).filter(move |bit| bitmap >> bit & 1 != 0)
}

/// The start of a file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FileHeader {
    pub(crate) id: MigrationId,
    pub(crate) parent: Option<MigrationId>,
}

impl FileHeader {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let parent = self.parent.unwrap_or(MigrationId::HIDDEN);
        [
            &MAGIC[..],
            &VERSION.to_le_bytes(),
            self.id.as_bytes(),
            parent.as_bytes(),
        ]
        .concat()
    }

    pub(crate) fn decode(mut bytes: &[u8]) -> Result<Self, ReadError> {
        if bytes
            .iter()
            .zip(MAGIC)
            .any(|(found, wanted)| found != wanted)
        {
            return Err(ReadError::Magic);
        }
        take::<8>(&mut bytes)?;
        match u32::from_le_bytes(take(&mut bytes)?) {
            VERSION => Ok(Self {
                id: MigrationId::from_bytes(take(&mut bytes)?),
                parent: Some(MigrationId::from_bytes(take(&mut bytes)?))
                    .filter(|id| *id != MigrationId::HIDDEN),
            }),
            other => Err(ReadError::Version(other)),
        }
    }

    /// Returns the checksum of a frame. It binds the frame to this file and to its position.
    pub(crate) fn checksum(&self, position: u64, body: &[u8]) -> u64 {
        xxh64(body, xxh64(&self.encode(), position))
    }
}

/// The start of a data frame's body.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DataHeader {
    pub(crate) key: Key,
    /// The pages that the frame defines, and those of them that are not all zeros.
    pub(crate) present: u64,
    pub(crate) stored: u64,
}

impl DataHeader {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let (Object(name), offset) = self.key;
        [
            &name,
            [offset, self.present, self.stored]
                .map(u64::to_le_bytes)
                .as_flattened(),
        ]
        .concat()
    }

    pub(crate) fn decode(mut bytes: &[u8]) -> Result<Self, ReadError> {
        let object = Object(take(&mut bytes)?);
        let mut word = || take(&mut bytes).map(u64::from_le_bytes);
        let (offset, present, stored) = (word()?, word()?, word()?);
        if offset % WINDOW != 0 || offset > i64::MAX as u64 || stored & !present != 0 {
            return Err(ReadError::damaged("invalid header of a data frame"));
        }
        Ok(Self {
            key: (object, offset),
            present,
            stored,
        })
    }
}

/// The byte ranges in which each object has data: not empty, disjoint and ascending.
pub type Extents = BTreeMap<Object, Vec<Range<u64>>>;

/// All of a checkpoint but its pages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Description {
    /// When, where and how it was taken, in JSON.
    pub summary: Vec<u8>,
    /// The state of the processes, as a record stream.
    pub records: Vec<u8>,
    /// podman's export of their container; empty if they are none.
    pub container: Vec<u8>,
    /// The valid data. Data frames may have more.
    pub extents: Extents,
}

pub(crate) fn encode_extents(extents: &Extents) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (object, ranges) in extents {
        for range in ranges {
            bytes.extend(object.0);
            bytes.extend(
                [range.start, range.end]
                    .map(u64::to_le_bytes)
                    .as_flattened(),
            );
        }
    }
    bytes
}

pub(crate) fn decode_extents(bytes: &[u8]) -> Result<Extents, ReadError> {
    let mut extents = Extents::new();
    for mut one in bytes.chunks(EXTENT) {
        let ranges = extents.entry(Object(take(&mut one)?)).or_default();
        let range = u64::from_le_bytes(take(&mut one)?)..u64::from_le_bytes(take(&mut one)?);
        if range.is_empty() || ranges.last().is_some_and(|last| last.end > range.start) {
            return Err(ReadError::damaged("extents are empty or overlap"));
        }
        ranges.push(range);
    }
    Ok(extents)
}
