// SPDX-License-Identifier: GPL-2.0
//! Finds the ranges that have changed in large files on ext4, XFS and btrfs, so that the freeze need not hash them whole.
//!
//! A round takes the events, waits for a [`grace_period`], calls [`rearm`] on a file, and reads its ranges. A change is then
//! either seen by that read, or has a later event. There are three ways to change data:
//!
//! - **Through the page cache**, by any system call or mapping. `writeback_dirty_folio` fires when a clean folio becomes dirty.
//!   [`rearm`] cleans and write-protects all folios, so the next change of each fires again. The event comes just before the
//!   folio is tagged for writeback, with interrupts off; the grace period waits for that.
//! - **By direct I/O.** `iomap_dio_complete` fires after the I/O and the invalidation of the page cache.
//! - **By changing extents**: truncation, fallocate, reflinks and exchanges. Each has a tracepoint of its file system, which
//!   fires under the exclusive inode lock. [`rearm`] waits for that lock. On btrfs it is the locking of the range, which
//!   uncached reads and writeback do too; [`as_reader`] hides the sender's own.
//!
//! DAX and ext4's data journaling write in other ways, and tmpfs has no writeback.
//! Events are matched by inode number alone, because that of a folio names no file system. A false match costs a comparison.

use super::polled::Polled;
use super::tracefs::Field;
use super::tracefs::Instance;
use crate::inode::Inode;
use crate::range_set::RangeSet;
use rustix::fs;
use rustix::fs::IFlags;
use rustix::io::Errno;
use std::collections::HashMap;
use std::collections::HashSet;
use std::ffi::CStr;
use std::io;
use std::ops::Range;
use std::os::fd::AsFd;

const WHOLE: Range<u64> = 0..u64::MAX;
const EXT4_BLOCK: u64 = 4096;
/// Routine results of direct I/O: io_uring and XFS first try without blocking, and btrfs without page faults. The retry has its
/// own event. If there is none, the writer is told that nothing was written.
const RETRIED: [i32; 2] = [-libc::EAGAIN, -libc::EFAULT];

/// Computes the changed bytes from the fields after the inode number.
type Decode = fn(u64, u64) -> Range<u64>;
/// A name, the field with the inode number and up to two more, and their meaning.
type Tracepoint = (&'static str, &'static [&'static str], Decode);

const COMMON: &[Tracepoint] = &[
    ("writeback/writeback_dirty_folio", &["ino", "index"], folio),
    (
        "iomap/iomap_dio_complete",
        &["ino", "pos", "ret"],
        direct_io,
    ),
];
const EXT4: &[Tracepoint] = &[
    // Truncation, hole punching, collapsing, inserting and `EXT4_IOC_MOVE_EXT`.
    (
        "ext4/ext4_es_remove_extent",
        &["ino", "lblk", "len"],
        ext4_extent,
    ),
    ("ext4/ext4_zero_range", &["ino", "offset", "len"], bytes),
    // For kernels that take the lock only within `ext4_zero_range()`.
    ("ext4/ext4_fallocate_exit", &["ino", "pos"], tail),
];
const XFS: &[Tracepoint] = &[
    (
        "xfs/xfs_itruncate_extents_start",
        &["ino", "new_size"],
        tail,
    ),
    ("xfs/xfs_free_file_space", &["ino"], whole),
    ("xfs/xfs_zero_file_space", &["ino"], whole),
    ("xfs/xfs_collapse_file_space", &["ino"], whole),
    ("xfs/xfs_insert_file_space", &["ino"], whole),
    (
        "xfs/xfs_reflink_remap_range",
        &["dest_ino", "dest_offset", "len"],
        bytes,
    ),
    ("xfs/xfs_exchrange_before", &["ino"], whole),
    ("xfs/xfs_swap_extent_before", &["ino"], whole),
];
const BTRFS_LOCK: &str = "btrfs/btrfs_set_extent_bit";
const BTRFS: &[Tracepoint] = &[(BTRFS_LOCK, &["ino", "start", "len"], btrfs_extent)];
/// The name of a thread within [`as_reader`]. Unlike its ID, that is the same in each PID namespace.
const READER: &CStr = c"pmig-compare";

fn whole(_: u64, _: u64) -> Range<u64> {
    WHOLE
}

fn tail(offset: u64, _: u64) -> Range<u64> {
    offset..u64::MAX
}

fn bytes(offset: u64, length: u64) -> Range<u64> {
    offset..offset.saturating_add(length)
}

/// The event lacks the folio's size. But a folio is aligned to its size, which is at most that of a huge page.
fn folio(index: u64, _: u64) -> Range<u64> {
    let page = rustix::param::page_size() as u64;
    bytes(
        index.saturating_mul(page),
        page << (index | (page / 8)).trailing_zeros(),
    )
}

/// The event does not tell reads from writes. A failed write may have changed a part of its range, which is unknown.
fn direct_io(position: u64, result: u64) -> Range<u64> {
    match result as i64 {
        ..0 if RETRIED.contains(&(result as i32)) => 0..0,
        ..0 => WHOLE,
        _ => position.saturating_sub(result)..position,
    }
}

fn ext4_extent(block: u64, count: u64) -> Range<u64> {
    bytes(
        block.saturating_mul(EXT4_BLOCK),
        count.saturating_mul(EXT4_BLOCK),
    )
}

/// The length overflows in a truncation to zero.
fn btrfs_extent(offset: u64, length: u64) -> Range<u64> {
    bytes(offset, if length == 0 { u64::MAX } else { length })
}

fn tracepoints(inode: &Inode) -> io::Result<&'static [Tracepoint]> {
    let file_system = fs::fstatfs(&inode.file)?;
    match file_system.f_type {
        libc::XFS_SUPER_MAGIC => Ok(XFS),
        libc::BTRFS_SUPER_MAGIC => Ok(BTRFS),
        libc::EXT4_SUPER_MAGIC => {
            let device = inode.status.st_dev;
            let disk = std::fs::read_link(format!(
                "/sys/dev/block/{}:{}",
                fs::major(device),
                fs::minor(device)
            ))?;
            let name = disk.file_name().unwrap_or_default().display();
            if std::fs::read_to_string(format!("/proc/fs/ext4/{name}/options"))?
                .contains("data=journal")
            {
                return Err(io::Error::other("ext4 is mounted with data=journal"));
            }
            if file_system.f_bsize as u64 != EXT4_BLOCK {
                return Err(io::Error::other("ext4's block size is not 4 KiB"));
            }
            Ok(EXT4)
        }
        _ => Err(io::Error::other(
            "only ext4, XFS and btrfs report changed ranges",
        )),
    }
}

/// Whether all changes of this file on a traced file system have events.
pub(crate) fn is_traceable(inode: &Inode, flags: IFlags) -> io::Result<bool> {
    let status = fs::statx(
        &inode.file,
        "",
        fs::AtFlags::EMPTY_PATH,
        fs::StatxFlags::empty(),
    )?;
    Ok(!flags.contains(IFlags::JOURNALING)
        && !status.stx_attributes.contains(fs::StatxAttributes::DAX))
}

/// Waits for an RCU grace period.
pub(crate) fn grace_period() -> io::Result<()> {
    Ok(rustix::thread::membarrier(
        rustix::thread::MembarrierCommand::Global,
    )?)
}

/// Completes the changes whose events have been taken, and makes each further change fire an event.
pub(crate) fn rearm(inode: &Inode) -> io::Result<()> {
    // ext4 and btrfs take the inode lock to seek, and XFS to read.
    match fs::seek(&inode.file, fs::SeekFrom::Data(i64::MAX as u64)) {
        Ok(_) | Err(Errno::NXIO) => rustix::io::pread(&inode.file, &mut [0u8][..], 0)?,
        Err(errno) => return Err(errno.into()),
    };
    if fs::fstatfs(&inode.file)?.f_type == libc::BTRFS_SUPER_MAGIC {
        // With compression, the first call only hands the locked folios to a worker; see `btrfs_fdatawrite_range()`.
        pmig_sys::file_changes::write_back(inode.file.as_fd())?;
    }
    pmig_sys::file_changes::write_back(inode.file.as_fd())
}

/// Runs `read`, which must change no file, so that what it reads on btrfs does not count as changed.
pub(crate) fn as_reader<T>(read: impl FnOnce() -> T) -> io::Result<T> {
    let name = rustix::thread::name()?;
    rustix::thread::set_name(READER)?;
    let result = read();
    rustix::thread::set_name(&name)?;
    Ok(result)
}

/// The changed ranges by inode number.
pub(crate) type ChangedRanges = HashMap<u64, RangeSet>;

/// Traces the large files of all trees.
#[derive(Default)]
pub(crate) struct Tracer {
    pub(crate) instance: Option<Instance>,
    formats: HashMap<u64, (Vec<Field>, Decode)>,
    /// Whether each file system is traced, or why not.
    devices: HashMap<u64, Result<(), String>>,
    watched: HashSet<u64>,
    changed: ChangedRanges,
    has_lost_events: bool,
}

impl Tracer {
    pub(crate) fn start() -> io::Result<Polled<Self>> {
        Polled::new(Self::default(), Self::poll)
    }

    /// Reports the changes of `inode` from now on, or says why it cannot.
    pub(crate) fn watch(&mut self, inode: &Inode) -> Result<(), String> {
        let device = inode.status.st_dev;
        if !self.devices.contains_key(&device) {
            let result = self.enable(inode);
            self.devices.insert(device, result);
        }
        self.check(inode)?;
        self.watched.insert(inode.status.st_ino);
        Ok(())
    }

    /// Fails if [`Self::watch`] has failed on the file system of `inode`.
    pub(crate) fn check(&self, inode: &Inode) -> Result<(), String> {
        self.devices
            .get(&inode.status.st_dev)
            .cloned()
            .unwrap_or(Ok(()))
    }

    fn enable(&mut self, inode: &Inode) -> Result<(), String> {
        let specific = tracepoints(inode).map_err(|error| error.to_string())?;
        if !rustix::thread::membarrier_query().contains(rustix::thread::MembarrierQuery::GLOBAL) {
            return Err("membarrier is unavailable, as with nohz_full".into());
        }
        let instance = match &mut self.instance {
            Some(instance) => instance,
            none => none.insert(Instance::new().map_err(|error| format!("tracefs: {error}"))?),
        };
        for &(name, fields, decode) in specific.iter().chain(COMMON) {
            let failed = |error: io::Error| format!("tracepoint {name}: {error}");
            if name == BTRFS_LOCK {
                let filter = format!("COMM != \"{}\"", READER.to_string_lossy());
                instance
                    .set(&format!("events/{name}/filter"), &filter)
                    .map_err(failed)?;
            }
            let (id, fields) = instance.enable(name, fields).map_err(failed)?;
            self.formats.insert(id, (fields, decode));
        }
        Ok(())
    }

    /// Returns the changes since the last call, or `None` if events were lost.
    pub(crate) fn take(&mut self) -> Option<ChangedRanges> {
        self.poll();
        let changed = std::mem::take(&mut self.changed);
        let is_off = self
            .instance
            .as_ref()
            .is_some_and(|instance| !instance.is_on());
        let has_lost_events = std::mem::replace(&mut self.has_lost_events, is_off);
        (!has_lost_events && !is_off).then_some(changed)
    }

    fn poll(&mut self) {
        let Some(instance) = &self.instance else {
            return;
        };
        self.has_lost_events |= !instance.drain(|event| {
            let (fields, decode) = self.formats.get(&Field::TYPE.read(event)?)?;
            let field = |index: usize| fields.get(index).map_or(Some(0), |field| field.read(event));
            if let Some(&inode) = self.watched.get(&field(0)?) {
                self.changed
                    .entry(inode)
                    .or_default()
                    .insert(decode(field(1)?, field(2)?));
            }
            Some(())
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn direct_io_that_is_retried_does_not_mark_the_whole_file() {
        let failed = |errno: i32| direct_io(8192, i64::from(-errno) as u64);
        assert!(failed(libc::EAGAIN).is_empty() && failed(libc::EFAULT).is_empty());
        assert_eq!(failed(libc::EIO), WHOLE);
        assert_eq!(direct_io(8192, 512), 7680..8192);
    }
}
