// SPDX-License-Identifier: GPL-2.0
//! Dirty page tracking for one shmem file.

use pmig_image::file::OpenFile;
use pmig_image::parallel::in_background;
use pmig_image::ranges;
use pmig_image::tree::Tree;
use pmig_image::tree::Uses;
use pmig_sys::file;
use pmig_sys::kernel::Kernel;
use pmig_sys::tracker::ShmemTracker;
use pmig_wire::mm::vma;
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsFd;
use std::panic::RefUnwindSafe;
use std::panic::UnwindSafe;
use std::sync::OnceLock;

/// Smaller files are not worth a tracker.
pub const MIN_SIZE: u64 = 256 << 10;

/// Tells which pages of a shmem file have not changed since they were armed. It keeps no reference to the file, which
/// a capture would count as another process's. Whatever fails leaves pages dirty.
#[derive(Debug)]
pub struct ShmemLog {
    tracker: Option<ShmemTracker>,
    /// The windows with armed pages.
    windows: BTreeSet<u64>,
    /// The first error.
    pub failure: OnceLock<io::Error>,
}

// The public `Deltas` has both traits, which `io::Error` would take away. The error is set once, and then only read.
impl UnwindSafe for ShmemLog {}
impl RefUnwindSafe for ShmemLog {}

/// Returns the windows that `parts` overlap.
pub fn windows(parts: &[Range<u64>]) -> BTreeSet<u64> {
    let of = |part: &Range<u64>| {
        part.start / ShmemTracker::WINDOW..part.end.div_ceil(ShmemTracker::WINDOW)
    };
    parts.iter().flat_map(of).collect()
}

/// Returns whether all writes of `tree` set `PG_dirty`. Those to the fixed buffers of io_uring do not (`io_release_ubuf()`,
/// io_uring/rsrc.c).
pub fn is_reliable(tree: &Tree) -> bool {
    tree.rings.is_empty()
}

impl ShmemLog {
    /// Starts tracking `file`, the inode of `of`, if that is shmem and the processes cannot notice.
    pub fn start(
        kernel: &mut dyn Kernel,
        (tree, uses): (&Tree, &Uses<'_>),
        of: &OpenFile,
        file: &File,
    ) -> Option<Self> {
        // The tracker's page references would make `F_SEAL_WRITE` fail (`memfd_wait_for_pins()`, mm/memfd.c).
        let is_sealable =
            file::seals(file.as_fd()).ok()? & (libc::F_SEAL_SEAL | libc::F_SEAL_WRITE) as u32 == 0;
        // Zapping a PTE undoes `mlock`.
        let same = tree
            .files
            .iter()
            .filter(|other| other.object() == of.object());
        let mut vmas = same.flat_map(|other| uses.vmas(other.id()));
        let is_locked = vmas.any(|(_, vma)| vma.flags.get() & vma::LOCKED != 0);
        if is_sealable || is_locked || of.file.size.get() < MIN_SIZE || !is_reliable(tree) {
            return None;
        }
        let tracker = kernel.track_shmem().map_err(|error| {
            error
                .errno()
                .map_or_else(|| io::Error::other(error), io::Error::from_raw_os_error)
        });
        let bound = tracker
            .map(ShmemTracker::new)
            .and_then(|tracker| tracker.clean(file.as_fd(), 0).map(|_| tracker));
        match bound {
            Ok(tracker) => Some(Self {
                tracker: Some(tracker),
                windows: BTreeSet::new(),
                failure: OnceLock::new(),
            }),
            // A file of hugetlbfs has seals too.
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => None,
            Err(error) => Some(Self::failed(error)),
        }
    }

    /// Returns a log in which all pages are dirty because of `error`.
    pub fn failed(error: io::Error) -> Self {
        Self {
            tracker: None,
            windows: BTreeSet::new(),
            failure: error.into(),
        }
    }

    /// Returns the value, or records the error.
    pub fn recorded<T>(&self, result: io::Result<T>) -> Option<T> {
        result
            .map_err(|error| self.failure.get_or_init(|| error))
            .ok()
    }

    /// Arms the dirty pages of a window, and returns them. They count as sent from here on.
    pub fn arm(&mut self, file: &File, window: u64) -> Vec<Range<u64>> {
        let armed = self
            .tracker
            .as_ref()
            .and_then(|tracker| self.recorded(tracker.arm(file.as_fd(), window)));
        self.windows.insert(window);
        armed.unwrap_or_else(|| {
            self.stop();
            Vec::new()
        })
    }

    /// Returns the clean bytes below `size`. The result is exact only while all writers are frozen.
    pub fn clean(&self, file: &File, size: u64) -> Vec<Range<u64>> {
        let of = |window: &u64| self.recorded(self.tracker.as_ref()?.clean(file.as_fd(), *window));
        let clean = ranges::join(self.windows.iter().filter_map(of).flatten().collect());
        ranges::clip(&clean, &(0..size)).collect()
    }

    /// Makes all pages count as dirty for good.
    pub fn stop(&mut self) {
        in_background(self.tracker.take(), drop);
    }
}

impl Drop for ShmemLog {
    fn drop(&mut self) {
        self.stop();
    }
}
