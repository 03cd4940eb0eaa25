// SPDX-License-Identifier: GPL-2.0
//! Receives and stores the pre-copied pages that are not [staged](crate::staging). Pages are kept in
//! sparse files, at offsets derived from their addresses, until it is known which of them are still valid.

use nix::fcntl::fallocate;
use nix::fcntl::FallocateFlags;
use nix::sys::sendfile::sendfile64;
use pmig_checkpoint::format::Object;
use pmig_checkpoint::reader::Checkpoint;
use pmig_host::error::VesselError;
use pmig_image::ranges;
use pmig_sys::memory;
use pmig_sys::procfs::system::available_memory;
use pmig_sys::sync::lock;
use pmig_wire::pages::PageHeader;
use pmig_wire::pages::PageRange;
use pmig_wire::pages::MAX_PAGES;
use pmig_wire::pages::PAGE_MAGIC;
use pmig_wire::PAGE_SIZE;
use std::collections::hash_map::Entry;
use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::io::Read;
use std::io::Write;
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::MutexGuard;
use std::thread;
use zerocopy::FromZeros;
use zerocopy::IntoBytes;

/// Available memory is checked each time a stream has delivered this many bytes.
const MEMORY_CHECK_INTERVAL: u64 = 16 << 20;
/// Memory to leave available for the rest of the host, in bytes.
const RESERVE: u64 = 64 << 20;
/// Maximum number of backing files.
const MAX_FILES: usize = 4096;
/// Maximum payload of one frame, in bytes.
const MAX_FRAME_BYTES: u64 = MAX_PAGES as u64 * PAGE_SIZE;
/// Unit of `st_blocks` (`stat(2)`), in bytes.
const BLOCK: u64 = 512;
/// End of the user address space, with either 4-level or 5-level page tables.
const END: u64 = 1 << 56;

/// Size of the address range that one backing file covers. A file cannot be as large as an address space (ext4 allows
/// 16 TiB).
const REGION: u64 = 1 << 38;

/// Identifies a backing file: the PID on the source and the index of the address region.
pub type Region = (u32, u32);

/// Splits an address range at region boundaries. Yields the region and the file offsets of each part.
pub(crate) fn regions(
    pid: u32,
    range: &Range<u64>,
) -> impl Iterator<Item = (Region, Range<u64>)> + use<> {
    let (mut start, last) = (range.start, range.end);
    std::iter::from_fn(move || {
        let (number, offset) = (start / REGION, start % REGION);
        let length = last.checked_sub(start).filter(|left| *left > 0)?;
        let end = REGION.min(offset.saturating_add(length));
        start = start.saturating_add(end - offset);
        Some(((pid, number as u32), offset..end))
    })
}

/// Pre-copied pages of a process tree.
#[derive(Debug, Default)]
pub struct PrecopiedPages {
    files: HashMap<Region, File>,
    /// What staging vessels have taken, by PID. These holes must not be read as zeros.
    taken: HashMap<u32, Vec<Range<u64>>>,
    /// The checkpoint that has the pages instead.
    pub(crate) checkpoint: Option<Arc<Checkpoint>>,
}

/// Receives pre-copied pages from several streams concurrently. Discards all pages if memory runs out.
#[derive(Debug)]
pub struct PrecopyReceiver {
    store: Mutex<Option<PrecopiedPages>>,
    most: u64,
}

fn invalid_data(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}

impl PrecopiedPages {
    /// Creates a store from existing backing files.
    pub fn of(files: Vec<(Region, File)>) -> Self {
        Self {
            files: files.into_iter().collect(),
            ..Self::default()
        }
    }

    /// Creates a store that reads a checkpoint.
    pub fn in_checkpoint(checkpoint: Arc<Checkpoint>) -> Self {
        Self {
            checkpoint: Some(checkpoint),
            ..Self::default()
        }
    }

    /// Returns whether there are no backing files.
    pub fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    /// Returns the backing files.
    pub fn files(&self) -> impl Iterator<Item = (Region, &File)> {
        self.files.iter().map(|(region, file)| (*region, file))
    }

    /// Yields the files that have `pages` of a process, each with its part.
    fn parts(
        &self,
        pid: u32,
        pages: &Range<u64>,
    ) -> impl Iterator<Item = io::Result<(&File, Range<u64>)>> {
        let taken = self.taken.get(&pid).map_or(&[][..], Vec::as_slice);
        let is_whole = ranges::clip(taken, pages).next().is_none();
        regions(pid, pages).map(move |(region, part)| {
            let file = self.files.get(&region).filter(|_| is_whole);
            let file = file.ok_or_else(|| invalid_data("the pages were not pre-copied"))?;
            Ok((file, part))
        })
    }

    /// Reads pages of a process.
    pub fn read(&self, pid: u32, pages: &Range<u64>) -> io::Result<Vec<u8>> {
        if let Some(checkpoint) = &self.checkpoint {
            return Ok(checkpoint.read(Object::memory(pid), pages)?);
        }
        let mut bytes = vec![0; pages.end.saturating_sub(pages.start) as usize];
        let mut rest = bytes.as_mut_slice();
        for found in self.parts(pid, pages) {
            let (file, part) = found?;
            let (own, next) = rest.split_at_mut((part.end - part.start) as usize);
            file.read_exact_at(own, part.start)?;
            rest = next;
        }
        Ok(bytes)
    }

    /// Frees pages that are no longer needed by punching holes.
    pub(crate) fn free(&self, pid: u32, pages: &Range<u64>) {
        let how = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
        for (region, part) in regions(pid, pages) {
            let length = (part.end - part.start) as i64;
            let file = self.files.get(&region);
            let freed = file.map(|file| fallocate(file, how, part.start as i64, length));
            if let Some(Err(error)) = freed {
                tracing::debug!(%error, "cannot free pre-copied pages");
            }
        }
    }

    /// Frees the `mappings` that the staging vessel of a process has got. Reading them fails until they are stored again.
    pub(crate) fn give_up(&mut self, pid: u32, mappings: Vec<Range<u64>>) {
        mappings.iter().for_each(|pages| self.free(pid, pages));
        let taken = self.taken.entry(pid).or_default();
        *taken = ranges::join([std::mem::take(taken), mappings].concat());
    }

    /// Returns whether this host has memory for `bytes` of pre-copied pages, which exist twice until the processes run.
    pub fn has_room(bytes: u64) -> bool {
        let needed = bytes.saturating_mul(2).saturating_add(RESERVE);
        available_memory().is_some_and(|free| free > needed)
    }

    /// Returns whether the stored pages take at most `most` bytes and there is memory for a second copy of them.
    pub fn fits(&self, most: u64) -> bool {
        let held = self.files.values().flat_map(File::metadata);
        let held: u64 = held.map(|status| status.blocks() * BLOCK).sum();
        held <= most && available_memory().is_some_and(|free| free > held + RESERVE)
    }

    /// Stores pages of a process.
    pub fn keep(&mut self, pid: u32, bytes: &[u8], address: u64) -> io::Result<()> {
        let (mut rest, pages) = (bytes, address..address.saturating_add(bytes.len() as u64));
        if let Some(taken) = self.taken.get_mut(&pid)
            && ranges::clip(taken, &pages).next().is_some()
        {
            *taken = ranges::subtract(taken, std::slice::from_ref(&pages));
        }
        for (region, part) in regions(pid, &pages) {
            let count = self.files.len();
            let file = match self.files.entry(region) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(_) if count >= MAX_FILES => {
                    return Err(io::ErrorKind::StorageFull.into())
                }
                Entry::Vacant(place) => place.insert(memory::memfd(c"pmig-ahead", false)?.into()),
            };
            let (own, next) = rest.split_at((part.end - part.start) as usize);
            file.write_all_at(own, part.start)?;
            rest = next;
        }
        Ok(())
    }

    /// Streams pages of a process to `receive` through a socket pair.
    pub fn give<T>(
        &self,
        pid: u32,
        pages: &[PageRange],
        receive: impl FnOnce(&UnixStream) -> T,
    ) -> Result<T, VesselError> {
        let failed = || VesselError::agent("load pre-copied pages into a process");
        let (there, here) = UnixStream::pair().map_err(failed())?;
        thread::scope(|scope| {
            let feeder = scope.spawn(move || self.feed(pid, pages, &here));
            let received = receive(&there);
            // Closing the socket unblocks the feeder.
            drop(there);
            let fed = feeder.join();
            let fed = fed.unwrap_or_else(|_| Err(io::Error::other("the feeder thread panicked")));
            fed.map_err(failed())?;
            Ok(received)
        })
    }

    fn feed(&self, pid: u32, pages: &[PageRange], mut to: &UnixStream) -> io::Result<()> {
        for range in pages.iter().map(ranges::range) {
            for start in range.clone().step_by(MAX_FRAME_BYTES as usize) {
                let end = range.end.min(start.saturating_add(MAX_FRAME_BYTES));
                let count = (end - start) / PAGE_SIZE;
                to.write_all(PageHeader::new(start, count as u32).as_bytes())?;
                if self.checkpoint.is_some() {
                    to.write_all(&self.read(pid, &(start..end))?)?;
                    continue;
                }
                for found in self.parts(pid, &(start..end)) {
                    let (file, part) = found?;
                    send(file, part, to)?;
                }
            }
        }
        to.write_all(PageHeader::new(0, 0).as_bytes())
    }
}

impl PrecopyReceiver {
    /// Creates a receiver that adds to the pages in `there`, up to `most` bytes in total if memory allows.
    pub fn new(there: PrecopiedPages, most: u64) -> Self {
        Self {
            store: Mutex::new(Some(there)),
            most,
        }
    }

    /// Locks the pages; `None` once they are discarded.
    pub fn store(&self) -> MutexGuard<'_, Option<PrecopiedPages>> {
        lock(&self.store)
    }

    /// Returns the received pages, or `None` if they were discarded for lack of memory.
    pub fn finish(&self) -> Option<PrecopiedPages> {
        self.store().take()
    }

    /// Receives one stream to its end. Returns the number of pages.
    pub fn receive(&self, from: &mut dyn Read) -> io::Result<u64> {
        let mut count = 0;
        let mut buffer = vec![0; MAX_FRAME_BYTES as usize];
        let mut current_pid = None;
        loop {
            let mut header = PageHeader::new_zeroed();
            from.read_exact(header.as_mut_bytes())?;
            let (address, pages) = (header.address.get(), header.pages.get());
            let length = u64::from(pages) * PAGE_SIZE;
            let is_known = header.magic.get() == PAGE_MAGIC && pages <= MAX_PAGES;
            if !is_known || address.saturating_add(length) > END {
                return Err(invalid_data("invalid frame header in the stream"));
            }
            if pages == 0 {
                match u32::try_from(address) {
                    Ok(0) => return Ok(count),
                    pid => {
                        current_pid =
                            Some(pid.map_err(|_| invalid_data("invalid PID in the page stream"))?)
                    }
                }
                continue;
            }
            let pid = current_pid.filter(|_| address % PAGE_SIZE == 0);
            let pid =
                pid.ok_or_else(|| invalid_data("pages without a PID or at an unaligned address"))?;
            let bytes = buffer.get_mut(..length as usize).unwrap_or_default();
            from.read_exact(bytes)?;
            count += u64::from(pages);
            let is_due = count * PAGE_SIZE % MEMORY_CHECK_INTERVAL < length;
            // The stream must be drained even after the store was discarded.
            self.store().take_if(|store| {
                is_due && !store.fits(self.most) || store.keep(pid, bytes, address).is_err()
            });
        }
    }
}

/// Sends part of a file with `sendfile`, without copying its pages.
fn send(file: &File, part: Range<u64>, to: &UnixStream) -> io::Result<()> {
    let mut at = part.start;
    while at < part.end {
        let (mut offset, length) = (at as i64, (part.end - at) as usize);
        let sent = sendfile64(to.as_fd(), file.as_fd(), Some(&mut offset), length)?;
        if sent == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        at += sent as u64;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stream(parts: &[(u64, &[u8])]) -> Vec<u8> {
        let part = |(address, bytes): &(u64, &[u8])| {
            let pages = bytes.len() as u64 / PAGE_SIZE;
            [PageHeader::new(*address, pages as u32).as_bytes(), bytes].concat()
        };
        parts.iter().flat_map(part).collect()
    }

    #[test]
    fn a_later_page_replaces_an_earlier_one() {
        let page = |byte: u8| vec![byte; PAGE_SIZE as usize];
        let two = [page(1), page(2)].concat();
        let all = [
            (7, &b""[..]),
            (0x5000, &two),
            (9, b""),
            (0x5000, &page(3)),
            (7, b""),
            (0x6000, &page(4)),
            (0, b""),
        ];
        let intake = PrecopyReceiver::new(PrecopiedPages::default(), u64::MAX);
        let received = intake.receive(&mut stream(&all).as_slice());
        assert_eq!(received.expect("received"), 4);
        let ahead = intake.finish().expect("room");
        let wanted = [PageRange {
            start: 0x5000.into(),
            end: 0x7000.into(),
        }];
        let read = |socket: &UnixStream| {
            let mut bytes = Vec::new();
            let mut socket = socket;
            socket.read_to_end(&mut bytes).expect("read");
            bytes
        };
        let given = ahead.give(7, &wanted, read).expect("given");
        let expected = [page(1), page(4)].concat();
        assert!(given == stream(&[(0x5000, &expected), (0, b"")]));
        assert!(ahead.give(8, &wanted, read).is_err());
    }

    #[test]
    fn pages_that_were_given_up_are_not_read_as_zeros() {
        let (mut ahead, page) = (PrecopiedPages::default(), |n| n * PAGE_SIZE);
        let ones = vec![1; page(4) as usize];
        ahead.keep(7, &ones, 0).expect("kept");
        ahead.give_up(7, vec![page(0)..page(1), page(1)..page(3)]);
        ahead.keep(7, &ones[..page(1) as usize], 0).expect("kept");
        let read = |n| ahead.read(7, &(page(n)..page(n + 1)));
        let found = [0, 1, 2, 3].map(|n| read(n).map(|bytes| bytes[0]).map_err(|e| e.kind()));
        let missing = Err(io::ErrorKind::InvalidData);
        assert_eq!(found, [Ok(1), missing, missing, Ok(1)]);
        let drain = |mut socket: &UnixStream| io::copy(&mut socket, &mut io::sink());
        let given = ahead.give(7, &[ranges::wire(&(0..page(4)))], drain);
        let error = given.map(drop).expect_err("a hole").to_string();
        assert!(error.contains("not pre-copied"), "{error}");
    }

    #[test]
    fn pages_over_the_limit_are_discarded() {
        let pages = vec![1; MAX_FRAME_BYTES as usize];
        let mut all = vec![(7, &b""[..])];
        all.extend(
            (0..MEMORY_CHECK_INTERVAL)
                .step_by(pages.len())
                .map(|address| (address, &pages[..])),
        );
        all.push((0, b""));
        for (most, is_kept) in [
            (MEMORY_CHECK_INTERVAL, true),
            (MEMORY_CHECK_INTERVAL / 2, false),
        ] {
            let intake = PrecopyReceiver::new(PrecopiedPages::default(), most);
            intake
                .receive(&mut stream(&all).as_slice())
                .expect("received");
            assert_eq!(intake.finish().is_some(), is_kept);
        }
    }

    #[test]
    fn no_file_is_as_long_as_an_address_space() {
        let cut = |range: Range<u64>| regions(7, &range).collect::<Vec<_>>();
        assert_eq!(cut(5..5), []);
        assert_eq!(cut(REGION - 1..REGION), [((7, 0), REGION - 1..REGION)]);
        let two = [((7, 1), REGION - 2..REGION), ((7, 2), 0..3)];
        assert_eq!(cut(2 * REGION - 2..2 * REGION + 3), two);
        let mut ahead = PrecopiedPages::default();
        let (start, pages) = (REGION - PAGE_SIZE, 2 * PAGE_SIZE);
        let bytes: Vec<u8> = (0..pages).map(|place| (place / 64) as u8).collect();
        ahead.keep(7, &bytes, start).expect("kept");
        assert!(ahead.read(7, &(start..start + pages)).expect("read") == bytes);
    }

    #[test]
    fn malformed_streams_are_refused() {
        let page = vec![0; PAGE_SIZE as usize];
        for all in [
            &[(0x5000, page.as_slice())][..],
            &[(7, b""), (0x5001, &page)],
            &[(7, b""), (END, &page)],
            &[(7, b"")],
        ] {
            let received = PrecopyReceiver::new(PrecopiedPages::default(), u64::MAX)
                .receive(&mut stream(all).as_slice());
            assert!(received.is_err());
        }
        let garbage = [7; 64];
        assert!(PrecopyReceiver::new(PrecopiedPages::default(), u64::MAX)
            .receive(&mut garbage.as_slice())
            .is_err());
    }
}
