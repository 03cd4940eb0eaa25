// SPDX-License-Identifier: GPL-2.0
//! Skips pages that the destination already has. The destination sends a stream of page digests ([`pmig_wire::pages`]),
//! and the source compares them with the current memory.

use crate::postcopy::request::ProcessMemory;
use pmig_image::limits::ADDRESS_END;
use pmig_image::ranges;
use pmig_wire::pages::PageHeader;
use pmig_wire::pages::PageRange;
use pmig_wire::pages::DIGEST;
use pmig_wire::pages::MAX_PAGES;
use pmig_wire::pages::PAGE_MAGIC;
use pmig_wire::PAGE_SIZE;
use std::collections::HashMap;
use std::io;
use std::io::Read;
use std::io::Write;
use std::ops::Range;
use zerocopy::FromZeros;
use zerocopy::IntoBytes;

/// Sends the digests of at most [`MAX_PAGES`] pages of the process that was last named in the stream.
pub(crate) fn send_digests(to: &mut dyn Write, start: u64, pages: &[u8]) -> io::Result<()> {
    let pages = pages.chunks(PAGE_SIZE as usize);
    let header = PageHeader::new(start, pages.len() as u32);
    let mut frame = header.as_bytes().to_vec();
    pages.for_each(|page| frame.extend(blake3::hash(page).as_bytes()));
    to.write_all(&frame)
}

/// The result of comparing the destination's digests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DigestTotals {
    /// Bytes of memory that the destination already has.
    pub memory: u64,
    /// Bytes of the digest stream.
    pub heard: u64,
}

/// Reads the destination's digest stream to its end, and removes the unchanged pages from `wanted`, the ranges about to
/// be sent. The processes may be running: dirty tracking catches later writes to these pages.
pub fn skip_unchanged_pages(
    from: &mut dyn Read,
    wanted: &mut [(u32, Vec<PageRange>)],
) -> io::Result<DigestTotals> {
    let invalid = |text: &str| io::Error::new(io::ErrorKind::InvalidData, text);
    let mut same: HashMap<u32, Vec<Range<u64>>> = HashMap::new();
    let mut digests = [0; MAX_PAGES as usize * DIGEST];
    let (mut current_pid, mut next, mut memory) = (0, 0, None);
    let mut heard = 0;
    loop {
        let mut header = PageHeader::new_zeroed();
        from.read_exact(header.as_mut_bytes())?;
        let (start, pages) = (header.address.get(), header.pages.get());
        if header.magic.get() != PAGE_MAGIC || pages > MAX_PAGES {
            return Err(invalid("invalid page header in the digest stream"));
        }
        heard += size_of::<PageHeader>() as u64;
        if pages == 0 {
            match u32::try_from(start) {
                Ok(0) => break,
                Ok(pid) if pid > current_pid => (current_pid, next) = (pid, 0),
                _ => return Err(invalid("PIDs in the digest stream are out of order")),
            }
            let is_wanted = wanted.iter().any(|(pid, _)| *pid == current_pid);
            memory = is_wanted
                .then(|| ProcessMemory::open(&[current_pid]).ok())
                .flatten();
            continue;
        }
        let end = start.saturating_add(u64::from(pages) * PAGE_SIZE);
        if current_pid == 0 || start < next || start % PAGE_SIZE != 0 || end > ADDRESS_END {
            return Err(invalid(
                "pages in the digest stream are invalid, out of order or have no process",
            ));
        }
        next = end;
        let digests = digests.get_mut(..pages as usize * DIGEST);
        let digests = digests.unwrap_or_default();
        from.read_exact(digests)?;
        heard += digests.len() as u64;
        let own = wanted.iter().find(|(pid, _)| *pid == current_pid);
        if let (Some(memory), Some((_, own))) = (&memory, own) {
            let same = same.entry(current_pid).or_default();
            for part in ranges::clip(own, &(start..end)) {
                let first = ((part.start - start) / PAGE_SIZE) as usize;
                let digests = digests.chunks(DIGEST).skip(first);
                same.extend(unchanged(memory, current_pid, part, digests));
            }
        }
    }
    let mut known = DigestTotals { memory: 0, heard };
    for (pid, own) in wanted {
        let same = ranges::join(same.remove(pid).unwrap_or_default());
        known.memory += same.iter().map(|part| part.end - part.start).sum::<u64>();
        let rest = ranges::subtract(own, &same);
        *own = rest.iter().map(ranges::wire).collect();
    }
    Ok(known)
}

/// Returns the pages in `part` of the process `pid` that match `digests`.
fn unchanged<'a>(
    memory: &ProcessMemory,
    pid: u32,
    part: Range<u64>,
    digests: impl Iterator<Item = &'a [u8]>,
) -> Vec<Range<u64>> {
    let mut bytes = vec![0; (part.end - part.start) as usize];
    if memory.read(pid, &mut bytes, part.start).is_err() {
        // The range has been unmapped.
        return Vec::new();
    }
    let pages = bytes.chunks(PAGE_SIZE as usize).zip(digests);
    let all = part.step_by(PAGE_SIZE as usize).zip(pages);
    let same = all.filter(|(_, (page, digest))| blake3::hash(page).as_slice() == *digest);
    same.map(|(start, _)| start..start + PAGE_SIZE).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: usize = PAGE_SIZE as usize;

    fn header(address: u64, pages: u32) -> Vec<u8> {
        PageHeader::new(address, pages).as_bytes().to_vec()
    }

    /// Applies `stream` to the range `own` of this process, and returns the ranges that remain to be sent.
    fn left(stream: &[u8], own: &Range<u64>) -> io::Result<(DigestTotals, Vec<Range<u64>>)> {
        let mut wanted = [(std::process::id(), vec![ranges::wire(own)])];
        let known = skip_unchanged_pages(&mut &*stream, &mut wanted)?;
        let left = wanted.iter().flat_map(|(_, own)| own);
        Ok((known, left.map(ranges::range).collect()))
    }

    #[test]
    fn only_unchanged_pages_are_skipped() {
        let bytes: Vec<u8> = (0..8 * PAGE).map(|index| (index / 99) as u8).collect();
        let first = bytes.as_ptr().align_offset(PAGE);
        let pages = &bytes[first..][..7 * PAGE];
        let start = pages.as_ptr() as u64;
        let at = |page: u64| start + page * PAGE_SIZE;
        let mut old = pages.to_vec();
        old[3 * PAGE + 5] ^= 1;
        let mut stream = header(std::process::id().into(), 0);
        // All but the last page, followed by a process that does not exist.
        send_digests(&mut stream, at(0), &old[..2 * PAGE]).expect("told");
        send_digests(&mut stream, at(2), &old[2 * PAGE..6 * PAGE]).expect("told");
        stream.extend(header(u32::MAX.into(), 0));
        send_digests(&mut stream, at(0), &old).expect("told");
        stream.extend(header(0, 0));
        // The first page is not wanted.
        let (known, left) = left(&stream, &(at(1)..at(7))).expect("heard");
        assert_eq!(left, [at(3)..at(4), at(6)..at(7)]);
        assert_eq!(
            (known.memory, known.heard),
            (4 * PAGE_SIZE, stream.len() as u64)
        );
    }

    #[test]
    fn malformed_streams_are_refused() {
        let own: u64 = std::process::id().into();
        let digest = vec![0; DIGEST];
        for parts in [
            &[vec![7; 64]][..],
            // Pages without a process.
            &[header(PAGE_SIZE, 1), digest.clone(), header(0, 0)],
            // A repeated, descending or invalid PID.
            &[header(own, 0), header(own, 0), header(0, 0)],
            &[header(own, 0), header(own - 1, 0), header(0, 0)],
            &[header(1 << 32, 0), header(0, 0)],
            // Unaligned, too many, repeated, and beyond the address space.
            &[header(own, 0), header(1, 1), digest.clone(), header(0, 0)],
            &[header(own, 0), header(0, MAX_PAGES + 1), digest.repeat(300)],
            &[
                header(own, 0),
                [header(0, 1), digest.clone()].concat().repeat(2),
                header(0, 0),
            ],
            &[
                header(own, 0),
                header(ADDRESS_END, 1),
                digest.clone(),
                header(0, 0),
            ],
            // No end marker.
            &[header(own, 0), header(0, 2), digest.clone()],
            &[header(own, 0)],
        ] {
            let heard = left(&parts.concat(), &(0..PAGE_SIZE));
            assert!(heard.is_err(), "{parts:?}");
        }
    }
}
