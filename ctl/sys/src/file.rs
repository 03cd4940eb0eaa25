// SPDX-License-Identifier: GPL-2.0
//! System calls on files and pipes.

use crate::check_errno;
use crate::new_fd;
use libc::EPIOCGPARAMS;
use linux_raw_sys::general;
use linux_raw_sys::ioctl;
use nix::poll::PollFd;
use nix::poll::PollFlags;
use nix::sys::statfs::fstatfs;
use nix::sys::statfs::FsType;
use nix::sys::statfs::BTRFS_SUPER_MAGIC;
use nix::sys::statfs::EXT4_SUPER_MAGIC;
use nix::sys::statfs::OVERLAYFS_SUPER_MAGIC;
use nix::sys::statfs::TMPFS_MAGIC;
use nix::sys::statfs::XFS_SUPER_MAGIC;
use rustix::fs::inotify;
use rustix::fs::AtFlags;
use rustix::fs::FlockOperation;
use rustix::fs::Mode;
use rustix::fs::OFlags;
use rustix::fs::SealFlags;
use rustix::fs::SeekFrom;
use rustix::fs::StatVfsMountFlags;
use rustix::io::Errno;
use rustix::io::ReadWriteFlags;
use rustix::pipe::PipeFlags;
use rustix::pipe::SpliceFlags;
use std::ffi::CStr;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::ptr;

/// The result of `statx(2)`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Status {
    /// Type and permissions.
    pub mode: u32,
    /// Device of the inode, in the encoding of `makedev(3)`.
    pub device: u64,
    /// Inode number.
    pub inode: u64,
    /// Size in bytes.
    pub size: u64,
    /// Device number of a device file.
    pub special: u64,
    /// Modification time, seconds.
    pub mtime_seconds: i64,
    /// Modification time, nanoseconds.
    pub mtime_nanoseconds: u32,
    /// Link count.
    pub links: u32,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// Access time, seconds.
    pub atime_seconds: i64,
    /// Access time, nanoseconds.
    pub atime_nanoseconds: u32,
    /// Status change time, seconds.
    pub ctime_seconds: i64,
    /// Status change time, nanoseconds.
    pub ctime_nanoseconds: u32,
    /// Bytes allocated on the file system.
    pub allocated: u64,
    /// `STATX_ATTR_*`, such as immutable, append-only and verity.
    pub attributes: u64,
}

/// Size of the kernel's `struct statx`.
pub const STATX_SIZE: usize = size_of::<libc::statx>();
/// The fields requested from `statx`.
pub const STATX_MASK: u32 = libc::STATX_BASIC_STATS;
/// `statx` flags for a file descriptor, bypassing the attribute cache of a network file system.
pub const STATX_FLAGS: i32 = libc::AT_EMPTY_PATH | libc::AT_STATX_FORCE_SYNC;

/// `statx` flags for a file descriptor, without asking the server of a network file system.
const CACHED: i32 = libc::AT_EMPTY_PATH | libc::AT_STATX_DONT_SYNC;

impl From<&libc::statx> for Status {
    fn from(status: &libc::statx) -> Self {
        Self {
            mode: status.stx_mode.into(),
            device: libc::makedev(status.stx_dev_major, status.stx_dev_minor),
            inode: status.stx_ino,
            size: status.stx_size,
            special: libc::makedev(status.stx_rdev_major, status.stx_rdev_minor),
            mtime_seconds: status.stx_mtime.tv_sec,
            mtime_nanoseconds: status.stx_mtime.tv_nsec,
            links: status.stx_nlink,
            uid: status.stx_uid,
            gid: status.stx_gid,
            atime_seconds: status.stx_atime.tv_sec,
            atime_nanoseconds: status.stx_atime.tv_nsec,
            ctime_seconds: status.stx_ctime.tv_sec,
            ctime_nanoseconds: status.stx_ctime.tv_nsec,
            allocated: status.stx_blocks.saturating_mul(512),
            attributes: status.stx_attributes & status.stx_attributes_mask,
        }
    }
}

impl Status {
    /// Decodes a `struct statx`.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        if bytes.len() < STATX_SIZE {
            return None;
        }
        // SAFETY: the length was checked above, and every bit pattern is a valid `statx`.
        let status = unsafe { ptr::read_unaligned(bytes.as_ptr().cast::<libc::statx>()) };
        Some(Self::from(&status))
    }

    /// Returns the file type bits of the mode.
    pub fn kind(&self) -> u32 {
        self.mode & libc::S_IFMT
    }

    /// Returns whether the file is the root of a mount.
    pub fn is_mount(&self) -> bool {
        self.attributes & libc::STATX_ATTR_MOUNT_ROOT as u64 != 0
    }
}

fn raw_statx(directory: i32, path: &CStr, flags: i32, mask: u32) -> io::Result<libc::statx> {
    // SAFETY: the structure has only integer fields, so all zeros is valid.
    let mut status: libc::statx = unsafe { std::mem::zeroed() };
    // SAFETY: the path is NUL-terminated, the structure outlives the call.
    let result = unsafe { libc::statx(directory, path.as_ptr(), flags, mask, &mut status) };
    check_errno(result.into()).map(|_| status)
}

pub(crate) fn statx(directory: i32, path: &CStr, flags: i32) -> io::Result<Status> {
    Ok(Status::from(&raw_statx(
        directory, path, flags, STATX_MASK,
    )?))
}

/// Returns the status of `path`, or of the symlink itself unless `follow`.
pub fn status_of_path(path: &CStr, follow: bool) -> io::Result<Status> {
    let link = if follow { 0 } else { libc::AT_SYMLINK_NOFOLLOW };
    statx(libc::AT_FDCWD, path, libc::AT_STATX_FORCE_SYNC | link)
}

/// Returns the status of an open file.
pub fn status_of(file: BorrowedFd<'_>) -> io::Result<Status> {
    statx(file.as_raw_fd(), c"", STATX_FLAGS)
}

/// Like [`status_of`], but does not ask the server of a network file system.
pub fn status_of_cached(file: BorrowedFd<'_>) -> io::Result<Status> {
    statx(file.as_raw_fd(), c"", CACHED)
}

/// Returns the ID of the mount of an open file. No other mount gets it until the next boot.
pub fn unique_mount_id(file: BorrowedFd<'_>) -> io::Result<u64> {
    Ok(raw_statx(file.as_raw_fd(), c"", CACHED, libc::STATX_MNT_ID_UNIQUE)?.stx_mnt_id)
}

/// Like [`status_of_cached`] for a path. It follows no last symlink, and triggers no automount.
pub fn cached_status_of_path(path: &CStr) -> io::Result<Status> {
    let flags = libc::AT_SYMLINK_NOFOLLOW | libc::AT_NO_AUTOMOUNT | libc::AT_STATX_DONT_SYNC;
    statx(libc::AT_FDCWD, path, flags)
}

/// Returns the status of the entry `name` of an open directory, without following symlinks.
pub fn status_at(directory: BorrowedFd<'_>, name: &CStr) -> io::Result<Status> {
    statx(directory.as_raw_fd(), name, libc::AT_SYMLINK_NOFOLLOW)
}

/// Unlinks the non-directory entry `name` of an open directory.
pub fn unlink_at(directory: BorrowedFd<'_>, name: &CStr) -> io::Result<()> {
    Ok(rustix::fs::unlinkat(directory, name, AtFlags::empty())?)
}

/// Returns the seals of a memfd.
pub fn seals(file: BorrowedFd<'_>) -> io::Result<u32> {
    Ok(rustix::fs::fcntl_get_seals(file)?.bits())
}

/// Adds seals to a memfd.
pub fn add_seals(file: BorrowedFd<'_>, seals: u32) -> io::Result<()> {
    let seals = SealFlags::from_bits_retain(seals);
    Ok(rustix::fs::fcntl_add_seals(file, seals)?)
}

/// Creates a non-blocking pipe. Returns the read end and the write end.
pub fn pipe() -> io::Result<(OwnedFd, OwnedFd)> {
    let flags = PipeFlags::CLOEXEC | PipeFlags::NONBLOCK;
    Ok(rustix::pipe::pipe_with(flags)?)
}

/// Returns the capacity of a pipe in bytes.
pub fn pipe_size(pipe: BorrowedFd<'_>) -> io::Result<u64> {
    Ok(rustix::pipe::fcntl_getpipe_size(pipe)? as u64)
}

/// Sets the capacity of a pipe in bytes.
pub fn set_pipe_size(pipe: BorrowedFd<'_>, size: u64) -> io::Result<()> {
    rustix::pipe::fcntl_setpipe_size(pipe, size as usize)?;
    Ok(())
}

/// Returns whether the inode is open for writing or, if `file` is writable, open at all through another open file.
///
/// It holds a lease for a moment, so the caller must block `SIGIO`, and own the file or have `CAP_LEASE`.
pub fn has_conflicting_open(file: BorrowedFd<'_>, is_writable: bool) -> io::Result<bool> {
    let set = |kind: i32| {
        // SAFETY: this command takes an integer.
        check_errno(unsafe { libc::fcntl(file.as_raw_fd(), libc::F_SETLEASE, kind) }.into())
    };
    match set(if is_writable {
        libc::F_WRLCK
    } else {
        libc::F_RDLCK
    }) {
        Ok(_) => set(libc::F_UNLCK).map(|_| false),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(true),
        Err(error) => Err(error),
    }
}

/// Returns the ID of the mount that a file is on.
pub fn mount_id(file: BorrowedFd<'_>) -> io::Result<u64> {
    Ok(raw_statx(file.as_raw_fd(), c"", CACHED, libc::STATX_MNT_ID)?.stx_mnt_id)
}

/// Takes a read lease (`F_SETLEASE`): `open` for writing blocks until `file` is closed, at most for `fs.lease-break-time`.
pub fn take_read_lease(file: BorrowedFd<'_>) -> io::Result<()> {
    // A break of the lease sends this signal, which is ignored, only until the owner is cleared.
    let signal = (linux_raw_sys::general::F_SETSIG as i32, libc::SIGURG);
    for (command, argument) in [
        signal,
        (libc::F_SETLEASE, libc::F_RDLCK),
        (libc::F_SETOWN, 0),
    ] {
        // SAFETY: these commands take an integer.
        check_errno(unsafe { libc::fcntl(file.as_raw_fd(), command, argument) }.into())?;
    }
    Ok(())
}

/// Returns the number of bytes queued in a pipe.
pub fn pipe_queued_bytes(pipe: BorrowedFd<'_>) -> io::Result<u64> {
    Ok(rustix::io::ioctl_fionread(pipe)?)
}

/// Returns whether this end of a pipe reports `POLLHUP`.
pub fn has_hung_up(pipe: BorrowedFd<'_>) -> io::Result<bool> {
    let mut entry = [PollFd::new(pipe, PollFlags::empty())];
    nix::poll::poll(&mut entry, 0u8)?;
    Ok(entry[0]
        .revents()
        .is_some_and(|events| events.contains(PollFlags::POLLHUP)))
}

/// Copies the queued data of the pipe `from` to the pipe `to` without consuming it. Returns the number of bytes.
pub fn tee(from: BorrowedFd<'_>, to: BorrowedFd<'_>, most: usize) -> io::Result<usize> {
    Ok(rustix::pipe::tee(from, to, most, SpliceFlags::NONBLOCK)?)
}

/// Reads into `buffer`.
pub fn read(from: BorrowedFd<'_>, buffer: &mut [u8]) -> io::Result<usize> {
    Ok(rustix::io::read(from, buffer)?)
}

/// Opens a file handle with `O_PATH` on the file system of `mount`.
pub fn open_by_handle(mount: BorrowedFd<'_>, kind: i32, bytes: &[u8]) -> io::Result<OwnedFd> {
    let mut handle = (bytes.len() as u32).to_ne_bytes().to_vec();
    handle.extend(kind.to_ne_bytes());
    handle.extend(bytes);
    let how = libc::O_PATH | libc::O_CLOEXEC;
    // SAFETY: `handle` is a `struct file_handle` with a matching `handle_bytes`, and outlives the call. It returns a new descriptor.
    unsafe {
        new_fd(libc::syscall(
            libc::SYS_open_by_handle_at,
            mount.as_raw_fd(),
            handle.as_mut_ptr(),
            how,
        ))
    }
}

/// Returns the type and bytes of the file handle of `path`, following symlinks.
pub fn handle_of(path: &CStr) -> io::Result<(i32, Vec<u8>)> {
    const MOST: usize = libc::MAX_HANDLE_SZ as usize;
    /// `struct file_handle`
    #[repr(C)]
    struct Handle {
        length: u32,
        kind: i32,
        bytes: [u8; MOST],
    }
    let mut handle = Handle {
        length: MOST as u32,
        kind: 0,
        bytes: [0; MOST],
    };
    let mut mount = 0i32;
    // SAFETY: the path is NUL-terminated; `handle` has room for `length` bytes, and it and `mount` outlive the call.
    check_errno(unsafe {
        libc::syscall(
            libc::SYS_name_to_handle_at,
            libc::AT_FDCWD,
            path.as_ptr(),
            &raw mut handle,
            &raw mut mount,
            libc::AT_SYMLINK_FOLLOW,
        )
    })?;
    let bytes = handle.bytes.get(..handle.length as usize);
    Ok((handle.kind, bytes.unwrap_or_default().to_vec()))
}

/// Adds or changes an inotify watch. Returns its watch descriptor.
pub fn inotify_watch(instance: BorrowedFd<'_>, path: &CStr, mask: u32) -> io::Result<u32> {
    let mask = inotify::WatchFlags::from_bits_retain(mask);
    Ok(inotify::add_watch(instance, path, mask)? as u32)
}

/// Calls `fanotify_mark(2)` on `path`. `how` holds `FAN_MARK_*` flags.
pub fn fanotify_mark(group: BorrowedFd<'_>, path: &CStr, how: u32, mask: u32) -> io::Result<()> {
    // SAFETY: the path is NUL-terminated.
    let result = unsafe {
        libc::fanotify_mark(
            group.as_raw_fd(),
            how,
            mask.into(),
            libc::AT_FDCWD,
            path.as_ptr(),
        )
    };
    check_errno(result.into())?;
    Ok(())
}

/// The owner of an open file, which receives `SIGIO` (`F_SETOWN_EX`). IDs are in the caller's PID namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SigioTarget {
    /// No owner is set, or it has exited.
    Nobody,
    /// The thread with this TID.
    Thread(u32),
    /// The process with this PID.
    Process(u32),
    /// The process group with this ID.
    Group(u32),
}

/// The signal-driven I/O settings of an open file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileOwner {
    /// The recipient.
    pub whom: SigioTarget,
    /// The signal (`F_SETSIG`); 0 for `SIGIO` without siginfo.
    pub signal: u32,
    /// Real UID of the process that set the owner.
    pub uid: u32,
    /// Effective UID of the process that set the owner.
    pub euid: u32,
}

/// Returns the owner and signal of an open file (include/uapi/asm-generic/fcntl.h).
pub fn owner(file: BorrowedFd<'_>) -> io::Result<FileOwner> {
    const F_GETSIG: i32 = general::F_GETSIG as i32;
    const F_GETOWN_EX: i32 = general::F_GETOWN_EX as i32;
    const F_GETOWNER_UIDS: i32 = general::F_GETOWNER_UIDS as i32;
    const F_OWNER_TID: i32 = general::F_OWNER_TID as i32;
    const F_OWNER_PID: i32 = general::F_OWNER_PID as i32;
    let (mut owner, mut users) = ([0i32; 2], [0u32; 2]);
    // SAFETY: no pointer is passed.
    let signal = check_errno(unsafe { libc::fcntl(file.as_raw_fd(), F_GETSIG) }.into())?;
    // SAFETY: `struct f_owner_ex` is two integers, and outlives the call.
    check_errno(unsafe { libc::fcntl(file.as_raw_fd(), F_GETOWN_EX, owner.as_mut_ptr()) }.into())?;
    // SAFETY: the kernel stores two UIDs in `users`, which outlives the call.
    let result = unsafe { libc::fcntl(file.as_raw_fd(), F_GETOWNER_UIDS, users.as_mut_ptr()) };
    check_errno(result.into())?;
    let [kind, number] = owner;
    let number = number.unsigned_abs();
    let whom = match (number, kind) {
        (0, _) => SigioTarget::Nobody,
        (_, F_OWNER_TID) => SigioTarget::Thread(number),
        (_, F_OWNER_PID) => SigioTarget::Process(number),
        _ => SigioTarget::Group(number),
    };
    let [uid, euid] = users;
    Ok(FileOwner {
        whom,
        signal: signal as u32,
        uid,
        euid,
    })
}

/// Sets the next watch descriptor of an inotify instance.
pub fn inotify_set_next(instance: BorrowedFd<'_>, number: u32) -> io::Result<()> {
    const INOTIFY_IOC_SETNEXTWD: libc::c_ulong = ioctl::INOTIFY_IOC_SETNEXTWD as libc::c_ulong;
    // SAFETY: no pointer is passed.
    let result = unsafe { libc::ioctl(instance.as_raw_fd(), INOTIFY_IOC_SETNEXTWD, number) };
    check_errno(result.into())?;
    Ok(())
}

/// Returns the busy-poll parameters of an epoll instance (`struct epoll_params`, include/uapi/linux/eventpoll.h), or
/// `None` if the kernel does not support them.
pub fn epoll_polling(set: BorrowedFd<'_>) -> io::Result<Option<[u8; 8]>> {
    let mut parameters = [0u8; 8];
    // SAFETY: the structure has 8 bytes and outlives the call.
    let result = unsafe { libc::ioctl(set.as_raw_fd(), EPIOCGPARAMS, parameters.as_mut_ptr()) };
    match check_errno(result.into()) {
        Ok(_) => Ok(Some(parameters)),
        Err(error)
            if [libc::ENOTTY, libc::EINVAL, libc::EOPNOTSUPP]
                .map(Some)
                .contains(&error.raw_os_error()) =>
        {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Makes a timerfd account for pending expirations and rearm itself, as a side effect of `timerfd_gettime(2)`. A reader
/// sees no difference.
pub fn settle_timer(timer: BorrowedFd<'_>) -> io::Result<()> {
    rustix::time::timerfd_gettime(timer)?;
    Ok(())
}

/// The permission bits of a mode.
pub const RIGHTS: u32 = 0o7777;

/// Returns whether other hosts may share the file, which is assumed unless its file system is a known local one.
pub fn may_be_shared(file: BorrowedFd<'_>) -> bool {
    const OWN: [FsType; 5] = [
        BTRFS_SUPER_MAGIC,
        EXT4_SUPER_MAGIC,
        OVERLAYFS_SUPER_MAGIC,
        TMPFS_MAGIC,
        XFS_SUPER_MAGIC,
    ];
    let found = fstatfs(file);
    found.map_or(true, |found| !OWN.contains(&found.filesystem_type()))
}

/// Writes at `offset`, or atomically at the end of the file. Returns the count.
pub fn write_at(file: BorrowedFd<'_>, data: &[u8], offset: Option<u64>) -> io::Result<usize> {
    let flags = offset.map_or(ReadWriteFlags::APPEND, |_| ReadWriteFlags::empty());
    // -1 would mean the file's position.
    let offset = libc::off_t::try_from(offset.unwrap_or(0)).map_err(io::Error::other)?;
    Ok(rustix::io::pwritev2(
        file,
        &[io::IoSlice::new(data)],
        offset as u64,
        flags,
    )?)
}

/// An entry of a directory: `d_ino`, `d_off`, `d_type` and the name.
pub type DirectoryEntry = (u64, u64, u8, Vec<u8>);

/// Reads some entries of a directory from `offset` on, which is 0 or a `d_off`.
pub fn entries(directory: BorrowedFd<'_>, offset: i64) -> io::Result<Vec<DirectoryEntry>> {
    nix::unistd::lseek(directory, offset, nix::unistd::Whence::SeekSet)?;
    let (mut buffer, fd) = (vec![0u8; 32 << 10], directory.as_raw_fd());
    // SAFETY: the length is that of the buffer.
    let length = check_errno(unsafe {
        libc::syscall(libc::SYS_getdents64, fd, buffer.as_mut_ptr(), buffer.len())
    })?;
    let mut rest = &buffer[..length as usize];
    // `struct linux_dirent64`
    let next = || {
        let (inode, more) = rest.split_first_chunk()?;
        let (after, more) = more.split_first_chunk()?;
        let (size, more) = more.split_first_chunk()?;
        let (kind, name) = more.split_first()?;
        let name = CStr::from_bytes_until_nul(name).ok()?.to_bytes().to_vec();
        let entry = (
            u64::from_ne_bytes(*inode),
            u64::from_ne_bytes(*after),
            *kind,
            name,
        );
        rest = rest.get(usize::from(u16::from_ne_bytes(*size))..)?;
        Some(entry)
    };
    Ok(std::iter::from_fn(next).collect())
}

/// Takes an exclusive or a shared `flock` lock without waiting, or with `None` releases it.
pub fn flock(file: BorrowedFd<'_>, is_exclusive: Option<bool>) -> io::Result<()> {
    let how = match is_exclusive {
        Some(true) => FlockOperation::NonBlockingLockExclusive,
        Some(false) => FlockOperation::NonBlockingLockShared,
        None => FlockOperation::NonBlockingUnlock,
    };
    Ok(rustix::fs::flock(file, how)?)
}

const HOMEFS_LOCKS_SIZE: usize = 16_000;
/// The ioctl that reads the locks of an open file of homefs.
pub const HOMEFS_LOCKS: u32 = nix::request_code_read!(0xf7, 0x6c, HOMEFS_LOCKS_SIZE) as u32;

/// Returns the answer to [`HOMEFS_LOCKS`], followed by zeroes.
pub fn homefs_locks(file: BorrowedFd<'_>) -> io::Result<Vec<u8>> {
    let mut answer = vec![0u8; HOMEFS_LOCKS_SIZE];
    // SAFETY: the buffer has the size that the command encodes.
    let result = unsafe { libc::ioctl(file.as_raw_fd(), HOMEFS_LOCKS.into(), answer.as_mut_ptr()) };
    check_errno(result.into()).map(|_| answer)
}

/// The ioctls that do `flock` with this operation and `LOCK_NB`, and `syncfs`, on the home node.
pub const HOMEFS_FLOCK: u32 = nix::request_code_write!(0xf7, 0x6d, size_of::<i32>()) as u32;
/// See [`HOMEFS_FLOCK`].
pub const HOMEFS_SYNCFS: u32 = nix::request_code_write!(0xf7, 0x6e, size_of::<i32>()) as u32;

/// Makes one of those two.
pub fn homefs_call(file: BorrowedFd<'_>, command: u32, argument: i32) -> io::Result<()> {
    if ![HOMEFS_FLOCK, HOMEFS_SYNCFS].contains(&command) {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    // SAFETY: both commands only read an `int`.
    check_errno(
        unsafe { libc::ioctl(file.as_raw_fd(), command.into(), &raw const argument) }.into(),
    )
    .map(drop)
}

/// Flushes an open file's data and metadata to storage.
pub fn sync(file: BorrowedFd<'_>) -> io::Result<()> {
    Ok(rustix::fs::fsync(file)?)
}

/// Returns the next offset at or after `offset` that holds data, or a hole if `hole`. Returns `None` at the end of the
/// file.
pub fn seek_content(file: BorrowedFd<'_>, offset: u64, hole: bool) -> io::Result<Option<u64>> {
    let from = if hole { SeekFrom::Hole } else { SeekFrom::Data };
    match rustix::fs::seek(file, from(offset)) {
        Err(Errno::NXIO) => Ok(None),
        found => Ok(Some(found?)),
    }
}

/// Fills `buffer` from `offset`. What is beyond the end of the file reads as zeros.
pub fn read_padded(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<()> {
    let mut filled = 0;
    while filled < buffer.len() {
        match file.read_at(&mut buffer[filled..], offset + filled as u64) {
            Ok(0) => break,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            length => filled += length?,
        }
    }
    buffer[filled..].fill(0);
    Ok(())
}

/// The restrictions and free space of a mount.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MountFlags {
    /// Mounted `ro`.
    pub read_only: bool,
    /// Mounted `noexec`.
    pub no_exec: bool,
    /// Available bytes.
    pub free: u64,
}

/// Returns the restrictions and free space of the mount that contains `path`.
pub fn mount_flags(path: &CStr) -> io::Result<MountFlags> {
    let status = rustix::fs::statvfs(path)?;
    Ok(MountFlags {
        read_only: status.f_flag.contains(StatVfsMountFlags::RDONLY),
        no_exec: status.f_flag.contains(StatVfsMountFlags::NOEXEC),
        free: status.f_bavail.saturating_mul(status.f_frsize),
    })
}

/// Returns whether opening the file for writing fails with `ETXTBSY`. Opens it briefly, and changes nothing.
pub fn is_busy(path: &CStr) -> bool {
    let flags =
        OFlags::WRONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    rustix::fs::open(path, flags, Mode::empty()).err() == Some(Errno::TXTBSY)
}
