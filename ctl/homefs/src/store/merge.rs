// SPDX-License-Identifier: GPL-2.0
//! Writes back only those bytes of a mapped page that the client has changed.
//!
//! A process at home may have written to the same page. So the server keeps each page as the client's page cache has got it,
//! as the base of a three-way merge. FUSE does not tell of `mmap`, so that goes for every file that is open with `O_RDWR`. Once
//! there are many pages, and across a reboot, it keeps only their digests, which detect a conflict but cannot resolve it.
//! Such a write-back fails with `EBUSY`.

use crate::paths;
use crate::paths::Inode;
use crate::paths::Roots;
use crate::protocol::Changes;
use crate::protocol::Handle;
use crate::protocol::Outcome;
use crate::protocol::Request;
use crate::protocol::SessionId;
use crate::store::Done;
use crate::store::Store;
use nix::errno::Errno;
use nix::fcntl::fcntl;
use nix::fcntl::FcntlArg;
use nix::sys::sysinfo::sysinfo;
use nix::sys::uio::process_vm_writev;
use nix::sys::uio::RemoteIoVec;
use nix::unistd::Pid;
use pmig_sys::memory::SharedMemory;
use serde::Deserialize;
use serde::Serialize;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::io::IoSlice;
use std::num::NonZeroU32;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::time::SystemTime;
use xxhash_rust::xxh64::xxh64;

const PAGE_SIZE: usize = 4096;
const PAGE: u64 = PAGE_SIZE as u64;
/// The most copies, of all files together.
const MAX_COPIES: usize = 4096;
/// The first pages of a locked file are copied even then. They hold SQLite's WAL index and LMDB's lock table.
const FIRST_PAGES: u64 = 64;
/// A page with more changed ranges is written through a mapping.
const MAX_RUNS: usize = 32;
/// So many digests are allocated together.
const GROUP: u64 = 64;
/// Stands for a page that differs from the file in an unknown way. Real digests are odd.
const DIVERGED: NonZeroU32 = NonZeroU32::MIN.saturating_add(1);

type Page = [u8; PAGE_SIZE];

/// The pages that a client has of a file, by their index. They are zero beyond its end.
#[derive(Debug, Default)]
pub(super) struct Base {
    /// Those with `O_RDWR`.
    handles: Vec<Handle>,
    copies: BTreeMap<u64, Box<Page>>,
    digests: BTreeMap<u64, Box<[Option<NonZeroU32>; GROUP as usize]>>,
    /// The pages without a copy that the current request changes in part, if they have matched their digests before it.
    edges: BTreeMap<u64, Box<Page>>,
    /// Whether the client may have outdated pages of which nothing is known.
    is_incomplete: bool,
}

pub(super) type Bases = HashMap<(SessionId, Inode), Base>;

/// The [`Base`] of a suspended server.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SavedBase {
    session: SessionId,
    handles: Vec<Handle>,
    digests: Vec<(u64, Vec<Option<NonZeroU32>>)>,
    is_incomplete: bool,
}

/// It is stored, so it never changes.
fn digest(page: &[u8]) -> NonZeroU32 {
    NonZeroU32::MIN | xxh64(page, 0) as u32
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

/// Writes the bytes in which `new`, which belongs at offset `at`, differs from its page `base`.
fn write_changes(file: &File, at: u64, base: &Page, new: &[u8]) -> io::Result<()> {
    let changed: Vec<_> = runs(&base[(at % PAGE) as usize..][..new.len()], new).collect();
    let write = |run: &Range<usize>| file.write_all_at(&new[run.clone()], at + run.start as u64);
    match &changed[..] {
        [first, middle @ .., last] if changed.len() > MAX_RUNS => {
            // A store neither extends the file nor notifies its watchers. If it fails, pwrite does the same or tells why not.
            write(last)?;
            store_runs(file, at, new, middle).or_else(|_| middle.iter().try_for_each(write))?;
            write(first)
        }
        few => few.iter().try_for_each(write),
    }
}

/// Stores the `runs` of `new` to a mapping of their page. The kernel copies them, so a truncation or a full disk raises no `SIGBUS`.
fn store_runs(file: &File, at: u64, new: &[u8], runs: &[Range<usize>]) -> io::Result<()> {
    let page = SharedMemory::of_file(file.try_clone()?.into(), at - at % PAGE, PAGE_SIZE)?;
    let address = page.word(0).ok_or(Errno::EFAULT)?.as_ptr() as usize + (at % PAGE) as usize;
    for batch in runs.chunks(libc::UIO_MAXIOV as usize) {
        let from: Vec<_> = batch
            .iter()
            .map(|run| IoSlice::new(&new[run.clone()]))
            .collect();
        let to: Vec<_> = batch
            .iter()
            .map(|run| RemoteIoVec {
                base: address + run.start,
                len: run.len(),
            })
            .collect();
        if process_vm_writev(Pid::this(), &from, &to)?
            != batch.iter().map(Range::len).sum::<usize>()
        {
            return Err(Errno::EFAULT.into());
        }
    }
    Ok(())
}

impl Base {
    /// Joins two of one file. At most one has pages, since only requests on the whole part of an inode add any.
    pub(super) fn absorb(&mut self, mut other: Self) {
        self.handles.append(&mut other.handles);
        self.copies.append(&mut other.copies);
        self.digests.append(&mut other.digests);
        self.is_incomplete |= other.is_incomplete;
    }

    fn digest(&self, index: u64) -> Option<NonZeroU32> {
        self.digests.get(&(index / GROUP))?[(index % GROUP) as usize]
    }

    fn set_digest(&mut self, index: u64, digest: NonZeroU32) {
        let group = self
            .digests
            .entry(index / GROUP)
            .or_insert_with(|| Box::new([None; GROUP as usize]));
        group[(index % GROUP) as usize] = Some(digest);
    }

    /// Notes what the client has read or written. `may_copy` is asked for each page that has no copy.
    fn note(&mut self, start: u64, data: &[u8], mut may_copy: impl FnMut(u64) -> bool) {
        for (index, range, part) in split(start, data) {
            if let Some(copy) = self.copies.get_mut(&index) {
                copy[range].copy_from_slice(part);
            } else if let Ok(page) = <&Page>::try_from(part) {
                match may_copy(index) {
                    true => drop(self.copies.insert(index, Box::new(*page))),
                    false => self.set_digest(index, digest(page)),
                }
            } else if let Some(page) = self.edges.get_mut(&index) {
                page[range].copy_from_slice(part);
                let changed = digest(&**page);
                self.set_digest(index, changed);
            } else if !part.is_empty() && self.digest(index).is_some() {
                self.set_digest(index, DIVERGED);
            }
        }
    }

    /// Before the client changes `range`: sets [`Self::edges`]. Afterwards the file would not tell who has written what.
    fn read_edges(&mut self, file: &File, range: Range<u64>) -> io::Result<()> {
        self.edges.clear();
        for edge in [range.start, range.end] {
            let index = edge / PAGE;
            let is_needed = !edge.is_multiple_of(PAGE)
                && !self.copies.contains_key(&index)
                && !self.edges.contains_key(&index);
            if let Some(known) = self.digest(index).filter(|_| is_needed) {
                let page = read_page(file, index)?;
                if digest(&page) == known {
                    self.edges.insert(index, Box::new(page));
                }
            }
        }
        Ok(())
    }

    /// Notes that the client has truncated or zeroed a range. Its kernel drops the pages within that.
    fn zero(&mut self, range: Range<u64>) {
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
                self.note(start, &[0; PAGE_SIZE][..length as usize], |_| false);
            }
        }
    }

    /// Fails with `EBUSY` if a page cannot be merged. That one stays as it is.
    fn write_back(&mut self, file: &File, start: u64, data: &[u8]) -> io::Result<()> {
        let mut result = Ok(());
        for (index, range, new) in split(start, data) {
            let at = index * PAGE + range.start as u64;
            if let Some(copy) = self.copies.get_mut(&index) {
                write_changes(file, at, copy, new)?;
                copy[range].copy_from_slice(new);
                continue;
            }
            let (home, known) = (read_page(file, index)?, self.digest(index));
            // Only the last page of a file is written in part.
            let mut page = home;
            page[range.end..].fill(0);
            page[range].copy_from_slice(new);
            if page == home || known.map_or(!self.is_incomplete, |known| known == digest(&home)) {
                write_changes(file, at, &home, new)?;
                self.set_digest(index, digest(&page));
            } else if known != Some(digest(&page)) {
                // A large folio is written back whole, so a page that nothing has stored to is no conflict.
                result = Err(Errno::EBUSY.into());
            }
        }
        result
    }
}

impl Store {
    /// Begins to follow the client's pages of a file, if it can store to a mapping through this handle.
    pub(super) fn add_base(
        &mut self,
        key: (SessionId, Inode),
        handle: Handle,
        file: &File,
    ) -> io::Result<()> {
        if fcntl(file, FcntlArg::F_GETFL)? & libc::O_ACCMODE == libc::O_RDWR {
            self.bases.entry(key).or_default().handles.push(handle);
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

    /// Returns how many pages count towards [`MAX_COPIES`].
    pub(super) fn copies(&self) -> usize {
        let own = self.bases.values().map(|base| base.copies.len());
        self.other_copies + own.sum::<usize>()
    }

    /// Reads what [`Self::update_base`] needs to know of a file as it is before a request.
    pub(super) fn prepare_base(
        &mut self,
        roots: &Roots,
        session: SessionId,
        request: &Request,
        data: &[u8],
    ) -> io::Result<()> {
        let stat = |handle: &Handle| paths::stat(self.file(session, *handle)?);
        let (status, start, length) = match request {
            _ if self.bases.is_empty() => return Ok(()),
            Request::Write(handle, start) => (stat(handle)?, *start, data.len() as u64),
            Request::Allocate(handle, _, start, length) => (stat(handle)?, Some(*start), *length),
            Request::Change(target, changes) if changes.size.is_some() => (
                paths::stat(&self.find(roots, session, target)?)?,
                changes.size,
                0,
            ),
            _ => return Ok(()),
        };
        let Some(base) = self
            .bases
            .get_mut(&(session, (status.device, status.inode)))
        else {
            return Ok(());
        };
        let readable = base
            .handles
            .first()
            .and_then(|handle| self.files.get(&(session, *handle)));
        let start = start.unwrap_or(status.size);
        base.read_edges(
            &readable.ok_or(Errno::EBADF)?.file,
            start..start.saturating_add(length),
        )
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
        let mut copies = self.copies();
        let may_copy = |index| {
            copies += 1;
            copies <= MAX_COPIES || (index < FIRST_PAGES && self.locks.has_holder(inode))
        };
        let Some(base) = self.bases.get_mut(&(session, inode)) else {
            return Ok(());
        };
        match (request, done) {
            (Request::Read(_, start, size), Done::Answer((_, bytes)))
                if (start | u64::from(*size)).is_multiple_of(PAGE) =>
            {
                let mut pages = Cow::from(bytes);
                let padded = bytes.len().next_multiple_of(PAGE_SIZE);
                if padded > bytes.len() {
                    pages.to_mut().resize(padded, 0);
                }
                base.note(*start, &pages, may_copy)
            }
            (Request::Write(_, start), Done::Answer((Outcome::Written(count), _))) => {
                let start = start.unwrap_or(status.size.saturating_sub((*count).into()));
                base.note(start, &data[..*count as usize], may_copy)
            }
            (Request::Allocate(_, mode, start, length), _)
                if mode & !libc::FALLOC_FL_KEEP_SIZE != 0 =>
            {
                base.zero(*start..start.saturating_add(*length))
            }
            (Request::Open { flags, .. }, _) if flags & libc::O_TRUNC != 0 => {
                base.zero(0..u64::MAX)
            }
            (
                Request::Change(
                    _,
                    Changes {
                        size: Some(size), ..
                    },
                ),
                _,
            ) => base.zero(*size..u64::MAX),
            _ => {}
        }
        base.edges.clear();
        Ok(())
    }

    /// Ends all bases, and returns their digests. The copies might not fit the server's memory limit twice.
    pub(crate) fn take_bases(&mut self) -> Vec<SavedBase> {
        let mut all = Vec::new();
        for ((session, _), mut base) in self.bases.drain() {
            while let Some((index, copy)) = base.copies.pop_first() {
                base.set_digest(index, digest(&*copy));
            }
            let groups = base.digests.into_iter();
            all.push(SavedBase {
                session,
                handles: base.handles,
                digests: groups
                    .map(|(group, digests)| (group, digests.to_vec()))
                    .collect(),
                is_incomplete: base.is_incomplete,
            });
        }
        all
    }

    /// Gives the files of a resumed store their bases.
    pub(crate) fn resume_bases(&mut self, saved: &[SavedBase]) -> io::Result<()> {
        let booted_at = SystemTime::now() - sysinfo()?.uptime();
        for ((session, _), base) in &mut self.bases {
            let handle = *base.handles.first().ok_or(Errno::EBADF)?;
            let Some(saved) = saved
                .iter()
                .find(|saved| saved.session == *session && saved.handles.contains(&handle))
            else {
                // Servers up to 0.5.0 save none.
                let file = &self
                    .files
                    .get(&(*session, handle))
                    .ok_or(Errno::EBADF)?
                    .file;
                base.is_incomplete = file.metadata()?.modified()? >= booted_at;
                continue;
            };
            base.is_incomplete = saved.is_incomplete;
            for (group, digests) in &saved.digests {
                let digests = digests[..].try_into().map_err(io::Error::other)?;
                base.digests.insert(*group, Box::new(digests));
            }
        }
        Ok(())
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
        let file = &self.files.get(&(session, handle)).ok_or(Errno::EBADF)?.file;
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

#[cfg(test)]
mod tests {
    use super::*;
    use std::thread;

    #[test]
    fn a_write_back_never_touches_the_bytes_between_its_changes() -> io::Result<()> {
        let file = tempfile::tempfile()?;
        let version = |round: u32| -> Page {
            std::array::from_fn(|at| if at % 2 == 0 { round as u8 } else { 0 })
        };
        thread::scope(|scope| {
            let visitor = scope.spawn(|| {
                (0..1000).try_for_each(|round| {
                    write_changes(&file, PAGE, &version(round), &version(round + 1))
                })
            });
            while !visitor.is_finished() {
                for byte in [1, 0] {
                    file.write_all_at(&[byte], PAGE + 101)?;
                    assert_eq!(read_page(&file, 1)?[101], byte);
                }
            }
            visitor.join().expect("no panic")
        })?;
        assert_eq!(read_page(&file, 1)?, version(1000));
        Ok(())
    }

    #[test]
    fn a_store_to_a_truncated_file_is_an_error() -> io::Result<()> {
        let file = tempfile::tempfile()?;
        let store = || store_runs(&file, 1, b"abc", &[0..1, 2..3]);
        assert!(store().is_err());
        file.write_all_at(b".....", 0)?;
        store()?;
        assert_eq!(&read_page(&file, 0)?[..5], b".a.c.");
        Ok(())
    }
}
