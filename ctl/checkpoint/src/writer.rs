// SPDX-License-Identifier: GPL-2.0
//! Writes a checkpoint through a write-back cache.
//!
//! So a page that several pre-copy rounds bring is stored once, and the freeze waits for neither zstd nor the disk, as far as
//! the cache has room.

use crate::baseline::Baseline;
use crate::format;
use crate::format::DataHeader;
use crate::format::Description;
use crate::format::FileHeader;
use crate::format::Key;
use crate::format::Object;
use crate::format::PAGE;
use crate::format::WINDOW;
use crate::index;
use pmig_proto::MigrationId;
use std::collections::BTreeMap;
use std::collections::HashMap;
use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::io::Write;
use zstd::bulk::Compressor;

/// The zstd level.
const LEVEL: i32 = 1;
const ZEROS: [u8; PAGE as usize] = [0; PAGE as usize];

/// Fails if data that was put must not be used.
pub type Condition = Box<dyn FnOnce() -> io::Result<()> + Send>;

/// A checkpoint that is being written.
pub struct Writer {
    to: Box<dyn Write + Send>,
    header: FileHeader,
    position: u64,
    compressor: Compressor<'static>,
    /// The entries of the [`index`].
    index: Vec<u8>,
    baseline: Baseline,
    is_in_series: bool,
    /// The unwritten pages of each window by offset, and the windows by age.
    cache: HashMap<Key, BTreeMap<u64, Vec<u8>>>,
    queue: VecDeque<Key>,
    cached_bytes: u64,
    capacity: u64,
    is_urgent: bool,
    conditions: Vec<Condition>,
}

impl fmt::Debug for Writer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.header.fmt(f)
    }
}

fn too_large() -> io::Error {
    io::Error::other("the checkpoint exceeds the limits of its format")
}

impl Writer {
    /// Begins a checkpoint with a cache of `capacity` bytes. With a `baseline` it is the next of that chain.
    pub fn new(
        mut to: Box<dyn Write + Send>,
        id: MigrationId,
        baseline: Option<Baseline>,
        capacity: u64,
    ) -> io::Result<Self> {
        let header = FileHeader {
            id,
            parent: baseline.as_ref().and_then(|own| own.last),
        };
        to.write_all(&header.encode())?;
        Ok(Self {
            to,
            header,
            position: format::FILE_HEADER as u64,
            compressor: Compressor::new(LEVEL)?,
            index: Vec::new(),
            is_in_series: baseline.is_some(),
            baseline: baseline.unwrap_or_default(),
            cache: HashMap::new(),
            queue: VecDeque::new(),
            cached_bytes: 0,
            capacity,
            is_urgent: false,
            conditions: Vec::new(),
        })
    }

    /// From here on pages are only copied, into the half of the cache that was kept free for the freeze.
    pub fn hurry(&mut self) {
        self.is_urgent = true;
    }

    /// Makes [`Self::finish`], which follows the thaw, fail unless `condition` holds then.
    pub fn require(&mut self, condition: Condition) {
        self.conditions.push(condition);
    }

    /// Adds or replaces pages. `start` must be aligned, and a short last page is padded with zeros.
    pub fn put(&mut self, object: Object, start: u64, bytes: &[u8]) -> io::Result<()> {
        for (offset, page) in (start..)
            .step_by(PAGE as usize)
            .zip(bytes.chunks(PAGE as usize))
        {
            let page = [page, &ZEROS[page.len()..]].concat();
            let key = (object, offset - offset % WINDOW);
            let older = if !self.is_urgent && self.baseline.has(object, offset, &page) {
                self.cache
                    .get_mut(&key)
                    .and_then(|pages| pages.remove(&offset))
            } else {
                self.cached_bytes += PAGE;
                let pages = self.cache.entry(key).or_insert_with(|| {
                    self.queue.push_back(key);
                    BTreeMap::new()
                });
                pages.insert(offset, page)
            };
            self.cached_bytes -= older.map_or(0, |_| PAGE);
        }
        let most = if self.is_urgent {
            self.capacity
        } else {
            self.capacity / 2
        };
        while self.cached_bytes > most {
            self.evict(|_, _| true)?;
        }
        Ok(())
    }

    /// Writes the pages of the oldest window that are needed and have changed.
    fn evict(&mut self, is_needed: impl Fn(Object, u64) -> bool) -> io::Result<()> {
        let oldest = self
            .queue
            .pop_front()
            .and_then(|key| self.cache.remove_entry(&key));
        let (key @ (object, _), pages) = oldest.ok_or(io::ErrorKind::NotFound)?;
        self.cached_bytes -= pages.len() as u64 * PAGE;
        // A file that has changed is read again in whole.
        let compares = self.is_in_series || object.is_file();
        let mut header = DataHeader {
            key,
            present: 0,
            stored: 0,
        };
        let mut plain = Vec::with_capacity(pages.len() * PAGE as usize);
        for (offset, page) in pages {
            if !is_needed(object, offset)
                || (compares && !self.baseline.update(object, offset, &page))
            {
                continue;
            }
            let bit = 1 << (offset % WINDOW / PAGE);
            header.present |= bit;
            if page != ZEROS {
                header.stored |= bit;
                plain.extend(page);
            }
        }
        if header.present == 0 {
            return Ok(());
        }
        self.baseline.frames += 1;
        let body = [header.encode(), self.compressor.compress(&plain)?].concat();
        self.frame(format::DATA, &body)
    }

    fn frame(&mut self, kind: u32, body: &[u8]) -> io::Result<()> {
        if body.len() as u64 > format::MAX_SECTION || self.baseline.frames > format::MAX_FRAMES {
            return Err(too_large());
        }
        let checksum = self.header.checksum(self.position, body).to_le_bytes();
        let words = [kind, body.len() as u32].map(u32::to_le_bytes);
        let header = [words.as_flattened(), &checksum].concat();
        self.to.write_all(&header)?;
        if kind == format::DATA {
            self.index
                .extend(header.iter().chain(body).take(index::ENTRY));
        }
        self.position += (format::FRAME_HEADER + body.len()) as u64;
        self.to.write_all(body)
    }

    /// Ends the checkpoint. Returns its size, and the baseline for the next of its series.
    pub fn finish(mut self, description: &Description) -> io::Result<(u64, Baseline)> {
        let Description {
            summary,
            records,
            container,
            extents,
        } = description;
        self.conditions.drain(..).try_for_each(|holds| holds())?;
        let is_needed = |object, offset| {
            let all = extents.get(&object).map_or(&[][..], Vec::as_slice);
            let next = all.get(all.partition_point(|one| one.end <= offset));
            next.is_some_and(|one| one.start < offset + PAGE)
        };
        while !self.queue.is_empty() {
            self.evict(is_needed)?;
        }
        let has_index = self.position >= index::MIN_DATA;
        let sections = [
            summary,
            records,
            container,
            &format::encode_extents(extents),
        ];
        for (kind, plain) in format::SECTIONS.into_iter().zip(sections) {
            if plain.len() as u64 > format::MAX_SECTION {
                return Err(too_large());
            }
            let mut body = self.compressor.compress(plain)?;
            if has_index && format::SECTIONS.last() == Some(&kind) {
                let index = index::encode(&self.index, self.position);
                // Beyond about 1 TiB it does not fit, and a restore verifies the whole file first.
                if (body.len() + index.len()) as u64 <= format::MAX_SECTION {
                    body.extend(index);
                }
            }
            self.frame(kind, &body)?;
        }
        self.to.flush()?;
        self.baseline.last = Some(self.header.id);
        self.baseline.sizes.push(self.position);
        Ok((self.position, self.baseline))
    }
}
