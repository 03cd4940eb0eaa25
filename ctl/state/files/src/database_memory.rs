// SPDX-License-Identifier: GPL-2.0
//! Finds the device and inode number of an open database in the memory of a process.
//!
//! A pair of numbers proves nothing, so the search is for the library's handle. SQLite's is a `struct unixFile` (os_unix.c):
//!
//! ```text
//! unixFile { pMethod, pVfs, pInode, int h, … }    h is a file descriptor of the database
//! sqlite3_vfs { …, zName at offset 24, … }        zName begins with "unix"
//! unixInodeInfo { fileId { dev, ino }, … }        those of the database
//! ```
//!
//! That of TDB has the pair itself (lib/tdb/common/tdb_private.h):
//!
//! ```text
//! tdb_context { name, map_ptr, int fd, …, device at offset 128, inode, log_fn, … }    log_fn points to code
//! ```
//!
//! An earlier migration may have left the pair stale. Then the handle's path must end with the name of the database.

use pmig_compat::arch;
use pmig_host::paths::path_of;
use pmig_image::process::Image;
use pmig_sys::pagemap;
use pmig_sys::procfs;
use pmig_sys::sync::lock;
use pmig_wire::mm::vma;
use pmig_wire::mm::Vma;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::ffi::CStr;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::sync::Mutex;
use zerocopy::FromBytes;
use zerocopy::IntoBytes;

/// `st_dev` and `st_ino`.
pub(super) type FileId = [u64; 2];

/// A library that remembers the pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Library {
    Sqlite,
    Tdb,
}

impl Library {
    /// Returns how many pointers precede the file descriptor in its handle.
    fn pointers(self) -> usize {
        match self {
            Self::Sqlite => 3,
            Self::Tdb => 2,
        }
    }
}

/// A file that a file descriptor refers to.
#[derive(Clone, Copy)]
pub(super) struct Wanted<'a> {
    pub(super) library: Library,
    pub(super) id: FileId,
    pub(super) path: &'a [u8],
}

const WORD: usize = size_of::<u64>();
/// The offset of `tdb_context.device`.
const TDB_ID: u64 = 128;
/// The offset of `unixFile.zPath`.
const FILE_PATH: u64 = 56;
/// `MAX_PATHNAME`, and a NUL.
const MAX_PATH: usize = 513;
/// The offset of `sqlite3_vfs.zName`.
const VFS_NAME: u64 = 24;
/// The default of `vm.mmap_min_addr`.
const LOWEST_POINTER: u64 = 1 << 16;
/// Bytes that are read at once.
const CHUNK: usize = 1 << 20;
/// How far above the stack pointer the caller of `stat` has its buffer.
const FRAMES: u64 = 2048;
const MAX_HINTS: usize = 1 << 16;

/// Where a handle was last found, by host PID and file descriptor. With the survey's, a freeze need not search.
static HINTS: Mutex<BTreeMap<(u32, u32), u64>> = Mutex::new(BTreeMap::new());

/// The memory of a running or frozen process. Its methods return pairs by their addresses.
pub(super) struct Memory<'a> {
    image: &'a Image,
    file: File,
}

fn is_data(mapping: &Vma) -> bool {
    mapping.flags.get() & (vma::WRITE | vma::SHARED) == vma::WRITE
}

impl<'a> Memory<'a> {
    pub(super) fn open(image: &'a Image) -> io::Result<Self> {
        let file = File::open(procfs::path::mem(image.host_tid()))?;
        Ok(Self { image, file })
    }

    /// Returns whether a [`FileId`] at `address` is aligned, and in private writable mappings.
    pub(super) fn may_hold_id(image: &Image, address: u64) -> bool {
        let is_word = |address| image.mapping_at(address).is_some_and(is_data);
        address.is_multiple_of(WORD as u64) && is_word(address) && is_word(address + WORD as u64)
    }

    /// Returns how many bytes could be read.
    fn fill(&self, address: u64, bytes: &mut [u8]) -> io::Result<usize> {
        if self.image.mapping_at(address).is_none() {
            return Ok(0);
        }
        match self.file.read_at(bytes, address) {
            // It is inaccessible, or a running process has unmapped it.
            Err(error) if error.raw_os_error() == Some(libc::EIO) => Ok(0),
            count => count,
        }
    }

    fn read<T: FromBytes + IntoBytes>(&self, address: u64) -> io::Result<Option<T>> {
        let mut value = T::new_zeroed();
        let count = self.fill(address, value.as_mut_bytes())?;
        Ok((count == size_of::<T>()).then_some(value))
    }

    /// Returns the address and the value of the pair, if there is a handle of `file` at `address` that has `fd`.
    fn prove(&self, address: u64, fd: u32, file: Wanted<'_>) -> io::Result<Option<(u64, FileId)>> {
        let field = |offset: u64| address.wrapping_add(offset);
        if self.read(field((file.library.pointers() * WORD) as u64))? != Some(fd) {
            return Ok(None);
        }
        let follow = |address| Ok::<_, io::Error>(self.read::<u64>(address)?.unwrap_or(0));
        let (stored, path, is_handle) = match file.library {
            Library::Sqlite => {
                let vfs = follow(field(WORD as u64))?;
                let name = self.read(follow(vfs.wrapping_add(VFS_NAME))?)?;
                let inode = follow(field(2 * WORD as u64))?;
                (inode, field(FILE_PATH), name == Some(*b"unix"))
            }
            Library::Tdb => {
                let log_fn = follow(field(TDB_ID + size_of::<FileId>() as u64))?;
                let code = self.image.mapping_at(log_fn);
                let is_code = code.is_some_and(|code| code.flags.get() & vma::EXEC != 0);
                (field(TDB_ID), address, is_code)
            }
        };
        if !is_handle || !Self::may_hold_id(self.image, stored) {
            return Ok(None);
        }
        let Some(id) = self.read(stored)? else {
            return Ok(None);
        };
        Ok((id == file.id || self.has_name(follow(path)?, file.path)?).then_some((stored, id)))
    }

    /// Returns whether the path at `pointer` has the last component of `path`.
    fn has_name(&self, pointer: u64, path: &[u8]) -> io::Result<bool> {
        let mut bytes = [0; MAX_PATH];
        let count = self.fill(pointer, &mut bytes)?;
        Ok(
            CStr::from_bytes_until_nul(&bytes[..count]).is_ok_and(|opened| {
                path_of(opened.to_bytes()).file_name() == path_of(path).file_name()
            }),
        )
    }

    /// Returns the pairs of the files `fds` whose handle is where an earlier search has found it.
    pub(super) fn known_ids(
        &self,
        fds: &BTreeMap<u32, Wanted<'_>>,
    ) -> io::Result<BTreeMap<u64, FileId>> {
        let mut found = BTreeMap::new();
        for (fd, file) in fds {
            let hint = lock(&HINTS).get(&(self.image.host_pid(), *fd)).copied();
            if let Some(address) = hint {
                found.extend(
                    self.prove(address, *fd, *file)?
                        .map(|(address, _)| (address, file.id)),
                );
            }
        }
        Ok(found)
    }

    /// Searches the anonymous pages for the pairs of the files `fds`, until each file has one.
    pub(super) fn search_ids(
        &self,
        fds: &BTreeMap<u32, Wanted<'_>>,
    ) -> io::Result<BTreeMap<u64, FileId>> {
        let (mut missing, mut found) = (fds.clone(), BTreeMap::new());
        let highest = fds.keys().max().copied().unwrap_or(0);
        let mut buffer = vec![0u64; CHUNK / WORD];
        for range in self.anonymous_chunks()? {
            let size = (range.end - range.start) as usize;
            let words = self.fill(range.start, &mut buffer.as_mut_bytes()[..size])? / WORD;
            let words = &buffer[..words];
            for (index, word) in words.iter().enumerate() {
                let fd = *word as u32;
                if fd > highest || fd == 0 {
                    continue;
                }
                let Some(file) = missing.get(&fd).copied() else {
                    continue;
                };
                let pointers = file.library.pointers();
                // At the start of a chunk only `prove` sees the pointers.
                let before = &words[index.saturating_sub(pointers)..index];
                let is_pointer =
                    |word: &u64| *word >= LOWEST_POINTER && word.is_multiple_of(WORD as u64);
                // `map_ptr` is null with `TDB_NOMMAP`.
                let is_unmapped = file.library == Library::Tdb && before.last() == Some(&0);
                if !before.iter().rev().skip(is_unmapped.into()).all(is_pointer) {
                    continue;
                }
                let address =
                    (range.start + (index * WORD) as u64).wrapping_sub((pointers * WORD) as u64);
                if let Some((stored, id)) = self.prove(address, fd, file)? {
                    found.insert(stored, file.id);
                    // All connections of a process share the pair, unless it is stale.
                    let shares = |other: &Wanted<'_>| other.id == id && id == file.id;
                    missing.retain(|other_fd, other| *other_fd != fd && !shares(other));
                    self.remember(fd, address);
                }
            }
            if missing.is_empty() {
                break;
            }
        }
        Ok(found)
    }

    fn remember(&self, fd: u32, address: u64) {
        let mut hints = lock(&HINTS);
        if hints.len() >= MAX_HINTS {
            hints.clear();
        }
        hints.insert((self.image.host_pid(), fd), address);
    }

    /// Lists the pages that the process has written, so that reading them populates nothing.
    fn anonymous_chunks(&self) -> io::Result<Vec<Range<u64>>> {
        let file = File::open(procfs::path::of(self.image.host_tid(), "pagemap"))?;
        let (mut regions, mut chunks) = ([pagemap::Region::default(); 256], Vec::new());
        for mapping in self.image.vmas.iter().filter(|mapping| is_data(mapping)) {
            let mut rest = Image::range(mapping);
            while !rest.is_empty() {
                let count;
                (count, rest.start) =
                    pagemap::scan(file.as_fd(), rest.clone(), &pagemap::OWN, &mut regions)?;
                for region in &regions[..count] {
                    let starts = (region.start..region.end).step_by(CHUNK);
                    chunks.extend(starts.map(|start| start..region.end.min(start + CHUNK as u64)));
                }
            }
        }
        Ok(chunks)
    }

    /// Returns each `struct stat` of the files `ids` that a frozen thread may be about to compare with the stored pair. A freeze
    /// often meets a thread on its way back from a system call.
    pub(super) fn stat_buffers(&self, ids: &BTreeSet<FileId>) -> io::Result<BTreeMap<u64, FileId>> {
        const MODE: usize = std::mem::offset_of!(libc::stat, st_mode);
        let mut found = BTreeMap::new();
        for thread in self.image.threads.iter().filter(|_| !ids.is_empty()) {
            let is_waiting = arch::Syscall::of(thread).is_some_and(|call| call.result != 0);
            let Some(context) = arch::Context::of(thread).filter(|_| !is_waiting) else {
                continue;
            };
            let (start, mut stack) = (context.stack & !(WORD as u64 - 1), [0; FRAMES as usize]);
            let count = self.fill(start, &mut stack)?;
            for offset in (0..count).step_by(WORD) {
                let field = |field| arch::word(&stack[..count], offset + field).unwrap_or(0);
                let (address, id) = (start + offset as u64, [field(0), field(WORD)]);
                if ids.contains(&id)
                    && field(MODE) as u32 & libc::S_IFMT == libc::S_IFREG
                    && Self::may_hold_id(self.image, address)
                {
                    found.insert(address, id);
                }
            }
        }
        Ok(found)
    }
}
