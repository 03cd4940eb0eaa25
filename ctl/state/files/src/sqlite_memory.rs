// SPDX-License-Identifier: GPL-2.0
//! Finds the `struct unixFileId` of an open SQLite database in the memory of a process (os_unix.c).
//!
//! A pair of numbers proves nothing, so the search is for the `struct unixFile` that leads to it:
//!
//! ```text
//! unixFile { pMethod, pVfs, pInode, int h, … }    h is a file descriptor of the database
//! sqlite3_vfs { …, zName at offset 24, … }        zName begins with "unix"
//! unixInodeInfo { fileId { dev, ino }, … }        those of the database
//! ```
//!
//! An earlier migration may have left the pair stale. Then `unixFile.zPath` must end with the name of the database.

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

/// A file that a file descriptor refers to.
#[derive(Clone, Copy)]
pub(super) struct Wanted<'a> {
    pub(super) id: FileId,
    pub(super) path: &'a [u8],
}

const WORD: usize = size_of::<u64>();
/// The pointers that precede `unixFile.h`.
const POINTERS: usize = 3;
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

/// Where a `unixFile` was last found, by host PID and file descriptor. With the survey's, a freeze need not search.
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

    /// Returns the address and the value of the pair, if there is a `unixFile` of `file` at `address` that has `fd`.
    fn prove(&self, address: u64, fd: u32, file: Wanted<'_>) -> io::Result<Option<(u64, FileId)>> {
        let Some([_, vfs, inode, h]) = self.read::<[u64; POINTERS + 1]>(address)? else {
            return Ok(None);
        };
        if h as u32 != fd || !Self::may_hold_id(self.image, inode) {
            return Ok(None);
        }
        let Some(name) = self.read::<u64>(vfs.wrapping_add(VFS_NAME))? else {
            return Ok(None);
        };
        let (Some(b"unix"), Some(id)) = (self.read(name)?.as_ref(), self.read(inode)?) else {
            return Ok(None);
        };
        Ok((id == file.id || self.has_name(address, file.path)?).then_some((inode, id)))
    }

    /// Returns whether the `unixFile` at `address` was opened by the last component of `path`.
    fn has_name(&self, address: u64, path: &[u8]) -> io::Result<bool> {
        let Some(pointer) = self.read::<u64>(address.wrapping_add(FILE_PATH))? else {
            return Ok(false);
        };
        let mut bytes = [0; MAX_PATH];
        let count = self.fill(pointer, &mut bytes)?;
        Ok(
            CStr::from_bytes_until_nul(&bytes[..count]).is_ok_and(|opened| {
                path_of(opened.to_bytes()).file_name() == path_of(path).file_name()
            }),
        )
    }

    /// Returns the pairs of the files `fds` whose `unixFile` is where an earlier search has found it.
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
                // At the start of a chunk only `prove` sees the pointers.
                let is_pointer =
                    |word: &u64| *word >= LOWEST_POINTER && word.is_multiple_of(WORD as u64);
                if fd > highest
                    || fd == 0
                    || !words[index.saturating_sub(POINTERS)..index]
                        .iter()
                        .all(is_pointer)
                {
                    continue;
                }
                let Some(file) = missing.get(&fd).copied() else {
                    continue;
                };
                let address =
                    (range.start + (index * WORD) as u64).wrapping_sub((POINTERS * WORD) as u64);
                if let Some((stored, id)) = self.prove(address, fd, file)? {
                    found.insert(stored, file.id);
                    // All connections of a process share the pair, unless it is stale.
                    missing.retain(|other_fd, other| *other_fd != fd && other.id != id);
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
