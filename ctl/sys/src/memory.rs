// SPDX-License-Identifier: GPL-2.0
//! Shared memory, futexes and reclaimable memory.

use crate::check_errno;
use libc::MFD_EXEC;
use libc::MFD_NOEXEC_SEAL;
use rustix::fs::MemfdFlags;
use rustix::thread::futex;
use std::ffi::CStr;
use std::fs::File;
use std::io;
use std::ops::Deref;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;
use std::ptr;
use std::ptr::NonNull;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

/// Creates a memfd. `executable` selects `MFD_EXEC` or `MFD_NOEXEC_SEAL`.
pub fn memfd(name: &CStr, executable: bool) -> io::Result<OwnedFd> {
    match executable {
        true => memfd_with(name, MFD_EXEC),
        false => memfd_with(name, MFD_NOEXEC_SEAL),
    }
}

/// Creates an executable memfd that can be sealed.
pub fn sealable_memfd(name: &CStr) -> io::Result<OwnedFd> {
    memfd_with(name, MFD_EXEC | libc::MFD_ALLOW_SEALING)
}

fn memfd_with(name: &CStr, wanted: libc::c_uint) -> io::Result<OwnedFd> {
    let create = |flags| rustix::fs::memfd_create(name, MemfdFlags::CLOEXEC | flags);
    Ok(match create(MemfdFlags::from_bits_retain(wanted)) {
        // These flags do not exist before Linux 6.3.
        Err(rustix::io::Errno::INVAL) => create(MemfdFlags::empty())?,
        file => file?,
    })
}

/// An owned memory mapping. Its bytes may change at any time, so they are only copied in and out, or accessed as atomic
/// words.
#[derive(Debug)]
pub struct Mapping {
    start: NonNull<u8>,
    size: usize,
}

// SAFETY: the mapping belongs to the value, not to a thread, and all access goes through copies and atomic words.
unsafe impl Send for Mapping {}
// SAFETY: as above.
unsafe impl Sync for Mapping {}

impl Mapping {
    /// Takes ownership of the result of mmap(2).
    fn new(address: *mut libc::c_void, size: usize) -> io::Result<Self> {
        if address == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        let start = NonNull::new(address.cast()).ok_or(io::ErrorKind::OutOfMemory)?;
        Ok(Self { start, size })
    }

    /// Returns the size in bytes.
    pub fn size(&self) -> usize {
        self.size
    }

    fn at(&self, offset: usize, length: usize) -> Option<*mut u8> {
        let inside = offset
            .checked_add(length)
            .is_some_and(|end| end <= self.size);
        // SAFETY: the offset lies inside the mapping.
        inside.then(|| unsafe { self.start.as_ptr().add(offset) })
    }

    /// Copies `bytes` to `offset`. Returns false if they do not fit.
    #[must_use]
    pub fn write(&self, offset: usize, bytes: &[u8]) -> bool {
        match self.at(offset, bytes.len()) {
            // SAFETY: `at` has checked the range. `bytes` does not overlap the mapping, which is only ever borrowed as
            // atomic words.
            Some(to) => unsafe { ptr::copy_nonoverlapping(bytes.as_ptr(), to, bytes.len()) },
            None => return false,
        }
        true
    }

    /// Copies `length` bytes from `offset`. Returns `None` if they are out of bounds.
    pub fn read(&self, offset: usize, length: usize) -> Option<Vec<u8>> {
        let from = self.at(offset, length)?;
        let mut bytes = vec![0; length];
        // SAFETY: `at` has checked the range; the vector has room.
        unsafe { ptr::copy_nonoverlapping(from, bytes.as_mut_ptr(), length) };
        Some(bytes)
    }

    /// Returns the atomic word at `offset`, which must be a multiple of four.
    pub fn word(&self, offset: usize) -> Option<&AtomicU32> {
        let word = self.at(offset, size_of::<AtomicU32>())?.cast::<u32>();
        // SAFETY: aligned, inside the mapping, which lives as long as `self`; both sides use it as an atomic word.
        word.is_aligned()
            .then(|| unsafe { AtomicU32::from_ptr(word) })
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: this value owns the mapping; no reference outlives `self`.
        unsafe { libc::munmap(self.start.as_ptr().cast(), self.size) };
    }
}

/// A file mapped `MAP_SHARED`, for sharing with another process.
#[derive(Debug)]
pub struct SharedMemory {
    file: OwnedFd,
    mapping: Mapping,
}

impl SharedMemory {
    /// Creates and maps a zero-filled memfd of `size` bytes.
    pub fn new(name: &CStr, size: usize) -> io::Result<Self> {
        let file = memfd(name, false)?;
        rustix::fs::ftruncate(&file, size as u64)?;
        Self::of_file(file, 0, size)
    }

    /// Maps part of an existing file, which stays open as long as the value lives. Does not extend the file.
    pub fn of_file(file: OwnedFd, offset: u64, size: usize) -> io::Result<Self> {
        let offset = libc::off_t::try_from(offset).map_err(io::Error::other)?;
        let (descriptor, how) = (file.as_raw_fd(), libc::MAP_SHARED);
        // SAFETY: without `MAP_FIXED`, no existing mapping is replaced.
        let address = unsafe {
            libc::mmap(
                ptr::null_mut(),
                size,
                libc::PROT_READ,
                how,
                descriptor,
                offset,
            )
        };
        let mapping = Mapping::new(address, size)?;
        // Mapping a hugetlbfs file writable would extend it (`hugetlbfs_file_mmap()`, fs/hugetlbfs/inode.c).
        let prot = libc::PROT_READ | libc::PROT_WRITE;
        // SAFETY: the mapping was just created, and nothing refers to it yet.
        check_errno(unsafe { libc::mprotect(address, size, prot) }.into())?;
        Ok(Self { file, mapping })
    }

    /// Returns the file, to pass to the other process.
    pub fn file(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

impl Deref for SharedMemory {
    type Target = Mapping;

    fn deref(&self) -> &Mapping {
        &self.mapping
    }
}

/// `MADV_FREE` memory: under pressure the kernel reclaims it page by page instead of swapping it. Reclaimed pages read
/// as zeros.
#[derive(Debug)]
pub struct ReclaimableMemory(Mapping);

impl ReclaimableMemory {
    /// Reserves `size` bytes of address space without populating it.
    pub fn new(size: usize) -> io::Result<Self> {
        let how = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
        let prot = libc::PROT_READ | libc::PROT_WRITE;
        // SAFETY: without `MAP_FIXED`, no existing mapping is replaced.
        let address = unsafe { libc::mmap(ptr::null_mut(), size, prot, how, -1, 0) };
        let spare = Self(Mapping::new(address, size)?);
        // Keep it out of forked vessels and core dumps.
        for advice in [libc::MADV_DONTFORK, libc::MADV_DONTDUMP] {
            spare.advise(0, size, advice)?;
        }
        // Let it be reclaimed in small pages. This fails on a kernel that has no others.
        let _ = spare.advise(0, size, libc::MADV_NOHUGEPAGE);
        Ok(spare)
    }

    /// Returns the size in bytes.
    pub fn size(&self) -> usize {
        self.0.size()
    }

    /// Reads `length` bytes, whole pages, from the file offset `place` into the unused range at `offset`, and marks
    /// them reclaimable.
    pub fn fill(&self, offset: usize, length: usize, from: &File, place: u64) -> io::Result<()> {
        let mut done = 0;
        while done < length {
            let to = self.0.at(offset + done, length - done);
            let to = to.ok_or(io::ErrorKind::InvalidInput)?;
            let place = place.saturating_add(done as u64);
            let place = libc::off_t::try_from(place).map_err(io::Error::other)?;
            // SAFETY: `at` has checked the range, to which there are no references.
            let count = unsafe { libc::pread(from.as_raw_fd(), to.cast(), length - done, place) };
            match check_errno(count as libc::c_long)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                count => done += count as usize,
            }
        }
        self.advise(offset, length, libc::MADV_FREE)
    }

    /// Copies `length` bytes from `offset`, with zeros for reclaimed pages. Returns `None` if they are out of bounds.
    pub fn read(&self, offset: usize, length: usize) -> Option<Vec<u8>> {
        self.0.read(offset, length)
    }

    fn advise(&self, offset: usize, length: usize, advice: i32) -> io::Result<()> {
        let start = self.0.at(offset, length);
        let start = start.ok_or(io::ErrorKind::InvalidInput)?;
        // SAFETY: `at` has checked the range, to which there are no references, and readers accept zeros.
        check_errno(unsafe { libc::madvise(start.cast(), length, advice) }.into()).map(drop)
    }
}

/// Waits on the futex `word` while it equals `value`, at most for `timeout`. May return spuriously.
pub fn wait(word: &AtomicU32, value: u32, timeout: Duration) {
    // The caller looks at the word again, whatever has ended the wait.
    let _ = futex::wait(
        word,
        futex::Flags::empty(),
        value,
        timeout.try_into().ok().as_ref(),
    );
}

/// Wakes all waiters on the futex `word`.
pub fn wake(word: &AtomicU32) {
    // It fails only for an invalid address.
    let _ = futex::wake(word, futex::Flags::empty(), i32::MAX as u32);
}

/// Returns whether the kernel has `MADV_GUARD_INSTALL`.
pub fn has_guard_regions() -> bool {
    let advice = linux_raw_sys::general::MADV_GUARD_INSTALL as i32;
    // SAFETY: The range is empty, so only the advice is checked.
    unsafe { libc::madvise(std::ptr::null_mut(), 0, advice) == 0 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::FileExt;

    #[test]
    fn reclaimed_pages_read_as_zeros() {
        const PAGE: usize = 4096;
        let spare = ReclaimableMemory::new(64 * PAGE).expect("memory");
        let pages = vec![7; 64 * PAGE];
        let file = File::from(memfd(c"pages", false).expect("a file"));
        file.write_all_at(&pages, 5).expect("written");
        let fill = |place| spare.fill(place, 32 * PAGE, &file, place as u64 + 5);
        fill(0).and_then(|()| fill(32 * PAGE)).expect("filled");
        assert!(spare.read(0, pages.len()).as_deref() == Some(&pages));
        // Simulate memory pressure.
        let reclaimed = spare.advise(0, 32 * PAGE, libc::MADV_PAGEOUT);
        reclaimed.expect("reclaimed");
        assert!(spare.read(0, 32 * PAGE) == Some(vec![0; 32 * PAGE]));
        assert!(spare.read(32 * PAGE, 32 * PAGE) == Some(vec![7; 32 * PAGE]));
        assert!(fill(33 * PAGE).is_err());
        assert_eq!(spare.read(64 * PAGE, 1), None);
    }
}
