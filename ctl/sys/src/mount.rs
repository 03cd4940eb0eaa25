// SPDX-License-Identifier: GPL-2.0
//! The file descriptor based mount API: fsopen(2), open_tree(2) and related system calls.

use crate::check_errno;
use crate::new_fd;
use crate::procfs;
use linux_raw_sys::general;
use nix::errno::Errno;
use nix::mount::umount2;
use nix::mount::MntFlags;
use nix::sched::setns;
use nix::sched::CloneFlags;
use nix::sys::signal::SigSet;
use nix::sys::wait::waitpid;
use nix::sys::wait::WaitPidFlag;
use nix::sys::wait::WaitStatus;
use nix::unistd::Pid;
use std::ffi::CStr;
use std::ffi::CString;
use std::fmt::Display;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::os::fd::FromRawFd;
use std::os::fd::OwnedFd;

/// Do not trigger automounts.
const NO_AUTOMOUNT: i32 = libc::AT_NO_AUTOMOUNT;

/// Returns a detached bind mount of `path`, recursive if `tree`. It is a slave: mounts propagate into it, but not back.
pub fn copy(path: &CStr, tree: bool) -> io::Result<OwnedFd> {
    open_tree(path, tree, 0)
}

/// Like a recursive [`copy`], but a symlink is mounted itself.
pub fn copy_entry(path: &CStr) -> io::Result<OwnedFd> {
    open_tree(path, true, libc::AT_SYMLINK_NOFOLLOW)
}

/// Returns a [`copy`] of each of these directories of a detached mount, which it uses up. Linux 6.12 clones only what is
/// attached, so the caller must be in a mount namespace of its own that propagates nothing.
pub fn copy_from_detached(
    top: OwnedFd,
    names: impl IntoIterator<Item = impl Display>,
) -> io::Result<Vec<OwnedFd>> {
    attach(top.as_fd(), c"/")?;
    let path = procfs::path::own_fd(top.as_raw_fd());
    let one = |name| copy(&CString::new(format!("{path}/{name}"))?, false);
    let copies = names.into_iter().map(one).collect();
    umount2(path.as_str(), MntFlags::MNT_DETACH)?;
    copies
}

fn open_tree(path: &CStr, tree: bool, flags: i32) -> io::Result<OwnedFd> {
    const CLONE: i32 = (libc::OPEN_TREE_CLONE | libc::OPEN_TREE_CLOEXEC) as i32;
    let depth = if tree { libc::AT_RECURSIVE } else { 0 };
    let how = CLONE | NO_AUTOMOUNT | depth | flags;
    // SAFETY: the path is NUL-terminated and outlives the call.
    let fd = check_errno(unsafe {
        libc::syscall(libc::SYS_open_tree, libc::AT_FDCWD, path.as_ptr(), how)
    })?;
    // SAFETY: the kernel has just returned this descriptor, so nothing else owns it.
    let copy = unsafe { OwnedFd::from_raw_fd(fd as i32) };
    let how = libc::AT_EMPTY_PATH | depth;
    mount_setattr((copy.as_raw_fd(), c"", how), [0, 0, libc::MS_SLAVE, 0])?;
    Ok(copy)
}

/// A file system context from fsopen(2).
#[derive(Debug)]
pub struct FileSystem(OwnedFd);

impl FileSystem {
    const FSCONFIG_SET_FLAG: u32 = general::fsconfig_command::FSCONFIG_SET_FLAG as u32;
    const FSCONFIG_SET_STRING: u32 = general::fsconfig_command::FSCONFIG_SET_STRING as u32;
    const FSCONFIG_SET_FD: u32 = general::fsconfig_command::FSCONFIG_SET_FD as u32;
    const FSCONFIG_CMD_CREATE: u32 = general::fsconfig_command::FSCONFIG_CMD_CREATE as u32;

    /// Opens a context for the file system type `kind`.
    pub fn new(kind: &CStr) -> io::Result<Self> {
        // SAFETY: the name is NUL-terminated and outlives the call. `FSOPEN_CLOEXEC` is 1. It returns a new descriptor.
        Ok(Self(unsafe {
            new_fd(libc::syscall(libc::SYS_fsopen, kind.as_ptr(), 1))
        }?))
    }

    /// Like [`Self::new`], for a file system that the user namespace `owner` is to own. That must own the calling
    /// thread's mount namespace.
    pub fn owned_by(kind: &CStr, owner: BorrowedFd<'_>) -> io::Result<Self> {
        const STACK: usize = 64 << 10;
        let system = Self::new(kind)?;
        // Only a process with one thread can enter a user namespace.
        let reopen = || {
            // SAFETY: the name is NUL-terminated and outlives the call. The descriptor that is replaced is `system`'s.
            unsafe {
                let is_inside = libc::setns(owner.as_raw_fd(), libc::CLONE_NEWUSER) == 0;
                let fd = if is_inside {
                    libc::syscall(libc::SYS_fsopen, kind.as_ptr(), 1) as i32
                } else {
                    -1
                };
                let is_done = fd >= 0 && libc::dup3(fd, system.0.as_raw_fd(), libc::O_CLOEXEC) >= 0;
                let code = if is_done { 0 } else { Errno::last_raw() };
                libc::close(fd);
                code as isize
            }
        };
        crate::setns::aside(|| {
            SigSet::all().thread_block()?;
            let flags = CloneFlags::CLONE_VM | CloneFlags::CLONE_VFORK | CloneFlags::CLONE_FILES;
            // SAFETY: the child makes only system calls, on its own stack, and this thread is suspended until it has exited.
            wait_for_helper(unsafe {
                nix::sched::clone(Box::new(reopen), &mut vec![0; STACK], flags, None)
            }?)
        })?;
        Ok(system)
    }

    /// Frees the unused dentries of the overlayfs without an upper layer that is mounted at `path` (`reconfigure_super()`).
    /// Fails with `EINVAL` for anything else.
    pub fn drop_dentries(path: &CStr) -> io::Result<()> {
        const RECONFIGURE: u32 = general::fsconfig_command::FSCONFIG_CMD_RECONFIGURE as u32;
        let flags = general::FSPICK_CLOEXEC
            | general::FSPICK_SYMLINK_NOFOLLOW
            | general::FSPICK_NO_AUTOMOUNT;
        // SAFETY: the path is NUL-terminated and outlives the call.
        let fd = check_errno(unsafe {
            libc::syscall(libc::SYS_fspick, libc::AT_FDCWD, path.as_ptr(), flags)
        })?;
        // SAFETY: the kernel has just returned this descriptor, so nothing else owns it.
        let system = Self(unsafe { OwnedFd::from_raw_fd(fd as i32) });
        let own = nix::sys::statfs::statfs(path)?;
        let is_read_only = own.flags().contains(nix::sys::statvfs::FsFlags::ST_RDONLY);
        if own.filesystem_type() != nix::sys::statfs::OVERLAYFS_SUPER_MAGIC || !is_read_only {
            return Err(io::Error::from_raw_os_error(libc::EINVAL));
        }
        system.set("ro")?;
        system.fsconfig(RECONFIGURE, [None, None], 0)
    }

    fn fsconfig(&self, command: u32, texts: [Option<&CStr>; 2], number: i32) -> io::Result<()> {
        let [key, value] = texts.map(|text| text.map_or(std::ptr::null(), CStr::as_ptr));
        let system = self.0.as_raw_fd();
        // SAFETY: the strings are null or NUL-terminated, and outlive the call.
        check_errno(unsafe {
            libc::syscall(libc::SYS_fsconfig, system, command, key, value, number)
        })?;
        Ok(())
    }

    /// Sets an option in mount(8) syntax.
    pub fn set(&self, option: &str) -> io::Result<()> {
        let (key, value) = option.split_once('=').unwrap_or((option, ""));
        let (key, value) = (CString::new(key)?, CString::new(value)?);
        match value.is_empty() {
            true => self.fsconfig(Self::FSCONFIG_SET_FLAG, [Some(&key), None], 0),
            false => self.fsconfig(Self::FSCONFIG_SET_STRING, [Some(&key), Some(&value)], 0),
        }
    }

    /// Sets an option whose value is an open file.
    pub fn set_file(&self, key: &CStr, file: BorrowedFd<'_>) -> io::Result<()> {
        self.fsconfig(Self::FSCONFIG_SET_FD, [Some(key), None], file.as_raw_fd())
    }

    /// Creates the file system and returns a detached mount with these `MOUNT_ATTR_*`.
    pub fn mount(self, attributes: u64) -> io::Result<OwnedFd> {
        self.fsconfig(Self::FSCONFIG_CMD_CREATE, [None, None], 0)?;
        let system = self.0.as_raw_fd();
        // SAFETY: the descriptor is open. `FSMOUNT_CLOEXEC` is 1. It returns a new descriptor.
        unsafe { new_fd(libc::syscall(libc::SYS_fsmount, system, 1, attributes)) }
    }
}

/// Reaps a child whose exit status is an errno.
fn wait_for_helper(child: Pid) -> io::Result<()> {
    match waitpid(child, Some(WaitPidFlag::__WALL))? {
        WaitStatus::Exited(_, 0) => Ok(()),
        WaitStatus::Exited(_, code) => Err(io::Error::from_raw_os_error(code)),
        _ => Err(io::Error::other(
            "the helper that opens a file system was killed",
        )),
    }
}

/// Replaces a procfs context by one that a child has opened in a PID namespace. Linux 6.12 has no option for that.
fn reopen_within(system: &FileSystem, namespace: BorrowedFd<'_>) -> io::Result<()> {
    // With a chosen PID, the namespace goes on counting where it was.
    let open_as = |pid: libc::pid_t| {
        // SAFETY: it consists of integers.
        let mut how: libc::clone_args = unsafe { std::mem::zeroed() };
        (how.flags, how.set_tid, how.set_tid_size) =
            (libc::CLONE_FILES as u64, &raw const pid as u64, 1);
        // SAFETY: `how` and `pid` outlive the call. The child has a copy of the memory, makes only system calls, and never
        // returns. It replaces a descriptor that `system` owns.
        let child = check_errno(unsafe {
            let child = libc::syscall(libc::SYS_clone3, &raw const how, size_of_val(&how));
            if child == 0 {
                let fd = libc::syscall(libc::SYS_fsopen, c"proc".as_ptr(), 1) as i32;
                let is_done = fd >= 0 && libc::dup3(fd, system.0.as_raw_fd(), libc::O_CLOEXEC) >= 0;
                let code = if is_done { 0 } else { Errno::last_raw() };
                libc::close(fd);
                libc::_exit(code);
            }
            child
        })?;
        wait_for_helper(Pid::from_raw(child as i32))
    };
    crate::setns::aside(|| {
        SigSet::all().thread_block()?;
        setns(namespace, CloneFlags::CLONE_NEWPID)?;
        let is_taken = |error: &io::Error| error.kind() == io::ErrorKind::AlreadyExists;
        let mut attempts = (2..).map(open_as);
        attempts
            .find(|one| !one.as_ref().is_err_and(is_taken))
            .unwrap_or(Ok(()))
    })
}

/// Returns a detached procfs mount for this PID namespace, with these mount(8) options.
pub fn processes(namespace: BorrowedFd<'_>, options: &str) -> io::Result<OwnedFd> {
    let system = FileSystem::new(c"proc")?;
    match system.set_file(c"pidns", namespace) {
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {
            reopen_within(&system, namespace)?
        }
        set => set?,
    }
    for option in options.split(',').filter(|option| !option.is_empty()) {
        system.set(option)?;
    }
    system.mount(libc::MOUNT_ATTR_NOSUID | libc::MOUNT_ATTR_NODEV | libc::MOUNT_ATTR_NOEXEC)
}

/// Attaches a detached mount at `path`.
pub fn attach(copy: BorrowedFd<'_>, path: &CStr) -> io::Result<()> {
    const MOVE_MOUNT_F_EMPTY_PATH: i32 = libc::MOVE_MOUNT_F_EMPTY_PATH as i32;
    // SAFETY: the paths are NUL-terminated and outlive the call.
    check_errno(unsafe {
        libc::syscall(
            libc::SYS_move_mount,
            copy.as_raw_fd(),
            c"".as_ptr(),
            libc::AT_FDCWD,
            path.as_ptr(),
            MOVE_MOUNT_F_EMPTY_PATH,
        )
    })?;
    Ok(())
}

/// Sets and clears `MOUNT_ATTR_*` on the mount at `path`. `propagation` is an `MS_*` type, or 0 to keep it.
pub fn set_attributes(path: &CStr, set: u64, clear: u64, propagation: u64) -> io::Result<()> {
    mount_setattr(
        (libc::AT_FDCWD, path, NO_AUTOMOUNT),
        [set, clear, propagation, 0],
    )
}

/// Sets `MOUNT_ATTR_*` and an `MS_*` propagation type on the mount at `path` and on all below it.
pub fn set_tree_attributes(path: &CStr, set: u64, propagation: u64) -> io::Result<()> {
    let how = NO_AUTOMOUNT | libc::AT_RECURSIVE;
    mount_setattr((libc::AT_FDCWD, path, how), [set, 0, propagation, 0])
}

/// Sets and clears `MOUNT_ATTR_*` on a detached mount.
pub fn set_detached_attributes(mount: BorrowedFd<'_>, set: u64, clear: u64) -> io::Result<()> {
    mount_setattr(
        (mount.as_raw_fd(), c"", libc::AT_EMPTY_PATH),
        [set, clear, 0, 0],
    )
}

/// Gives a detached mount the ID maps of a user namespace.
pub fn set_id_map(mount: BorrowedFd<'_>, namespace: BorrowedFd<'_>) -> io::Result<()> {
    mount_setattr(
        (mount.as_raw_fd(), c"", libc::AT_EMPTY_PATH),
        [libc::MOUNT_ATTR_IDMAP, 0, 0, namespace.as_raw_fd() as u64],
    )
}

/// Returns whether the file system of `file` accounts for project quotas. ext4 may do so without a mount option.
pub fn has_project_quota(file: BorrowedFd<'_>) -> io::Result<bool> {
    // `QCMD(Q_GETINFO, PRJQUOTA)`
    const COMMAND: u32 = 0x8000_0502;
    let mut info = [0u64; 3];
    // SAFETY: `info` has the size and alignment of `struct if_dqinfo`, and outlives the call.
    let result = unsafe {
        libc::syscall(
            libc::SYS_quotactl_fd,
            file.as_raw_fd(),
            COMMAND,
            0,
            info.as_mut_ptr(),
        )
    };
    match Errno::result(result) {
        Ok(_) => Ok(true),
        Err(Errno::ESRCH | Errno::ENOSYS | Errno::EINVAL) => Ok(false),
        Err(errno) => Err(errno.into()),
    }
}

/// See mount_setattr(2). `attributes` is a `struct mount_attr`: flags to set and to clear, propagation, `userns_fd`.
fn mount_setattr(
    (directory, path, how): (i32, &CStr, i32),
    attributes: [u64; 4],
) -> io::Result<()> {
    // SAFETY: the path is NUL-terminated, the size is that of `attributes`, and both outlive the call.
    check_errno(unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            directory,
            path.as_ptr(),
            how,
            attributes.as_ptr(),
            size_of_val(&attributes),
        )
    })?;
    Ok(())
}
