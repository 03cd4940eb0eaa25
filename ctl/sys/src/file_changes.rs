// SPDX-License-Identifier: GPL-2.0
//! System calls for tracking the changes of files.

use crate::check_errno;
use std::io;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::os::fd::FromRawFd;
use std::os::fd::OwnedFd;

/// Creates a fanotify group with these `FAN_*` flags.
pub fn fanotify_group(flags: u32) -> io::Result<OwnedFd> {
    // SAFETY: the call takes no pointers.
    let group = unsafe { libc::fanotify_init(flags | libc::FAN_CLOEXEC, 0) };
    check_errno(group.into())?;
    // SAFETY: the kernel has just returned this descriptor, so nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(group) })
}

/// An event of a fanotify group that reports file handles.
#[derive(Clone, Copy, Debug)]
pub struct Event<'a> {
    /// Its `FAN_*` bits.
    pub mask: u64,
    /// The process that has caused it.
    pub pid: u32,
    records: &'a [u8],
}

/// A `struct fanotify_event_info_fid`.
#[derive(Clone, Copy, Debug)]
pub struct EventFile<'a> {
    /// A `FAN_EVENT_INFO_TYPE_*`.
    pub kind: u8,
    /// The `f_fsid` of its file system.
    pub file_system: u64,
    /// A `struct file_handle`.
    pub handle: &'a [u8],
    /// If that is a directory's: the entry, or `.`.
    pub name: &'a [u8],
}

impl<'a> Event<'a> {
    /// `FAN_EVENT_METADATA_LEN`
    const HEADER: usize = 24;

    fn split_off(bytes: &mut &'a [u8]) -> Option<Self> {
        let event = bytes.split_off(..u32::from_ne_bytes(field(bytes, 0)?) as usize)?;
        Some(Self {
            mask: u64::from_ne_bytes(field(event, 8)?),
            pid: u32::from_ne_bytes(field(event, 20)?),
            records: event.get(Self::HEADER..)?,
        })
    }

    /// Returns the files that it concerns.
    pub fn files(self) -> impl Iterator<Item = EventFile<'a>> {
        let mut records = self.records;
        std::iter::from_fn(move || {
            let record = records.split_off(..u16::from_ne_bytes(field(records, 2)?).into())?;
            let length = 8 + u32::from_ne_bytes(field(record, 12)?) as usize;
            let (handle, rest) = record.get(12..)?.split_at_checked(length)?;
            Some(EventFile {
                kind: record[0],
                file_system: u64::from_ne_bytes(field(record, 4)?),
                handle,
                name: rest.split(|&byte| byte == 0).next()?,
            })
        })
    }
}

fn field<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

/// Visits at least the events that the non-blocking `group` has queued now, and ends even if more keep arriving. Returns whether
/// none was lost.
pub fn drain_events(group: BorrowedFd<'_>, mut visit: impl FnMut(Event<'_>)) -> io::Result<bool> {
    let mut remaining = rustix::io::ioctl_fionread(group)? as usize / Event::HEADER;
    let (mut buffer, mut is_complete) = ([0; 16384], true);
    while remaining > 0 {
        let mut events = match rustix::io::read(group, &mut buffer[..]) {
            Err(rustix::io::Errno::AGAIN) => break,
            length => &buffer[..length?],
        };
        while !events.is_empty() {
            let event = Event::split_off(&mut events).ok_or(io::ErrorKind::InvalidData)?;
            match event.mask & libc::FAN_Q_OVERFLOW {
                0 => visit(event),
                _ => is_complete = false,
            }
            remaining = remaining.saturating_sub(1);
        }
    }
    Ok(is_complete)
}

/// Returns the `struct file_handle` by which fanotify identifies `file`.
pub fn fanotify_handle(file: BorrowedFd<'_>) -> io::Result<Vec<u8>> {
    const HEADER: usize = 8;
    let mut handle = [0u32; (HEADER + libc::MAX_HANDLE_SZ as usize) / 4];
    handle[0] = libc::MAX_HANDLE_SZ as u32;
    let mut mount = 0i32;
    // SAFETY: the path is NUL-terminated; `handle` has room for the length that it states; it and `mount` outlive the call.
    check_errno(unsafe {
        libc::syscall(
            libc::SYS_name_to_handle_at,
            file.as_raw_fd(),
            c"".as_ptr(),
            handle.as_mut_ptr(),
            &raw mut mount,
            libc::AT_EMPTY_PATH | libc::AT_HANDLE_FID,
        )
    })?;
    Ok(zerocopy::IntoBytes::as_bytes(&handle)[..HEADER + handle[0] as usize].to_vec())
}

/// Writes back the dirty folios of `file`, which write-protects their mappings. Flushes neither metadata nor the device.
pub fn write_back(file: BorrowedFd<'_>) -> io::Result<()> {
    let wait = libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    sync_file_range(file, wait | libc::SYNC_FILE_RANGE_WRITE)
}

/// Starts the writeback of `file`.
pub fn start_writeback(file: BorrowedFd<'_>) -> io::Result<()> {
    sync_file_range(file, libc::SYNC_FILE_RANGE_WRITE)
}

fn sync_file_range(file: BorrowedFd<'_>, flags: u32) -> io::Result<()> {
    // SAFETY: the call takes no pointers.
    check_errno(unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) }.into()).map(drop)
}

/// A Linux AIO context. Tests write through it, because fanotify does not report that.
#[derive(Debug)]
pub struct AioContext(libc::c_ulong);

impl AioContext {
    /// Creates a context for one request at a time.
    pub fn new() -> io::Result<Self> {
        let mut id: libc::c_ulong = 0;
        // SAFETY: `id` outlives the call.
        check_errno(unsafe { libc::syscall(libc::SYS_io_setup, 1, &raw mut id) })?;
        Ok(Self(id))
    }

    /// Submits a write and waits for it. Returns the number of bytes written.
    pub fn write_at(&mut self, file: BorrowedFd<'_>, data: &[u8], offset: u64) -> io::Result<u64> {
        const IOCB_CMD_PWRITE: u64 = 1;
        // `struct iocb` and `struct io_event` of include/uapi/linux/aio_abi.h, little-endian.
        let command = IOCB_CMD_PWRITE | ((file.as_raw_fd() as u64) << 32);
        let mut request = [
            0,
            0,
            command,
            data.as_ptr() as u64,
            data.len() as u64,
            offset,
            0,
            0,
        ];
        let mut event = [0i64; 4];
        let requests = [request.as_mut_ptr()];
        // SAFETY: the kernel writes to `request` only during the call, and only reads `data`.
        check_errno(unsafe {
            libc::syscall(libc::SYS_io_submit, self.0, 1usize, requests.as_ptr())
        })?;
        // SAFETY: `event` has room for the one event that is asked for; the timeout is null.
        while let Err(error) = check_errno(unsafe {
            libc::syscall(
                libc::SYS_io_getevents,
                self.0,
                1usize,
                1usize,
                event.as_mut_ptr(),
                0usize,
            )
        }) {
            if error.kind() != io::ErrorKind::Interrupted {
                return Err(error);
            }
        }
        u64::try_from(event[2]).map_err(|_| io::Error::from_raw_os_error(-event[2] as i32))
    }
}

impl Drop for AioContext {
    fn drop(&mut self) {
        // SAFETY: it unmaps only the ring of this context, to which there is no reference.
        unsafe { libc::syscall(libc::SYS_io_destroy, self.0) };
    }
}
