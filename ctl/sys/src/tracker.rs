// SPDX-License-Identifier: GPL-2.0
//! The module's write tracker ([`pmig_wire::pages::tracker`]), and [`collapse`], which restores the transparent huge
//! pages that [`Tracker::split`] has split.

use crate::check_errno;
use libc::MADV_COLLAPSE;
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
use zerocopy::FromZeros;

/// The page table invalidations since the last [`Tracker::reset`]. The ranges are unordered, and may cover too much.
#[derive(Debug)]
pub struct Invalidations {
    /// Unmapped, or moved away.
    pub unmapped: Vec<Range<u64>>,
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

    /// Empties the log.
    pub fn reset(&self) -> io::Result<()> {
        self.request(tracker::RESET, 0)
    }

    /// Reads the log. Fails if soft-dirty bits have been cleared since the reset.
    pub fn invalidations(&self) -> io::Result<Invalidations> {
        let mut log = [[PageRange::new_zeroed(); SLOTS]; 2];
        self.request(tracker::READ_LOG, ptr::from_mut(&mut log) as usize)?;
        let [unmapped, other] = log.map(|half| {
            let all = half.iter().map(|slot| slot.start.get()..slot.end.get());
            all.filter(|range| !range.is_empty()).collect()
        });
        Ok(Invalidations { unmapped, other })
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
