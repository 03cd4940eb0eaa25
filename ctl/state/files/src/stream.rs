// SPDX-License-Identifier: GPL-2.0
//! Receives the chunks of a file data stream, and writes them to their files.

use nix::errno::Errno;
use nix::fcntl::fallocate;
use nix::fcntl::FallocateFlags;
use pmig_host::error::VesselError;
use pmig_image::file::OpenFile;
use pmig_image::tree::Tree;
use pmig_sys::memory::SharedMemory;
use pmig_wire::pages::ContentHeader;
use pmig_wire::pages::CONTENT_MAGIC;
use pmig_wire::pages::HOLE_MAGIC;
use std::fs::File;
use std::io;
use std::io::Read;
use std::io::Write;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use zerocopy::FromZeros;
use zerocopy::IntoBytes;

/// Maximum size of one write, in bytes.
const CHUNK_SIZE: usize = 1 << 20;

fn invalid_stream(text: &'static str) -> VesselError {
    VesselError::Agent {
        what: "read the contents of files".to_owned(),
        source: io::Error::new(io::ErrorKind::InvalidData, text),
    }
}

/// Receives chunks until the stream ends. `file` returns the file to write to and its maximum size, and `reserve` is told
/// each range before it is written. Returns the number of bytes.
pub fn pieces(
    from: &mut dyn Read,
    tree: &Tree,
    reserve: impl Fn((&OpenFile, &File), Range<u64>) -> Result<(), VesselError>,
    file: impl Fn(&OpenFile) -> Option<(File, u64)>,
) -> Result<u64, VesselError> {
    let lost = || VesselError::agent("receive the contents of files");
    let mut buffer = Vec::new();
    let mut total = 0u64;
    // The chunks of one file are consecutive.
    let mut last: Option<(u32, File, u64)> = None;
    loop {
        let mut header = ContentHeader::new_zeroed();
        from.read_exact(header.as_mut_bytes()).map_err(lost())?;
        let magic = header.magic.get();
        if ![CONTENT_MAGIC, HOLE_MAGIC].contains(&magic) {
            return Err(invalid_stream("invalid frame header in the stream"));
        }
        let id = header.file.get();
        if id == 0 {
            return Ok(total);
        }
        // Allocated lazily: most processes have no such files, and faulting the buffer in takes time.
        buffer.resize(CHUNK_SIZE, 0);
        let of = tree.file(id);
        let of = of.ok_or_else(|| invalid_stream("contents for an unknown file"))?;
        if last.as_ref().is_none_or(|(known, ..)| *known != id) {
            let found = file(of)
                .ok_or_else(|| invalid_stream("contents for a file that is not transferred"))?;
            last = Some((id, found.0, found.1));
        }
        let Some((_, file, most)) = &last else {
            return Err(invalid_stream(
                "contents for a file that is not transferred",
            ));
        };
        let (offset, length) = (header.offset.get(), header.length.get());
        if offset.checked_add(length).is_none_or(|end| end > *most) {
            return Err(invalid_stream("contents beyond the end of the file"));
        }
        let filled = || VesselError::agent(format!("fill {}", of.display()));
        if magic == HOLE_MAGIC {
            punch(file, offset, length, &mut buffer).map_err(filled())?;
            continue;
        }
        reserve((of, file), offset..offset + length)?;
        let mut done = 0;
        while done < length {
            let size = usize::try_from(length - done)
                .unwrap_or(CHUNK_SIZE)
                .min(CHUNK_SIZE);
            let piece = buffer.get_mut(..size).unwrap_or_default();
            from.read_exact(piece).map_err(lost())?;
            let written = match tree.huge_file(id) {
                Some(huge) => write_huge(file, huge.page_size(), piece, offset + done),
                None => file.write_all_at(piece, offset + done),
            };
            written.map_err(filled())?;
            done += size as u64;
        }
        total = total.saturating_add(length);
    }
}

/// Writes to a hugetlbfs file through a mapping, since `write` is unsupported (hugetlbfs_write_begin(),
/// fs/hugetlbfs/inode.c).
fn write_huge(file: &File, page: u64, bytes: &[u8], offset: u64) -> io::Result<()> {
    let start = offset - offset % page;
    let end = offset.saturating_add(bytes.len() as u64);
    let length = end.next_multiple_of(page) - start;
    // Allocate first: a write fault without a free huge page raises `SIGBUS`.
    allocate(file, FallocateFlags::FALLOC_FL_KEEP_SIZE, start, length)?;
    let size = usize::try_from(length).map_err(io::Error::other)?;
    let view = SharedMemory::of_file(file.try_clone()?.into(), start, size)?;
    match view.write((offset - start) as usize, bytes) {
        true => Ok(()),
        false => Err(io::ErrorKind::InvalidInput.into()),
    }
}

/// Punches a hole, or writes zeros if the file system does not support holes.
fn punch(file: &File, offset: u64, length: u64, buffer: &mut [u8]) -> io::Result<()> {
    let end = offset.saturating_add(length).min(file.metadata()?.len());
    if offset >= end {
        return Ok(());
    }
    let flags = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
    match allocate(file, flags, offset, end - offset) {
        Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => {}
        other => return other,
    }
    buffer.fill(0);
    let mut start = offset;
    while start < end {
        let size = usize::try_from(end - start)
            .unwrap_or(CHUNK_SIZE)
            .min(buffer.len());
        file.write_all_at(buffer.get(..size).unwrap_or_default(), start)?;
        start += size as u64;
    }
    Ok(())
}

pub fn header(id: u32, offset: u64, length: u64) -> ContentHeader {
    ContentHeader {
        magic: CONTENT_MAGIC.into(),
        file: id.into(),
        offset: offset.into(),
        length: length.into(),
    }
}

/// Sends the terminator of the file data stream.
pub fn send_end(to: &mut dyn Write) -> std::io::Result<()> {
    to.write_all(header(0, 0, 0).as_bytes())
}

/// Calls `fallocate`, retrying on `EINTR`.
pub fn allocate(file: &File, flags: FallocateFlags, offset: u64, length: u64) -> io::Result<()> {
    let at = |number: u64| i64::try_from(number).map_err(io::Error::other);
    let (offset, length) = (at(offset)?, at(length)?);
    loop {
        match fallocate(file, flags, offset, length) {
            Err(Errno::EINTR) => {}
            other => return Ok(other?),
        }
    }
}
