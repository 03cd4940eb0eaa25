// SPDX-License-Identifier: GPL-2.0
//! The module's write trackers ([`pmig_wire::pages::tracker`], [`pmig_wire::pages::shmem`]), and [`collapse`], which
//! restores the transparent huge pages that [`Tracker::split`] has split.

use crate::check_errno;
use crate::deadline::Deadline;
use libc::MADV_COLLAPSE;
use pmig_wire::mm::Vma;
use pmig_wire::pages::shmem;
use pmig_wire::pages::tracker;
use pmig_wire::pages::tracker::Probe;
use pmig_wire::pages::tracker::PROBE_PAGES;
use pmig_wire::pages::tracker::SLOTS;
use pmig_wire::pages::PageRange;
use pmig_wire::PAGE_SIZE;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;
use std::ptr;
use std::time::Duration;
use zerocopy::FromBytes;
use zerocopy::FromZeros;

/// How long [`Tracker::take`] waits for a moment without an invalidation.
const TAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The page table invalidations since the last [`Tracker::take`]. The ranges are unordered, and may cover too much.
#[derive(Debug)]
pub struct Invalidations {
    /// May have lost their soft-dirty bits.
    pub dirty: Vec<Range<u64>>,
    /// Invalidated for any other reason.
    pub other: Vec<Range<u64>>,
}

/// The write tracker of one process. Dropping it waits for an SRCU grace period.
#[derive(Debug)]
pub struct Tracker(OwnedFd);

impl Tracker {
    /// Wraps the file that [`crate::kernel::Kernel::track`] has returned.
    pub fn new(file: OwnedFd) -> Self {
        Self(file)
    }

    /// Issues an ioctl. `argument` is a value or an address, depending on the request.
    fn request(&self, request: u32, argument: usize) -> io::Result<()> {
        // SAFETY: the callers below pass the address of a live value of the size that the request writes, if it writes.
        let result = unsafe { libc::ioctl(self.0.as_raw_fd(), request as libc::Ioctl, argument) };
        check_errno(result.into()).map(drop)
    }

    /// Reads and empties the log, once all invalidations in it have ended.
    pub fn take(&self) -> io::Result<Invalidations> {
        let deadline = Deadline::after(TAKE_TIMEOUT);
        loop {
            match self.read_log(tracker::TAKE_LOG) {
                Err(error)
                    if error.kind() == io::ErrorKind::WouldBlock
                        && deadline.pause(Duration::from_micros(20)) => {}
                result => return result,
            }
        }
    }

    /// Reads the log. Fails if soft-dirty bits have been cleared since it was emptied.
    pub fn invalidations(&self) -> io::Result<Invalidations> {
        self.read_log(tracker::READ_LOG)
    }

    fn read_log(&self, request: u32) -> io::Result<Invalidations> {
        let mut log = [[PageRange::new_zeroed(); SLOTS]; 2];
        self.request(request, ptr::from_mut(&mut log) as usize)?;
        let [dirty, other] = log.map(|half| {
            let all = half.iter().map(|slot| slot.start.get()..slot.end.get());
            all.filter(|range| !range.is_empty()).collect()
        });
        Ok(Invalidations { dirty, other })
    }

    /// Returns the pages of `range` that cannot be written without a page fault, one range per page.
    pub fn write_protected(&self, range: &Range<u64>) -> io::Result<Vec<Range<u64>>> {
        const STEP: u64 = PROBE_PAGES as u64 * PAGE_SIZE;
        let mut found = Vec::new();
        let mut probe = Probe::new_zeroed();
        for start in range.clone().step_by(STEP as usize) {
            let end = range.end.min(start + STEP);
            (probe.range.start, probe.range.end) = (start.into(), end.into());
            self.request(tracker::PROBE, ptr::from_mut(&mut probe) as usize)?;
            let pages = (start..end).step_by(PAGE_SIZE as usize).zip(probe.writable);
            let protected = pages.filter(|(_, writable)| *writable == 0);
            found.extend(protected.map(|(page, _)| page..page + PAGE_SIZE));
        }
        Ok(found)
    }

    /// Maps the transparent huge page at `address` by ordinary page table entries.
    pub fn split(&self, address: u64) -> io::Result<()> {
        self.request(tracker::SPLIT, address as usize)
    }

    /// Returns the addresses and flags of all mappings.
    pub fn mappings(&self) -> io::Result<Vec<Vma>> {
        let mut room = 256usize;
        loop {
            let mut bytes = room.to_ne_bytes().to_vec();
            bytes.resize(bytes.len() + room * size_of::<Vma>(), 0);
            self.request(tracker::MAPPINGS, bytes.as_mut_ptr() as usize)?;
            let (count, rest) = usize::read_from_prefix(&bytes).unwrap_or_default();
            match <[Vma]>::ref_from_prefix_with_elems(rest, count) {
                Ok((all, _)) => return Ok(all.to_vec()),
                Err(_) => room = 2 * count,
            }
        }
    }
}

/// The write tracker of one shmem file. Dropping it takes time for each armed page.
#[derive(Debug)]
pub struct ShmemTracker(Tracker);

impl ShmemTracker {
    /// The bytes of a file that one request covers.
    pub const WINDOW: u64 = shmem::WINDOW_PAGES as u64 * PAGE_SIZE;

    /// Wraps the file that [`crate::kernel::Kernel::track_shmem`] has returned.
    pub fn new(file: OwnedFd) -> Self {
        Self(Tracker(file))
    }

    /// Returns the ranges of a window that have not changed since they were armed.
    pub fn clean(&self, file: BorrowedFd<'_>, window: u64) -> io::Result<Vec<Range<u64>>> {
        self.scan(shmem::CHECK, file, window, shmem::CLEAN)
    }

    /// Arms the pages of a window that are not clean. Returns those that could be armed.
    pub fn arm(&self, file: BorrowedFd<'_>, window: u64) -> io::Result<Vec<Range<u64>>> {
        self.scan(shmem::ARM, file, window, shmem::ARMED)
    }

    fn scan(
        &self,
        request: u32,
        file: BorrowedFd<'_>,
        window: u64,
        wanted: u8,
    ) -> io::Result<Vec<Range<u64>>> {
        let mut scan = shmem::Scan::new_zeroed();
        scan.window.set(window);
        scan.file.set(file.as_raw_fd() as u32);
        self.0.request(request, ptr::from_mut(&mut scan) as usize)?;
        let (mut found, mut start) = (Vec::new(), window * Self::WINDOW);
        for run in scan.pages.chunk_by(u8::eq) {
            let end = start + run.len() as u64 * PAGE_SIZE;
            if run.first() == Some(&wanted) {
                found.push(start..end);
            }
            start = end;
        }
        Ok(found)
    }
}

/// Maps a range of the process behind a pidfd by transparent huge pages (`MADV_COLLAPSE`).
pub fn collapse(process: BorrowedFd<'_>, range: &Range<u64>) -> io::Result<()> {
    let vector = libc::iovec {
        iov_base: range.start as *mut libc::c_void,
        iov_len: range.end.saturating_sub(range.start) as usize,
    };
    // SAFETY: the vector outlives the call, and this advice changes no contents.
    let result = unsafe {
        libc::syscall(
            libc::SYS_process_madvise,
            process.as_raw_fd(),
            ptr::from_ref(&vector),
            1usize,
            MADV_COLLAPSE,
            0,
        )
    };
    check_errno(result).map(drop)
}
