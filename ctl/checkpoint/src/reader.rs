// SPDX-License-Identifier: GPL-2.0
//! Verifies a checkpoint, and reads its pages in any order.

use crate::error::ReadError;
use crate::format;
use crate::format::take;
use crate::format::DataHeader;
use crate::format::Description;
use crate::format::Extents;
use crate::format::FileHeader;
use crate::format::Key;
use crate::format::Object;
use crate::format::DATA;
use crate::format::DATA_HEADER;
use crate::format::FILE_HEADER;
use crate::format::FRAME_HEADER;
use crate::format::PAGE;
use crate::index;
use pmig_proto::MigrationId;
use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::io::Read;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::panic::resume_unwind;
use std::thread;

/// Fewer frames do not pay for another thread.
const FRAMES_PER_THREAD: usize = 32;

/// Where a frame is.
#[derive(Clone, Copy, Debug)]
struct Frame {
    /// The index of its file in the chain.
    layer: usize,
    position: u64,
    length: u32,
    checksum: u64,
}

impl Frame {
    /// Takes the header of the frame at `position` from `bytes`. Returns its kind too.
    fn decode(layer: usize, position: u64, bytes: &mut &[u8]) -> Result<(u32, Self), ReadError> {
        let kind = u32::from_le_bytes(take(bytes)?);
        let frame = Self {
            layer,
            position,
            length: u32::from_le_bytes(take(bytes)?),
            checksum: u64::from_le_bytes(take(bytes)?),
        };
        Ok((kind, frame))
    }
}

fn windows_of(extents: &Extents) -> impl Iterator<Item = (Key, u64)> + '_ {
    extents.iter().flat_map(|(object, ranges)| {
        let parts = ranges.iter().flat_map(format::windows);
        parts.map(|part| format::locate(*object, &part))
    })
}

/// Reads up to `most` bytes of a file of `size` bytes.
fn peek(file: &File, size: u64, position: u64, most: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; size.saturating_sub(position).min(most as u64) as usize];
    file.read_exact_at(&mut bytes, position).map(|()| bytes)
}

/// A data frame with pages that no later one replaces.
#[derive(Debug)]
struct Slot {
    frame: Frame,
    current: u64,
    stored: u64,
}

/// A checkpoint, with the earlier ones whose pages it needs. It returns no data that it has not verified.
#[derive(Debug, Default)]
pub struct Checkpoint {
    layers: Vec<(File, FileHeader)>,
    sizes: Vec<u64>,
    index: HashMap<Key, Vec<Slot>>,
    pub(crate) frames: usize,
    /// That of the last file.
    pub description: Description,
}

impl Checkpoint {
    /// Opens a full checkpoint and its increments, oldest first. Verifies every checksum, and that no page is missing.
    pub fn open(chain: Vec<File>) -> Result<Self, ReadError> {
        Self::open_with(chain, false)
    }

    /// Like [`Self::open`], but verifies the data frames of a large file only when they are read. That is for a chain
    /// that this host has verified before.
    pub fn open_lazily(chain: Vec<File>) -> Result<Self, ReadError> {
        Self::open_with(chain, true)
    }

    fn open_with(chain: Vec<File>, uses_index: bool) -> Result<Self, ReadError> {
        if chain.len() > format::MAX_CHAIN {
            return Err(ReadError::damaged("too many increments"));
        }
        let (mut own, mut frames) = (Self::default(), Vec::new());
        for file in chain {
            own.scan(file, uses_index, &mut frames)?;
        }
        let (others, [summary, records, container, extents]) =
            frames.split_last_chunk().ok_or(ReadError::Truncated)?;
        own.verify(others)?;
        own.description = Description {
            summary: own.section(summary)?,
            records: own.section(records)?,
            container: own.section(container)?,
            extents: format::decode_extents(&own.section(extents)?)?,
        };
        windows_of(&own.description.extents).try_for_each(|window| own.slots(window).map(drop))?;
        Ok(own)
    }

    /// Adds a file to the chain, and lists the frames whose headers are not from its [`index`].
    fn scan(
        &mut self,
        file: File,
        uses_index: bool,
        frames: &mut Vec<Frame>,
    ) -> Result<(), ReadError> {
        let (size, layer) = (file.metadata()?.len(), self.layers.len());
        let header = FileHeader::decode(&peek(&file, size, 0, FILE_HEADER)?)?;
        if header.parent != self.layers.last().map(|(_, last)| last.id) {
            return Err(ReadError::Parent);
        }
        self.layers.push((file, header));
        self.sizes.push(size);
        let entries = uses_index.then(|| self.read_index(layer)).transpose()?;
        let mut entries = entries.iter().flat_map(|all| all.chunks(index::ENTRY));
        let (mut position, mut sections) = (FILE_HEADER as u64, 0);
        while let Some(next_section) = format::SECTIONS.get(sections) {
            let entry = entries.next();
            let bytes = match entry {
                Some(bytes) => bytes.to_vec(),
                None => peek(&self.layers[layer].0, size, position, index::ENTRY)?,
            };
            let mut rest = bytes.as_slice();
            let (kind, frame) = Frame::decode(layer, position, &mut rest)?;
            let length = u64::from(frame.length);
            if kind == DATA
                && sections == 0
                && (DATA_HEADER as u64..=format::MAX_DATA).contains(&length)
            {
                self.add(frame, DataHeader::decode(rest)?)?;
            } else if kind == *next_section && length <= format::MAX_SECTION && entry.is_none() {
                sections += 1;
            } else {
                return Err(ReadError::damaged(format!(
                    "invalid frame at byte {position}"
                )));
            }
            frames.extend(entry.is_none().then_some(frame));
            position += FRAME_HEADER as u64 + length;
        }
        match size.checked_sub(position).ok_or(ReadError::Truncated)? {
            0 => Ok(()),
            _ => Err(ReadError::damaged("data follows its end")),
        }
    }

    /// Returns the verified entries of a file's index. There are none without an index.
    fn read_index(&self, layer: usize) -> Result<Vec<u8>, ReadError> {
        let (file, size) = (&self.layers[layer].0, self.sizes[layer]);
        let footer = peek(
            file,
            size,
            size.saturating_sub(index::FOOTER as u64),
            index::FOOTER,
        )?;
        let Some((position, _)) = index::decode_footer(&footer) else {
            return Ok(Vec::new());
        };
        let invalid = || ReadError::damaged("its index is invalid");
        let length = size
            .checked_sub(position)
            .and_then(|rest| rest.checked_sub(FRAME_HEADER as u64));
        let length = length
            .filter(|length| *length <= format::MAX_SECTION)
            .ok_or_else(invalid)?;
        let (_, frame) = Frame::decode(
            layer,
            position,
            &mut &*peek(file, size, position, FRAME_HEADER)?,
        )?;
        if u64::from(frame.length) != length {
            return Err(invalid());
        }
        let mut body = Vec::new();
        self.body(&frame, &mut body)?;
        Ok(index::entries(&body).ok_or_else(invalid)?.to_vec())
    }

    fn add(&mut self, frame: Frame, data: DataHeader) -> Result<(), ReadError> {
        self.frames += 1;
        if self.frames > format::MAX_FRAMES {
            return Err(ReadError::damaged("too many data frames"));
        }
        let slots = self.index.entry(data.key).or_default();
        slots.retain_mut(|older| {
            older.current &= !data.present;
            older.current != 0
        });
        slots.reserve_exact(1);
        slots.push(Slot {
            frame,
            current: data.present,
            stored: data.stored,
        });
        Ok(())
    }

    fn verify(&self, frames: &[Frame]) -> Result<(), ReadError> {
        let verify = |some: &[Frame]| {
            let mut buffer = Vec::new();
            some.iter()
                .try_for_each(|frame| self.body(frame, &mut buffer))
        };
        let cpus = thread::available_parallelism().map_or(1, usize::from);
        let mut shares = frames.chunks(frames.len().div_ceil(cpus).max(FRAMES_PER_THREAD));
        let first = shares.next().unwrap_or_default();
        thread::scope(|scope| {
            let spawn = |some| thread::Builder::new().spawn_scoped(scope, move || verify(some));
            let threads = shares.map(spawn).collect::<Result<Vec<_>, _>>()?;
            verify(first)?;
            threads
                .into_iter()
                .try_for_each(|one| one.join().unwrap_or_else(|panic| resume_unwind(panic)))
        })
    }

    /// Reads the body of a frame. It is verified each time, because the file may change.
    fn body(&self, frame: &Frame, buffer: &mut Vec<u8>) -> Result<(), ReadError> {
        let ((file, header), position) = (&self.layers[frame.layer], frame.position);
        buffer.resize(frame.length as usize, 0);
        file.read_exact_at(buffer, position + FRAME_HEADER as u64)?;
        match header.checksum(position, buffer) == frame.checksum {
            true => Ok(()),
            false => Err(ReadError::damaged(format!(
                "wrong checksum of the frame at byte {position}"
            ))),
        }
    }

    fn section(&self, frame: &Frame) -> Result<Vec<u8>, ReadError> {
        let (mut body, mut plain) = (Vec::new(), Vec::new());
        self.body(frame, &mut body)?;
        let mut decoder =
            zstd::Decoder::with_buffer(body.as_slice())?.take(format::MAX_SECTION + 1);
        match decoder
            .read_to_end(&mut plain)
            .map_err(ReadError::damaged)? as u64
        {
            ..=format::MAX_SECTION => Ok(plain),
            _ => Err(ReadError::damaged("its description is too large")),
        }
    }

    /// Returns the frames of a window, if they have all `wanted` pages.
    fn slots(&self, (key, wanted): (Key, u64)) -> Result<&[Slot], ReadError> {
        let slots = self.index.get(&key).map_or(&[][..], Vec::as_slice);
        match slots.iter().fold(wanted, |rest, slot| rest & !slot.current) {
            0 => Ok(slots),
            _ => Err(ReadError::damaged("pages are missing")),
        }
    }

    /// Reads bytes of an object. The caller must limit their number.
    pub fn read(&self, object: Object, range: &Range<u64>) -> Result<Vec<u8>, ReadError> {
        let mut bytes = vec![0; range.end.saturating_sub(range.start) as usize];
        let mut body = Vec::new();
        for part in format::windows(range) {
            let (key, wanted) = format::locate(object, &part);
            let slots = self.slots((key, wanted))?.iter();
            for slot in slots.filter(|slot| slot.current & slot.stored & wanted != 0) {
                self.body(&slot.frame, &mut body)?;
                let length = slot.stored.count_ones() as usize * PAGE as usize;
                let pages = zstd::bulk::decompress(&body[DATA_HEADER..], length)
                    .map_err(ReadError::damaged)?;
                if pages.len() != length {
                    return Err(ReadError::damaged("a data frame has too few pages"));
                }
                let pages = format::bits(slot.stored).zip(pages.chunks(PAGE as usize));
                for (bit, page) in pages.filter(|(bit, _)| (slot.current & wanted) >> bit & 1 != 0)
                {
                    let offset = key.1 + bit * PAGE;
                    let (start, end) = (offset.max(part.start), (offset + PAGE).min(part.end));
                    let within = |base: u64| (start - base) as usize..(end - base) as usize;
                    bytes[within(range.start)].copy_from_slice(&page[within(offset)]);
                }
            }
        }
        Ok(bytes)
    }

    /// Passes all valid data to `visit`, in whole pages and with their offset.
    pub fn for_each(&self, mut visit: impl FnMut(Object, u64, &[u8])) -> Result<(), ReadError> {
        for (object, ranges) in &self.description.extents {
            for part in ranges.iter().flat_map(format::windows) {
                let pages = part.start - part.start % PAGE..part.end.next_multiple_of(PAGE);
                visit(*object, pages.start, &self.read(*object, &pages)?);
            }
        }
        Ok(())
    }

    /// Returns where an object has data.
    pub fn extents(&self, object: Object) -> &[Range<u64>] {
        self.description
            .extents
            .get(&object)
            .map_or(&[], Vec::as_slice)
    }

    /// Returns its ID.
    pub fn id(&self) -> MigrationId {
        self.layers
            .last()
            .map_or(MigrationId::HIDDEN, |(_, header)| header.id)
    }

    /// Returns the files of the chain.
    pub fn files(&self) -> impl Iterator<Item = &File> {
        self.layers.iter().map(|(file, _)| file)
    }

    /// Returns their sizes.
    pub fn sizes(&self) -> &[u64] {
        &self.sizes
    }
}
