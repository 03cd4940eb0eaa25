// SPDX-License-Identifier: GPL-2.0

//! References to open files and directories.

use crate::kx::bpf::MapRef;
use crate::kx::live::read_once;
use crate::kx::live::Live;
use crate::kx::park::Held;
use crate::kx::task::Task;
use crate::sys;
use core::mem::MaybeUninit;
use core::ptr;
use core::ptr::NonNull;
use kernel::bindings;
use kernel::error::to_result;
use kernel::prelude::*;

/// A counted reference to an open file.
pub(crate) struct FileRef(NonNull<bindings::file>);

// SAFETY: A reference to a file may be used and dropped anywhere.
unsafe impl Send for FileRef {}
// SAFETY: All methods only read.
unsafe impl Sync for FileRef {}

impl Clone for FileRef {
    fn clone(&self) -> Self {
        // SAFETY: The file is alive: this value has a reference.
        unsafe { bindings::get_file(self.0.as_ptr()) };
        Self(self.0)
    }
}

impl Drop for FileRef {
    fn drop(&mut self) {
        // SAFETY: The reference is ours to drop.
        unsafe { bindings::fput(self.0.as_ptr()) };
    }
}

/// The `stat` attributes of a file, and its file system type.
pub(crate) struct Attributes {
    pub(crate) mode: u32,
    /// Link count.
    pub(crate) links: u32,
    pub(crate) device: u64,
    pub(crate) special: u64,
    pub(crate) inode: u64,
    pub(crate) size: u64,
    pub(crate) mtime_seconds: i64,
    pub(crate) mtime_nanoseconds: u32,
    /// `f_type` of statfs: the file system's magic number.
    pub(crate) magic: u64,
}

/// The properties of a pipe.
pub(crate) struct PipeFacts {
    /// Number of open files that refer to it.
    pub(crate) files: u32,
    /// Its capacity in bytes.
    pub(crate) capacity: u64,
}

fn attributes_of(path: &bindings::path) -> Result<Attributes> {
    let mut stat = MaybeUninit::<bindings::kstat>::zeroed();
    // SAFETY: The path is held by its file or directory; zeroes are a valid kstat. May sleep here.
    let (stat, magic) = unsafe {
        to_result(bindings::vfs_getattr_nosec(
            path,
            stat.as_mut_ptr(),
            bindings::STATX_BASIC_STATS,
            bindings::AT_STATX_SYNC_AS_STAT,
        ))?;
        (stat.assume_init(), (*(*path.dentry).d_sb).s_magic)
    };
    // SAFETY: Only arithmetic.
    let (device, special) = unsafe {
        (
            sys::pmig_encode_dev(stat.dev),
            sys::pmig_encode_dev(stat.rdev),
        )
    };
    Ok(Attributes {
        mode: u32::from(stat.mode),
        links: stat.nlink,
        device,
        special,
        inode: stat.ino,
        size: u64::try_from(stat.size).unwrap_or(0),
        mtime_seconds: stat.mtime.tv_sec,
        mtime_nanoseconds: u32::try_from(stat.mtime.tv_nsec).unwrap_or(0),
        magic: magic as u64,
    })
}

/// Returns the path as the caller sees it, and whether it is unlinked.
pub(super) fn name_of<'a>(path: &bindings::path, buffer: &'a mut [u8]) -> Result<(&'a [u8], bool)> {
    let length = i32::try_from(buffer.len()).map_err(|_| EINVAL)?;
    let start = buffer.as_mut_ptr();
    // SAFETY: The path is held by its file or directory, the buffer is `length` bytes long.
    let (name, unlinked) = unsafe {
        (
            bindings::d_path(path, start.cast(), length),
            sys::pmig_d_unlinked(path.dentry),
        )
    };
    let name = kernel::error::from_err_ptr(name)?;
    let offset = (name as usize).checked_sub(start as usize).ok_or(EINVAL)?;
    let bytes = buffer.get(offset..).ok_or(EINVAL)?;
    let end = bytes.iter().position(|byte| *byte == 0).ok_or(EINVAL)?;
    let bytes = bytes.get(..end).ok_or(EINVAL)?;
    // d_path appends this to an unlinked name (fs/d_path.c).
    let bytes = match unlinked {
        true => bytes.strip_suffix(b" (deleted)").unwrap_or(bytes),
        false => bytes,
    };
    Ok((bytes, unlinked))
}

impl FileRef {
    /// Takes ownership of a reference. Returns `None` for null.
    ///
    /// # Safety
    ///
    /// `file` must be null or a reference that the caller owns.
    pub(super) unsafe fn from_counted(file: *mut bindings::file) -> Option<Self> {
        NonNull::new(file).map(Self)
    }

    /// Takes a new reference to `file`. Returns `None` for null.
    ///
    /// # Safety
    ///
    /// `file` must be null or valid during the call.
    pub(super) unsafe fn count(file: *mut bindings::file) -> Option<Self> {
        let file = NonNull::new(file)?;
        // SAFETY: Valid, as the caller guarantees.
        unsafe { bindings::get_file(file.as_ptr()) };
        Some(Self(file))
    }

    /// Looks up a file descriptor of the calling task.
    pub(crate) fn of_caller(fd: u32) -> Result<Self> {
        // SAFETY: Called in the context of the task whose descriptor it is; returns a counted reference or null.
        let file = unsafe { bindings::fget_raw(fd) };
        NonNull::new(file).map(Self).ok_or(EBADF)
    }

    /// Installs the file in the calling task and returns the new file descriptor.
    pub(crate) fn receive(&self) -> Result<u32> {
        // SAFETY: The file is alive: this value has a reference. The descriptor gets another one.
        let number =
            unsafe { bindings::receive_fd(self.as_ptr(), ptr::null_mut(), bindings::O_CLOEXEC) };
        u32::try_from(number).map_err(|_| Error::from_errno(number))
    }

    /// Returns the first open file of `task` at or after `*fd`, and sets `*fd` to its file descriptor.
    pub(crate) fn next_of(task: &Task, fd: &mut u32) -> Option<Self> {
        // SAFETY: The task is alive; the call returns a counted reference or null (fs/file.c).
        NonNull::new(unsafe { bindings::fget_task_next(task.as_ptr(), fd) }).map(Self)
    }

    pub(super) fn as_ptr(&self) -> *mut bindings::file {
        self.0.as_ptr()
    }

    /// Returns the address that identifies the open file description.
    pub(crate) fn key(&self) -> usize {
        self.0.as_ptr() as usize
    }

    /// Returns the address of the underlying pipe, BPF map or dentry, for identity comparisons. Several open files may
    /// share it.
    pub(crate) fn object(&self) -> usize {
        if let Some(map) = MapRef::of(self) {
            return map.key();
        }
        // SAFETY: The file is alive.
        let pipe = unsafe { sys::pmig_file_pipe(self.0.as_ptr()) };
        match pipe.is_null() {
            true => self.path().dentry as usize,
            false => pipe as usize,
        }
    }

    /// Returns the dentry's reference count: the open files and other users of a file that has only this name.
    pub(crate) fn opened(&self) -> u32 {
        // SAFETY: The file keeps its path.
        unsafe { sys::pmig_dentry_count(self.path().dentry) }
    }

    /// Returns the address of its inode, for identity comparisons.
    pub(crate) fn inode(&self) -> usize {
        // SAFETY: The file is alive, and its inode is constant.
        unsafe { (*self.0.as_ptr()).f_inode as usize }
    }

    /// Returns how often the inode is open for reading or writing, through any name (do_dentry_open(), fs/open.c).
    pub(crate) fn openers(&self) -> u32 {
        // SAFETY: The file keeps its inode.
        let counts = unsafe {
            let inode = (*self.0.as_ptr()).f_inode;
            [
                &raw const (*inode).i_readcount,
                &raw const (*inode).i_writecount,
            ]
            .map(|count| bindings::atomic_read(count))
        };
        // `i_writecount` is negative while the file is being executed.
        let [readers, writers] = counts.map(|count| u32::try_from(count).unwrap_or(0));
        readers.saturating_add(writers)
    }

    pub(super) fn raw(&self) -> Live<'_, bindings::file> {
        // SAFETY: The reference keeps the file alive.
        unsafe { Live::new(self.0) }
    }

    pub(super) fn path(&self) -> &bindings::path {
        // SAFETY: The file is alive; its path is constant while it is open.
        unsafe { &*sys::pmig_file_path(self.0.as_ptr()) }
    }

    /// References to the open file, this one included.
    pub(crate) fn references(&self) -> usize {
        // SAFETY: The file is alive.
        unsafe { sys::pmig_file_count(self.0.as_ptr()) }
    }

    /// Returns its `stat` attributes.
    pub(crate) fn attributes(&self) -> Result<Attributes> {
        attributes_of(self.path())
    }

    /// Returns the path as the caller sees it, and whether it is unlinked.
    pub(crate) fn name<'a>(&self, buffer: &'a mut [u8]) -> Result<(&'a [u8], bool)> {
        name_of(self.path(), buffer)
    }

    /// `O_*` flags without the access mode.
    pub(crate) fn open_flags(&self) -> u32 {
        read_once!(self.raw(), f_flags)
    }

    /// `FMODE_*`: bit 0 for reading, bit 1 for writing.
    pub(crate) fn mode(&self) -> u32 {
        read_once!(self.raw(), f_mode)
    }

    /// The file position.
    pub(crate) fn position(&self) -> u64 {
        u64::try_from(read_once!(self.raw(), f_pos)).unwrap_or(0)
    }

    /// Returns whether it has an owner for signals (`F_SETOWN`).
    pub(crate) fn has_owner(&self) -> bool {
        // SAFETY: The file is alive.
        unsafe { sys::pmig_file_has_owner(self.0.as_ptr()) }
    }

    /// Returns whether its `f_cred` has the same privileges as `task` currently has.
    pub(crate) fn is_openers(&self, task: &Task) -> bool {
        // SAFETY: Both are alive, and keep their credentials for the call.
        unsafe { sys::pmig_file_is_openers(self.0.as_ptr(), task.as_ptr()) }
    }

    /// Sets its `f_cred` to the current credentials of `task`. All tasks that have the file open must be frozen.
    pub(crate) fn set_opener(&self, task: &Held<'_>) {
        // SAFETY: Both are alive; nobody reads the credentials of a file that is not in use.
        unsafe { sys::pmig_file_set_opener(self.0.as_ptr(), task.task().as_ptr()) };
    }

    /// Changes the inode number of a pidfd.
    pub(crate) fn set_inode_number(&self, number: u64) {
        // SAFETY: The file keeps its inode alive. The number is only displayed: it is no lookup key.
        unsafe { sys::pmig_file_set_inode_number(self.0.as_ptr(), number) };
    }

    /// Returns whether the inode has a lock context, that is, whether it was ever locked.
    pub(crate) fn may_have_locks(&self) -> bool {
        // SAFETY: The file is alive.
        unsafe { sys::pmig_file_may_have_locks(self.0.as_ptr()) }
    }

    /// Returns whether `task` holds a lock or lease through it.
    pub(crate) fn has_locks(&self, task: &Task) -> bool {
        // SAFETY: Both are alive; the table's address is only compared.
        unsafe { sys::pmig_file_has_locks(self.0.as_ptr(), read_once!(task.raw(), files)) }
    }

    /// Returns whether a write lease was taken through it.
    pub(crate) fn has_write_lease(&self) -> bool {
        // SAFETY: The file is alive.
        unsafe { sys::pmig_file_has_write_lease(self.0.as_ptr()) }
    }

    /// Returns whether the unlinked file may be linked (`I_LINKABLE`).
    pub(crate) fn is_linkable(&self) -> bool {
        // SAFETY: The file keeps its inode.
        unsafe { sys::pmig_file_is_linkable(self.0.as_ptr()) }
    }

    /// Whether anybody has the file open for writing.
    pub(crate) fn has_writers(&self) -> bool {
        // SAFETY: The file keeps its inode.
        unsafe { sys::pmig_file_has_writers(self.0.as_ptr()) }
    }

    /// Returns whether its file system is kernel-internal (`SB_KERNMOUNT`).
    pub(crate) fn is_internal(&self) -> bool {
        // SAFETY: The file keeps its inode, and that its file system.
        unsafe { sys::pmig_file_is_internal(self.0.as_ptr()) }
    }

    /// Returns the next watch descriptor of an inotify instance, or 0 for any other file.
    pub(crate) fn inotify_next(&self) -> u64 {
        // SAFETY: The file is alive, and what it leads to is asked for in the helper.
        unsafe { sys::pmig_inotify_next(self.0.as_ptr()) }.into()
    }

    /// Returns its PSI trigger, encoded as in [`pmig_wire::file::File::special`], or 0 if it has none.
    pub(crate) fn pressure_trigger(&self) -> u64 {
        // SAFETY: The file is alive; the helper checks whether it is one that can have a trigger.
        unsafe { sys::pmig_pressure_trigger(self.0.as_ptr()) }
    }

    /// Returns the properties of the pipe, if the file is one.
    pub(crate) fn pipe(&self) -> Option<PipeFacts> {
        // SAFETY: The file is alive; a pipe belongs to its inode, which the file keeps.
        let pipe = unsafe { NonNull::new(sys::pmig_file_pipe(self.0.as_ptr())) }?;
        // SAFETY: Single words of a structure that lives as long as the file.
        let (files, slots) = unsafe {
            (
                sys::pmig_pipe_files(pipe.as_ptr()),
                sys::pmig_pipe_slots(pipe.as_ptr()),
            )
        };
        Some(PipeFacts {
            files,
            capacity: u64::from(slots).wrapping_shl(bindings::PAGE_SHIFT),
        })
    }
}

/// Returns whether file descriptor `fd` of `task` has `FD_CLOEXEC`.
pub(crate) fn close_on_exec(task: &Task, fd: u32) -> bool {
    // SAFETY: The task is alive.
    unsafe { sys::pmig_close_on_exec(task.as_ptr(), fd) }
}

/// A counted reference to a directory: a working directory or a root.
pub(crate) struct DirectoryRef(bindings::path);

// SAFETY: A reference to a path may be used and dropped anywhere that may sleep.
unsafe impl Send for DirectoryRef {}

impl Drop for DirectoryRef {
    fn drop(&mut self) {
        // SAFETY: The reference is ours to drop.
        unsafe { bindings::path_put(&self.0) };
    }
}

impl DirectoryRef {
    fn of(
        task: &Task,
        get: unsafe extern "C" fn(*mut bindings::task_struct, *mut bindings::path) -> bool,
    ) -> Option<Self> {
        let mut path = MaybeUninit::<bindings::path>::zeroed();
        // SAFETY: The task is alive; zeroes are a valid path, and on success it is a counted one.
        unsafe { get(task.as_ptr(), path.as_mut_ptr()).then(|| Self(path.assume_init())) }
    }

    /// The working directory of `task`.
    pub(crate) fn working(task: &Task) -> Option<Self> {
        Self::of(task, sys::pmig_task_working_directory)
    }

    /// The root directory of `task`.
    pub(crate) fn root(task: &Task) -> Option<Self> {
        Self::of(task, sys::pmig_task_root)
    }

    /// Returns its `stat` attributes.
    pub(crate) fn attributes(&self) -> Result<Attributes> {
        attributes_of(&self.0)
    }

    /// Returns the path as the caller sees it, and whether it is unlinked.
    pub(crate) fn name<'a>(&self, buffer: &'a mut [u8]) -> Result<(&'a [u8], bool)> {
        name_of(&self.0, buffer)
    }
}
