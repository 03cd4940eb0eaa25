// SPDX-License-Identifier: GPL-2.0
//! Writes back only those bytes of a mapped page that the client has changed.
//!
//! A process at home may have written to the same page. So the server keeps each page as the client's page cache has got it,
//! as the base of a three-way merge. FUSE does not tell of `mmap`, so that goes for every file that is open with `O_RDWR`. Once
//! there are many pages it keeps only their digests, which detect a conflict but cannot resolve it.
//! Such a write-back fails with `EBUSY`. A page that is dirty across a reboot of this host is written whole.

use crate::protocol::Handle;
use crate::protocol::Outcome;
use crate::protocol::Request;
use crate::store::paths;
use crate::store::paths::Inode;
use crate::store::Done;
use crate::store::SessionId;
use crate::store::Store;
use nix::errno::Errno;
use nix::fcntl::fcntl;
use nix::fcntl::FcntlArg;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::collections::HashMap;
use std::fs::File;
use std::hash::DefaultHasher;
use std::hash::Hasher;
use std::io;
use std::num::NonZeroU32;
use std::ops::Range;
use std::os::unix::fs::FileExt;

const PAGE_SIZE: usize = 4096;
const PAGE: u64 = PAGE_SIZE as u64;
/// The most copies, of all files together.
const MAX_COPIES: usize = 4096;
/// The first pages of a locked file are copied even then. They hold SQLite's WAL index and LMDB's lock table.
const FIRST_PAGES: u64 = 64;
/// A page with more changed ranges is written by one call, unless it has changed at home too.
const MAX_RUNS: usize = 32;
/// So many digests are allocated together.
const GROUP: u64 = 64;

type Page = [u8; PAGE_SIZE];

/// The pages that a client has of a file, by their index. They are zero beyond its end.
#[derive(Debug, Default)]
pub(super) struct Base {
    /// Those with `O_RDWR`.
    handles: Vec<Handle>,
    copies: BTreeMap<u64, Box<Page>>,
    digests: BTreeMap<u64, Box<[Option<NonZeroU32>; GROUP as usize]>>,
}

pub(super) type Bases = HashMap<(SessionId, Inode), Base>;

fn digest(page: &[u8]) -> NonZeroU32 {
    let mut hasher = DefaultHasher::new();
    hasher.write(page);
    NonZeroU32::MIN | hasher.finish() as u32
}

fn read_page(file: &File, index: u64) -> io::Result<Page> {
    let mut page = [0; PAGE_SIZE];
    paths::read_at(file, &mut page, index * PAGE).map(|_| page)
}

/// Splits the `data` at `start` by pages. Returns the index of each, and the range and the bytes in it.
fn split(start: u64, data: &[u8]) -> impl Iterator<Item = (u64, Range<usize>, &[u8])> {
    let offset = (start % PAGE) as usize;
    let (first, rest) = data.split_at(data.len().min(PAGE_SIZE - offset));
    let parts = [(offset, first)]
        .into_iter()
        .chain(rest.chunks(PAGE_SIZE).map(|part| (0, part)));
    (start / PAGE..)
        .zip(parts)
        .map(|(index, (offset, part))| (index, offset..offset + part.len(), part))
}

/// Returns the ranges in which two slices of one length differ.
fn runs<'a>(old: &'a [u8], new: &'a [u8]) -> impl Iterator<Item = Range<usize>> + 'a {
    let mut end = 0;
    std::iter::from_fn(move || {
        let start = (end..new.len()).find(|at| old[*at] != new[*at])?;
        end = (start..new.len())
            .find(|at| old[*at] == new[*at])
            .unwrap_or(new.len());
        Some(start..end)
    })
}

impl Base {
    fn digest(&self, index: u64) -> Option<NonZeroU32> {
        self.digests.get(&(index / GROUP))?[(index % GROUP) as usize]
    }

    fn set_digest(&mut self, index: u64, page: &[u8]) {
        let group = self
            .digests
            .entry(index / GROUP)
            .or_insert_with(|| Box::new([None; GROUP as usize]));
        group[(index % GROUP) as usize] = Some(digest(page));
    }

    /// Notes what the client has read or written. `may_copy` is asked for each page that has no copy.
    fn note(
        &mut self,
        file: &File,
        start: u64,
        data: &[u8],
        mut may_copy: impl FnMut(u64) -> bool,
    ) -> io::Result<()> {
        for (index, range, part) in split(start, data) {
            if let Some(copy) = self.copies.get_mut(&index) {
                copy[range].copy_from_slice(part);
            } else if let Ok(page) = <&Page>::try_from(part) {
                match may_copy(index) {
                    true => drop(self.copies.insert(index, Box::new(*page))),
                    false => self.set_digest(index, page),
                }
            } else if self.digest(index).is_some() {
                self.set_digest(index, &read_page(file, index)?);
            }
        }
        Ok(())
    }

    /// Notes that the client has truncated or zeroed a range. Its kernel drops the pages within that.
    fn zero(&mut self, file: &File, range: Range<u64>) -> io::Result<()> {
        let within = range.start.div_ceil(PAGE)..range.end / PAGE;
        self.copies.retain(|index, _| !within.contains(index));
        for (group, digests) in self
            .digests
            .range_mut(range.start / PAGE / GROUP..=within.end / GROUP)
        {
            for (index, digest) in (group * GROUP..).zip(digests.iter_mut()) {
                digest.take_if(|_| within.contains(&index));
            }
        }
        for start in [range.start, range.start.max(within.end * PAGE)] {
            let length = (range.end - start).min(PAGE - start % PAGE);
            if (1..PAGE).contains(&length) {
                self.note(file, start, &[0; PAGE_SIZE][..length as usize], |_| false)?;
            }
        }
        Ok(())
    }

    /// Fails with `EBUSY` if a page cannot be merged. That one stays as it is.
    fn write_back(&mut self, file: &File, start: u64, data: &[u8]) -> io::Result<()> {
        let mut result = Ok(());
        for (index, range, new) in split(start, data) {
            let at = index * PAGE + range.start as u64;
            match (self.copies.get(&index), self.digest(index)) {
                (Some(copy), _) => {
                    let changed = || runs(&copy[range.clone()], new);
                    match changed().nth(MAX_RUNS).is_some() && read_page(file, index)? == **copy {
                        true => file.write_all_at(new, at)?,
                        false => changed().try_for_each(|run| {
                            file.write_all_at(&new[run.clone()], at + run.start as u64)
                        })?,
                    }
                }
                (None, Some(known)) if digest(&read_page(file, index)?) != known => {
                    // A large folio is written back whole, also the pages in it that nothing has stored to.
                    if digest(new) != known {
                        result = Err(Errno::EBUSY.into());
                    }
                    continue;
                }
                (None, _) => file.write_all_at(new, at)?,
            }
            self.note(file, at, new, |_| false)?;
        }
        result
    }
}

impl Store {
    /// Begins to follow the client's pages of a file, if it can store to a mapping through this handle.
    pub(super) fn add_base(
        &mut self,
        session: SessionId,
        handle: Handle,
        file: &File,
    ) -> io::Result<()> {
        if fcntl(file, FcntlArg::F_GETFL)? & libc::O_ACCMODE == libc::O_RDWR {
            self.bases
                .entry((session, paths::inode(file)?))
                .or_default()
                .handles
                .push(handle);
        }
        Ok(())
    }

    pub(super) fn remove_base(&mut self, session: SessionId, handle: Handle) {
        self.bases.retain(|(own, _), base| {
            base.handles
                .retain(|other| (*own, *other) != (session, handle));
            !base.handles.is_empty()
        });
    }

    /// Returns whether the client must get the pages of a file by [`Request::Read`].
    pub(crate) fn has_base(&self, session: SessionId, file: &File) -> io::Result<bool> {
        Ok(!self.bases.is_empty() && self.bases.contains_key(&(session, paths::inode(file)?)))
    }

    /// Follows what a request has done to the client's page cache.
    pub(super) fn update_base(
        &mut self,
        session: SessionId,
        request: &Request,
        data: &[u8],
        done: &Done,
    ) -> io::Result<()> {
        let status = paths::stat(match (request, done) {
            _ if self.bases.is_empty() => return Ok(()),
            (Request::Open { .. } | Request::Change(..), Done::File(file)) => file,
            (
                Request::Read(handle, ..)
                | Request::Write(handle, _)
                | Request::Allocate(handle, ..),
                _,
            ) => self.file(session, *handle)?,
            _ => return Ok(()),
        })?;
        let inode = (status.device, status.inode);
        let mut copies: usize = self.bases.values().map(|base| base.copies.len()).sum();
        let may_copy = |index| {
            copies += 1;
            copies <= MAX_COPIES || (index < FIRST_PAGES && self.locks.has_holder(inode))
        };
        let Some(base) = self.bases.get_mut(&(session, inode)) else {
            return Ok(());
        };
        let readable = base
            .handles
            .first()
            .and_then(|handle| self.files.get(&(session, *handle)));
        let file = readable.ok_or(Errno::EBADF)?;
        match (request, done) {
            (Request::Read(_, start, size), Done::Answer((_, bytes))) => {
                let mut pages = Cow::from(bytes);
                let padded = bytes.len().next_multiple_of(PAGE_SIZE).min(*size as usize);
                if padded > bytes.len() {
                    pages.to_mut().resize(padded, 0);
                }
                base.note(file, *start, &pages, may_copy)
            }
            (Request::Write(_, start), Done::Answer((Outcome::Written(count), _))) => {
                let start = start.unwrap_or(status.size.saturating_sub((*count).into()));
                base.note(file, start, &data[..*count as usize], may_copy)
            }
            (Request::Allocate(_, mode, start, length), _)
                if mode & !libc::FALLOC_FL_KEEP_SIZE != 0 =>
            {
                base.zero(file, *start..start.saturating_add(*length))
            }
            (Request::Open { flags, .. }, _) if flags & libc::O_TRUNC != 0 => {
                base.zero(file, 0..u64::MAX)
            }
            (Request::Change(_, changes), _) => changes
                .size
                .map_or(Ok(()), |size| base.zero(file, size..u64::MAX)),
            _ => Ok(()),
        }
    }

    /// Carries out a write that comes from a shared mapping.
    pub(crate) fn write_back(
        &mut self,
        (session, handle): (SessionId, Handle),
        start: u64,
        data: &[u8],
    ) -> io::Result<Done> {
        super::offset(start)?;
        self.note_write_back(session, handle)?;
        let file = self.files.get(&(session, handle)).ok_or(Errno::EBADF)?;
        let base = self
            .bases
            .get_mut(&(session, paths::inode(file)?))
            .ok_or(Errno::EBADF)?;
        base.write_back(file, start, data)?;
        Ok(Done::Answer((
            Outcome::Written(data.len() as u32),
            Vec::new(),
        )))
    }
}
