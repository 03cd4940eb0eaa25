// SPDX-License-Identifier: GPL-2.0
//! Captures ghost files and sends their data: anonymous shared memory, memfds and deleted files.

use pmig_files::blocks;
use pmig_files::held;
use pmig_files::held::open_again;
use pmig_files::held::HeldFile;
use pmig_files::stream::header;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::credentials::assume_user;
use pmig_image::error::io;
use pmig_image::error::CaptureError;
use pmig_image::file::OpenFile;
use pmig_image::hugetlb::HugetlbImage;
use pmig_image::ranges;
use pmig_image::tree::Tree;
use pmig_image::tree::Uses;
use pmig_sys::file;
use pmig_sys::process;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use pmig_wire::ghost_files::Contents;
use pmig_wire::ghost_files::CONTENTS_HUNG_UP;
use pmig_wire::ghost_files::CONTENTS_UNLINKED;
use pmig_wire::mm::vma;
use pmig_wire::pages::HOLE_MAGIC;
use pmig_wire::PAGE_SIZE;
use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::collections::HashSet;
use std::fs::File;
use std::io::Write;
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use zerocopy::FromZeros;
use zerocopy::IntoBytes;

/// Bytes per read.
const PIECE: usize = 1 << 20;

/// A file of a frozen process whose data is sent.
#[derive(Debug)]
pub struct Content {
    id: u32,
    pub file: File,
    /// Where it has data, and what of that is to be sent.
    pub extents: Vec<Range<u64>>,
    pub parts: Vec<Range<u64>>,
    /// Where the destination may have pre-copied data that the file has lost.
    holes: Vec<Range<u64>>,
    length: u64,
    is_memory: bool,
    /// Its huge page size in bytes, if it is on hugetlbfs.
    huge_page: Option<u64>,
}

impl Content {
    pub fn id(&self) -> u32 {
        self.id
    }

    /// Leaves out the `clean` ranges of a pre-copied file.
    pub fn exclude(&mut self, clean: impl FnOnce(&File) -> Vec<Range<u64>>) {
        self.holes = ranges::subtract(std::slice::from_ref(&(0..self.length)), &self.parts);
        self.parts = ranges::subtract(&self.parts, &clean(&self.file));
    }

    /// Returns how many bytes of the destination's memory it needs. Huge pages come from a separate pool and do not
    /// count.
    pub fn memory(&self) -> u64 {
        match self.is_memory && self.huge_page.is_none() {
            true => self.size(),
            false => 0,
        }
    }

    /// Returns the size of its data in bytes, excluding holes.
    pub fn size(&self) -> u64 {
        let length = |part: &Range<u64>| part.end.saturating_sub(part.start);
        self.parts.iter().map(length).fold(0, u64::saturating_add)
    }

    /// Sends the file's data. Returns the number of bytes sent.
    pub fn send(&self, to: &mut dyn Write) -> std::io::Result<u64> {
        let mut buffer = vec![0; PIECE];
        let mut total = 0;
        // The dirty pages of a pre-copied file are many small parts.
        let mut to = std::io::BufWriter::with_capacity(PIECE / 8, to);
        for hole in &self.holes {
            let mut header = header(self.id, hole.start, hole.end - hole.start);
            header.magic.set(HOLE_MAGIC);
            to.write_all(header.as_bytes())?;
        }
        for part in &self.parts {
            let mut at = part.start;
            while at < part.end {
                let most = usize::try_from(part.end - at).unwrap_or(PIECE).min(PIECE);
                let piece = buffer.get_mut(..most).unwrap_or_default();
                self.file.read_exact_at(piece, at)?;
                let piece = self.needed(piece, at);
                if !piece.is_empty() {
                    let length = piece.len() as u64;
                    to.write_all(header(self.id, at, length).as_bytes())?;
                    to.write_all(piece)?;
                    total += length;
                }
                at += most as u64;
            }
        }
        to.flush().map(|()| total)
    }

    /// Returns the part of the chunk at `offset` that must be sent. Of zeros in huge pages, only the start of each page
    /// is sent: the destination zeroes new pages anyway, but must allocate the same ones.
    fn needed<'a>(&self, piece: &'a [u8], offset: u64) -> &'a [u8] {
        let Some(size) = self.huge_page.filter(|_| is_zero(piece)) else {
            return piece;
        };
        let length = match offset % size {
            0 => piece.len().min(PAGE_SIZE as usize),
            _ => 0,
        };
        piece.get(..length).unwrap_or_default()
    }
}

/// Returns whether all bytes are zero: the first is, and each equals its predecessor.
fn is_zero(bytes: &[u8]) -> bool {
    match bytes.split_first() {
        Some((first, rest)) => *first == 0 && bytes.get(..rest.len()) == Some(rest),
        None => true,
    }
}

/// Adds a `Contents` record for each ghost file. A survey does not open the files.
pub(crate) fn describe(tree: &mut Tree, capture_mode: CaptureMode) -> Result<(), CaptureError> {
    let mut all = Vec::new();
    {
        let (uses, places) = (LazyCell::new(|| tree.uses()), held::places(tree));
        for group in tree.made() {
            let Some((of, link)) = link_of(tree, &uses, &places, &group) else {
                continue;
            };
            let what = || format!("inspect {}", of.display());
            let found = HeldFile::open(of, &link).and_then(|held| Ok((held.status()?, held)));
            let Some((status, held)) =
                held::unless_closed(found, capture_mode).map_err(io(what()))?
            else {
                continue;
            };
            let mut record = Contents::new_zeroed();
            record.file.set(of.id());
            record.uid.set(status.uid);
            record.gid.set(status.gid);
            record.atime_seconds.set(status.atime_seconds);
            record.atime_nanoseconds.set(status.atime_nanoseconds);
            if capture_mode == CaptureMode::Running {
                record.bytes.set(status.allocated.min(status.size));
            } else if of.kind() == FileKind::Fifo {
                // Opening a FIFO would wake blocked openers.
                if has_hung_up(&uses, &group)? {
                    record.flags.set(CONTENTS_HUNG_UP);
                }
            } else if of.kind() != FileKind::Directory {
                let file = held.reopen().map_err(io(what()))?;
                if of.is_memory_file() {
                    let seals = file::seals(file.as_fd()).map_err(io(what()))?;
                    record.seals.set(seals);
                }
                record.bytes.set(content(tree, of, file)?.size());
            }
            if of.is_unlinked_node() {
                record.flags.set(record.flags.get() | CONTENTS_UNLINKED);
            }
            all.push(record);
        }
    }
    tree.contents.extend(all);
    tree.contents.sort_by_key(|one| one.file.get());
    Ok(())
}

/// Returns whether readers of a FIFO see `POLLHUP` because its writers have closed it.
fn has_hung_up(uses: &Uses<'_>, group: &[&OpenFile]) -> Result<bool, CaptureError> {
    for of in group.iter().filter(|of| of.has(open::READ)) {
        let Some(holder) = uses.descriptors(of.id()).first() else {
            continue;
        };
        let what = || format!("inspect {}", of.display());
        let pipe = process::copy_descriptor(holder.name()).map_err(io(what()))?;
        if file::has_hung_up(pipe.as_fd()).map_err(io(what()))? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the first open file of `group` that has a procfs link, and that link.
pub(crate) fn link_of<'a>(
    tree: &Tree,
    uses: &Uses<'_>,
    places: &BTreeMap<u32, (u32, &'static str)>,
    group: &[&'a OpenFile],
) -> Option<(&'a OpenFile, String)> {
    let mut all = group.iter();
    all.find_map(|of| Some((*of, held::link(tree, uses, places, of)?)))
}

/// Returns one open file of each inode whose data is sent.
pub fn travelling<'a>(tree: &'a Tree, uses: &Uses<'_>) -> Vec<&'a OpenFile> {
    let is_anonymous = |of: &OpenFile| {
        let mut views = uses.vmas(of.id()).iter();
        of.kind() == FileKind::Memfd
            && views.any(|(_, one)| one.flags.get() & vma::SHARED_ANONYMOUS != 0)
    };
    let is_made = |of: &OpenFile| {
        let has_data = !matches!(of.kind(), FileKind::Fifo | FileKind::Directory);
        has_data && of.is_made() && tree.contents(of.id()).is_some()
    };
    let mut seen = HashSet::new();
    let travels = |of: &&OpenFile| {
        let is_shared = is_anonymous(of) || tree.segment_of(of).is_some();
        (is_made(of) || (is_shared && !of.is_memory_file())) && seen.insert(of.object())
    };
    tree.files.iter().filter(travels).collect()
}

/// Returns the ghost files and shared memory objects whose data must be sent.
pub fn contents(tree: &Tree) -> Result<Vec<Content>, CaptureError> {
    let _user = assume_user(tree)?;
    let (uses, places) = (LazyCell::new(|| tree.uses()), held::places(tree));
    let mut contents = Vec::new();
    for of in travelling(tree, &uses) {
        if let Some(link) = held::link(tree, &uses, &places, of) {
            contents.push(content(tree, of, open_again(of, &link)?)?);
        }
    }
    Ok(contents)
}

/// Locates the data of a file.
fn content(tree: &Tree, of: &OpenFile, file: File) -> Result<Content, CaptureError> {
    let huge = tree.huge_file(of.id());
    let parts = match huge {
        // hugetlbfs does not report holes through `SEEK_HOLE`.
        Some(huge) => {
            let size = of.file.size.get();
            let ranges = huge.ranges.iter();
            let ranges = ranges.map(|one| one.start.get().min(size)..one.end.get().min(size));
            ranges.filter(|part| !part.is_empty()).collect()
        }
        None => parts(of, &file)?,
    };
    Ok(Content {
        id: of.id(),
        file,
        extents: parts.clone(),
        parts,
        holes: Vec::new(),
        length: of.file.size.get(),
        is_memory: of.kind() == FileKind::Memfd,
        huge_page: huge.map(HugetlbImage::page_size),
    })
}

/// Returns the data extents of a file.
fn parts(of: &OpenFile, file: &File) -> Result<Vec<Range<u64>>, CaptureError> {
    let what = format!("find the data extents of {}", of.display());
    blocks::parts(file, u64::MAX).map_err(io(what))
}
