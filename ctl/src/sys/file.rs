// SPDX-License-Identifier: GPL-2.0
//! Files and pipes.

use super::answer;
use nix::sys::statfs::fstatfs;
use nix::sys::statfs::FsType;
use nix::sys::statfs::BTRFS_SUPER_MAGIC;
use nix::sys::statfs::EXT4_SUPER_MAGIC;
use nix::sys::statfs::OVERLAYFS_SUPER_MAGIC;
use nix::sys::statfs::TMPFS_MAGIC;
use nix::sys::statfs::XFS_SUPER_MAGIC;
use std::ffi::CStr;
use std::io;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::os::fd::FromRawFd;
use std::os::fd::OwnedFd;
use std::ptr;

/// What identifies a file and its content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Status {
    /// Type and permissions.
    pub mode: u32,
    /// Device of the inode, in the encoding of `makedev(3)`.
    pub device: u64,
    /// Inode number.
    pub inode: u64,
    /// Bytes.
    pub size: u64,
    /// Device that a device file stands for.
    pub special: u64,
    /// Time of the last change of the content, seconds.
    pub mtime_seconds: i64,
    /// Its nanoseconds.
    pub mtime_nanoseconds: u32,
    /// Names that it has.
    pub links: u32,
    /// Its owner.
    pub uid: u32,
    /// Its group.
    pub gid: u32,
    /// Time of the last access, seconds.
    pub atime_seconds: i64,
    /// Its nanoseconds.
    pub atime_nanoseconds: u32,
    /// Time of the last change of anything, seconds.
    pub ctime_seconds: i64,
    /// Its nanoseconds.
    pub ctime_nanoseconds: u32,
    /// Bytes that it takes on its file system.
    pub allocated: u64,
    /// Properties that forbid changes or have contents checked (`STATX_ATTR_*`).
    pub attributes: u64,
}

/// Bytes of the kernel's `struct statx`.
pub const STATX_SIZE: usize = size_of::<libc::statx>();
/// What `statx` is asked for.
pub const STATX_MASK: u32 = libc::STATX_BASIC_STATS;
/// `statx` of a descriptor, with what a network file system's server says now.
pub const STATX_FLAGS: i32 = libc::AT_EMPTY_PATH | libc::AT_STATX_FORCE_SYNC;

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
    /// From the bytes of a `struct statx`.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        if bytes.len() < STATX_SIZE {
            return None;
        }
        // SAFETY: long enough, and every pattern of bytes is a valid `statx`.
        let status = unsafe { ptr::read_unaligned(bytes.as_ptr().cast::<libc::statx>()) };
        Some(Self::from(&status))
    }

    /// The type alone.
    pub fn kind(&self) -> u32 {
        self.mode & libc::S_IFMT
    }
}

fn statx(directory: i32, path: &CStr, flags: i32) -> io::Result<Status> {
    // SAFETY: a structure of integers.
    let mut status: libc::statx = unsafe { std::mem::zeroed() };
    // SAFETY: the path ends with a zero, the structure lives as long as the call.
    let result = unsafe { libc::statx(directory, path.as_ptr(), flags, STATX_MASK, &mut status) };
    answer(result.into())?;
    Ok(Status::from(&status))
}

/// The status of what `path` leads to, or of the symbolic link that it is.
pub fn status_of_path(path: &CStr, follow: bool) -> io::Result<Status> {
    let link = if follow { 0 } else { libc::AT_SYMLINK_NOFOLLOW };
    statx(libc::AT_FDCWD, path, libc::AT_STATX_FORCE_SYNC | link)
}

/// The status of an open file.
pub fn status_of(file: BorrowedFd<'_>) -> io::Result<Status> {
    statx(file.as_raw_fd(), c"", STATX_FLAGS)
}

/// The status of the entry `name` of an open directory.
pub fn status_at(directory: BorrowedFd<'_>, name: &CStr) -> io::Result<Status> {
    statx(directory.as_raw_fd(), name, libc::AT_SYMLINK_NOFOLLOW)
}

/// Removes the entry `name`, no directory, of an open directory.
pub fn unlink_at(directory: BorrowedFd<'_>, name: &CStr) -> io::Result<()> {
    // SAFETY: the name ends with a zero.
    answer(unsafe { libc::unlinkat(directory.as_raw_fd(), name.as_ptr(), 0) }.into())?;
    Ok(())
}

/// The seals of a memory file.
pub fn seals(file: BorrowedFd<'_>) -> io::Result<u32> {
    // SAFETY: no memory is passed.
    let seals = answer(unsafe { libc::fcntl(file.as_raw_fd(), libc::F_GET_SEALS) }.into())?;
    Ok(seals as u32)
}

/// Adds seals to a memory file.
pub fn add_seals(file: BorrowedFd<'_>, seals: u32) -> io::Result<()> {
    // SAFETY: no memory is passed.
    answer(unsafe { libc::fcntl(file.as_raw_fd(), libc::F_ADD_SEALS, seals) }.into())?;
    Ok(())
}

/// A pipe: the end to read from and the end to write to. Neither blocks.
pub fn pipe() -> io::Result<(OwnedFd, OwnedFd)> {
    let mut ends = [-1; 2];
    // SAFETY: room for two descriptors.
    answer(unsafe { libc::pipe2(ends.as_mut_ptr(), libc::O_CLOEXEC | libc::O_NONBLOCK) }.into())?;
    // SAFETY: the kernel has just made these descriptors for us.
    Ok(unsafe { (OwnedFd::from_raw_fd(ends[0]), OwnedFd::from_raw_fd(ends[1])) })
}

/// The capacity of a pipe in bytes.
pub fn pipe_size(pipe: BorrowedFd<'_>) -> io::Result<u64> {
    // SAFETY: no memory is passed.
    let size = answer(unsafe { libc::fcntl(pipe.as_raw_fd(), libc::F_GETPIPE_SZ) }.into())?;
    Ok(size as u64)
}

/// Sets the capacity of a pipe in bytes.
pub fn set_pipe_size(pipe: BorrowedFd<'_>, size: u64) -> io::Result<()> {
    let size = libc::c_int::try_from(size).map_err(io::Error::other)?;
    // SAFETY: no memory is passed.
    answer(unsafe { libc::fcntl(pipe.as_raw_fd(), libc::F_SETPIPE_SZ, size) }.into())?;
    Ok(())
}

/// How many bytes wait in a pipe.
pub fn pipe_waiting(pipe: BorrowedFd<'_>) -> io::Result<u64> {
    let mut count: libc::c_int = 0;
    // SAFETY: FIONREAD stores one int.
    answer(unsafe { libc::ioctl(pipe.as_raw_fd(), libc::FIONREAD, &mut count) }.into())?;
    Ok(count as u64)
}

/// Whether the other side of a pipe has gone, as far as this open file knows.
pub fn has_hung_up(pipe: BorrowedFd<'_>) -> io::Result<bool> {
    let mut entry = libc::pollfd {
        fd: pipe.as_raw_fd(),
        events: 0,
        revents: 0,
    };
    // SAFETY: one entry, which lives as long as the call.
    answer(unsafe { libc::poll(&mut entry, 1, 0) }.into())?;
    Ok(entry.revents & libc::POLLHUP != 0)
}

/// Copies what waits in the pipe `from` to the pipe `to` without consuming it. Returns the number of bytes.
pub fn tee(from: BorrowedFd<'_>, to: BorrowedFd<'_>, most: usize) -> io::Result<usize> {
    // SAFETY: no memory is passed.
    let count = answer(unsafe {
        libc::tee(
            from.as_raw_fd(),
            to.as_raw_fd(),
            most,
            libc::SPLICE_F_NONBLOCK,
        )
    } as libc::c_long)?;
    Ok(count as usize)
}

/// Reads into `buffer`.
pub fn read(from: BorrowedFd<'_>, buffer: &mut [u8]) -> io::Result<usize> {
    // SAFETY: the buffer has this many bytes.
    let count =
        answer(
            unsafe { libc::read(from.as_raw_fd(), buffer.as_mut_ptr().cast(), buffer.len()) }
                as libc::c_long,
        )?;
    Ok(count as usize)
}

/// What a file handle, of this type and these bytes, leads to on the file system of `mount`: a descriptor that is only good
/// for its path and status.
pub fn open_by_handle(mount: BorrowedFd<'_>, kind: i32, bytes: &[u8]) -> io::Result<OwnedFd> {
    let mut handle = (bytes.len() as u32).to_ne_bytes().to_vec();
    handle.extend(kind.to_ne_bytes());
    handle.extend(bytes);
    let how = libc::O_PATH | libc::O_CLOEXEC;
    // SAFETY: a `struct file_handle` with as many bytes as it says, which lives as long as the call.
    let fd = answer(unsafe {
        libc::syscall(
            libc::SYS_open_by_handle_at,
            mount.as_raw_fd(),
            handle.as_mut_ptr(),
            how,
        )
    })?;
    // SAFETY: the kernel has just made this descriptor for us.
    Ok(unsafe { OwnedFd::from_raw_fd(fd as i32) })
}

/// Type and bytes of the file handle of what `path` leads to.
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
    // SAFETY: the path ends with a zero; the handle has as many bytes as it says, and lives as long as the call, as `mount` does.
    answer(unsafe {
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

/// Adds or changes a watch of an inotify instance. Returns its number.
pub fn inotify_watch(instance: BorrowedFd<'_>, path: &CStr, mask: u32) -> io::Result<u32> {
    // SAFETY: the path ends with a zero.
    let number = answer(
        unsafe { libc::inotify_add_watch(instance.as_raw_fd(), path.as_ptr(), mask) }.into(),
    )?;
    Ok(number as u32)
}

/// Adds to what a fanotify group tells of a file, or to what it does not tell, as `how` says (`FAN_MARK_*`).
pub fn fanotify_mark(group: BorrowedFd<'_>, path: &CStr, how: u32, mask: u32) -> io::Result<()> {
    // SAFETY: the path ends with a zero.
    let result = unsafe {
        libc::fanotify_mark(
            group.as_raw_fd(),
            how,
            mask.into(),
            libc::AT_FDCWD,
            path.as_ptr(),
        )
    };
    answer(result.into())?;
    Ok(())
}

/// Whom an open file signals when it is ready.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signalled {
    /// Nobody, or nobody any more.
    Nobody,
    /// The thread with this TID, as this process sees it, like the rest.
    Thread(u32),
    /// The process with this PID.
    Process(u32),
    /// The process group with this number.
    Group(u32),
}

/// The signals of an open file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileOwner {
    /// Who gets them.
    pub whom: Signalled,
    /// Which; 0 for SIGIO without further information.
    pub signal: u32,
    /// The real user who named the owner.
    pub uid: u32,
    /// The effective user, likewise.
    pub euid: u32,
}

/// Whom an open file signals (include/uapi/asm-generic/fcntl.h).
pub fn owner(file: BorrowedFd<'_>) -> io::Result<FileOwner> {
    const F_GETSIG: i32 = 11;
    const F_GETOWN_EX: i32 = 16;
    const F_GETOWNER_UIDS: i32 = 17;
    const F_OWNER_TID: i32 = 0;
    const F_OWNER_PID: i32 = 1;
    let (mut owner, mut users) = ([0i32; 2], [0u32; 2]);
    // SAFETY: no memory is passed.
    let signal = answer(unsafe { libc::fcntl(file.as_raw_fd(), F_GETSIG) }.into())?;
    // SAFETY: `struct f_owner_ex` is two integers, and lives as long as the call.
    answer(unsafe { libc::fcntl(file.as_raw_fd(), F_GETOWN_EX, owner.as_mut_ptr()) }.into())?;
    // SAFETY: two users are stored, and they live as long as the call.
    answer(unsafe { libc::fcntl(file.as_raw_fd(), F_GETOWNER_UIDS, users.as_mut_ptr()) }.into())?;
    let [kind, number] = owner;
    let number = number.unsigned_abs();
    let whom = match (number, kind) {
        (0, _) => Signalled::Nobody,
        (_, F_OWNER_TID) => Signalled::Thread(number),
        (_, F_OWNER_PID) => Signalled::Process(number),
        _ => Signalled::Group(number),
    };
    let [uid, euid] = users;
    Ok(FileOwner {
        whom,
        signal: signal as u32,
        uid,
        euid,
    })
}

/// Sets the number that an inotify instance gives its next watch.
pub fn inotify_set_next(instance: BorrowedFd<'_>, number: u32) -> io::Result<()> {
    /// `INOTIFY_IOC_SETNEXTWD` of include/uapi/linux/inotify.h.
    const INOTIFY_IOC_SETNEXTWD: libc::c_ulong = 0x4004_4900;
    // SAFETY: no memory is passed.
    let result = unsafe { libc::ioctl(instance.as_raw_fd(), INOTIFY_IOC_SETNEXTWD, number) };
    answer(result.into())?;
    Ok(())
}

/// How an epoll set polls network devices, as `struct epoll_params` of include/uapi/linux/eventpoll.h; none if this kernel
/// has no such thing.
pub fn epoll_polling(set: BorrowedFd<'_>) -> io::Result<Option<[u8; 8]>> {
    const EPIOCGPARAMS: libc::c_ulong = 0x8008_8a02;
    let mut parameters = [0u8; 8];
    // SAFETY: the structure has 8 bytes and lives as long as the call.
    let result = unsafe { libc::ioctl(set.as_raw_fd(), EPIOCGPARAMS, parameters.as_mut_ptr()) };
    match answer(result.into()) {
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

/// Lets a timerfd count the expirations that it has not counted yet, and set itself to the next one. Whoever reads it gets the
/// same as without (`timerfd_gettime(2)`).
pub fn settle_timer(timer: BorrowedFd<'_>) -> io::Result<()> {
    // SAFETY: a structure of integers.
    let mut now: libc::itimerspec = unsafe { std::mem::zeroed() };
    // SAFETY: the structure lives as long as the call.
    answer(unsafe { libc::timerfd_gettime(timer.as_raw_fd(), &mut now) }.into())?;
    Ok(())
}

/// Of a mode: who may do what, without the type.
pub const RIGHTS: u32 = 0o7777;

/// Whether other hosts may have the same file: the file system is none of those that only one host can mount.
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

/// Writes an open file's data and size out to storage.
pub fn sync(file: BorrowedFd<'_>) -> io::Result<()> {
    // SAFETY: no memory is passed.
    answer(unsafe { libc::fsync(file.as_raw_fd()) }.into())?;
    Ok(())
}

/// The next byte at or behind `offset` that holds data (`hole` false) or none (`hole` true); `None` at the end.
pub fn seek_content(file: BorrowedFd<'_>, offset: u64, hole: bool) -> io::Result<Option<u64>> {
    let offset = libc::off_t::try_from(offset).map_err(io::Error::other)?;
    let whence = if hole {
        libc::SEEK_HOLE
    } else {
        libc::SEEK_DATA
    };
    // SAFETY: no memory is passed.
    match answer(unsafe { libc::lseek(file.as_raw_fd(), offset, whence) }) {
        Ok(found) => Ok(Some(found as u64)),
        Err(error) if error.raw_os_error() == Some(libc::ENXIO) => Ok(None),
        Err(error) => Err(error),
    }
}

/// What a mount forbids.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MountFlags {
    /// Writing.
    pub read_only: bool,
    /// Executing.
    pub no_exec: bool,
    /// Bytes that are free.
    pub free: u64,
}

/// What the mount that `path` is on forbids.
pub fn mount_flags(path: &CStr) -> io::Result<MountFlags> {
    // SAFETY: a structure of integers.
    let mut status: libc::statvfs = unsafe { std::mem::zeroed() };
    // SAFETY: the path ends with a zero, the structure lives as long as the call.
    answer(unsafe { libc::statvfs(path.as_ptr(), &mut status) }.into())?;
    Ok(MountFlags {
        read_only: status.f_flag & libc::ST_RDONLY != 0,
        no_exec: status.f_flag & libc::ST_NOEXEC != 0,
        free: status.f_bavail.saturating_mul(status.f_frsize),
    })
}

/// Whether the file cannot be opened for writing because it is being executed. Opens it for a moment, and changes nothing.
pub fn is_busy(path: &CStr) -> bool {
    let flags =
        libc::O_WRONLY | libc::O_NONBLOCK | libc::O_NOCTTY | libc::O_CLOEXEC | libc::O_NOFOLLOW;
    // SAFETY: the path ends with a zero.
    match answer(unsafe { libc::open(path.as_ptr(), flags) }.into()) {
        Ok(fd) => {
            // SAFETY: the kernel has just made this descriptor for us.
            drop(unsafe { OwnedFd::from_raw_fd(fd as i32) });
            false
        }
        Err(error) => error.raw_os_error() == Some(libc::ETXTBSY),
    }
}
