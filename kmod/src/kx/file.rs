// SPDX-License-Identifier: GPL-2.0

//! References to open files and directories.

mod fs;
mod pressure;

use crate::kx::base::rcu;
use crate::kx::base::references::File;
use crate::kx::base::string::as_char_ptr;
use crate::kx::bpf::MapRef;
use crate::kx::compat;
use crate::kx::compat::ARef;
use crate::kx::cred;
use crate::kx::live::read_once;
use crate::kx::live::Live;
use crate::kx::park::FrozenTask;
use crate::kx::prelude::*;
use crate::kx::task::Task;
use crate::kx::time;
use crate::sys;
use crate::sys::btf;
use core::mem::MaybeUninit;
use core::ptr;
use core::ptr::NonNull;
use kernel::bindings;
use kernel::error::from_err_ptr;
use kernel::error::to_result;

pub(crate) use fs::close_on_exec;
pub(crate) use fs::DirectoryRef;

/// A counted reference to an open file.
///
/// It may come from the table of a task that is inside `fdget_pos()`. So nothing here does I/O at the file's own position.
#[derive(Clone)]
pub(crate) struct FileRef(ARef<File>);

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

/// # Safety
///
/// The caller holds a reference to `dentry`, which is positive.
unsafe fn is_unlinked(dentry: *mut bindings::dentry) -> bool {
    // SAFETY: By the safety requirement; a dentry keeps its inode.
    unsafe {
        // Files that the kernel creates without a name (mm/shmem.c) were never linked.
        let is_nameless =
            (*dentry).d_parent == dentry && (*(*dentry).d_inode).__bindgen_anon_1.i_nlink == 0;
        sys::pmig_d_unlinked(dentry) || is_nameless
    }
}

/// Returns the path as the caller sees it, and whether it is unlinked.
pub(super) fn name_of<'a>(path: &bindings::path, buffer: &'a mut [u8]) -> Result<(&'a [u8], bool)> {
    let length = i32::try_from(buffer.len()).map_err(|_| EINVAL)?;
    let start = buffer.as_mut_ptr();
    // SAFETY: The path is held by its file or directory, the buffer is `length` bytes long.
    let (name, unlinked) = unsafe {
        (
            bindings::d_path(path, start.cast(), length),
            is_unlinked(path.dentry),
        )
    };
    let name = from_err_ptr(name)?;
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
        // SAFETY: By the safety requirement; `File` is a transparent wrapper.
        NonNull::new(file).map(|file| Self(unsafe { ARef::from_raw(file.cast()) }))
    }

    /// Takes a new reference to `file`. Returns `None` for null.
    ///
    /// # Safety
    ///
    /// `file` must be null or valid during the call.
    pub(super) unsafe fn count(file: *mut bindings::file) -> Option<Self> {
        // SAFETY: Valid, as the caller guarantees.
        (!file.is_null()).then(|| Self(unsafe { File::from_ptr(file) }.into()))
    }

    /// Looks up a file descriptor of the calling task.
    pub(crate) fn of_caller(fd: u32) -> Result<Self> {
        // SAFETY: Called in the context of the task whose descriptor it is; returns a counted reference or null.
        unsafe { Self::from_counted(bindings::fget_raw(fd)) }.ok_or(EBADF)
    }

    /// Opens a path as the calling task sees it.
    pub(super) fn open(path: &CStr, flags: u32) -> Result<Self> {
        // SAFETY: The path is terminated. The call returns a counted reference or an error.
        unsafe {
            Self::from_counted(from_err_ptr(bindings::filp_open(
                as_char_ptr(path),
                flags as c_int,
                0,
            ))?)
        }
        .ok_or(ENOENT)
    }

    /// Installs the file in the calling task and returns the new file descriptor.
    pub(crate) fn receive(&self) -> Result<u32> {
        self.receive_with(bindings::O_CLOEXEC)
    }

    /// As [`Self::receive`], with `O_CLOEXEC` or 0 as `flags`.
    pub(super) fn receive_with(&self, flags: u32) -> Result<u32> {
        // SAFETY: The file is alive: this value has a reference. The descriptor gets another one.
        let number = unsafe { bindings::receive_fd(self.as_ptr(), ptr::null_mut(), flags) };
        u32::try_from(number).map_err(|_| Error::from_errno(number))
    }

    /// Returns the first open file of `task` at or after `*fd`, and sets `*fd` to its file descriptor. It may sleep.
    pub(crate) fn next_of(task: &Task, fd: &mut u32) -> Option<Self> {
        // The loops over a whole fd table get here.
        time::cond_resched();
        // SAFETY: The task is alive; the call returns a counted reference or null (fs/file.c).
        unsafe { Self::from_counted(compat::next_file(task.as_ptr(), fd)) }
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
        self.raw_pipe()
            .map_or(self.path().dentry as usize, |pipe| pipe.as_ptr() as usize)
    }

    /// Returns the dentry's reference count: the open files and other users of a file that has only this name.
    pub(crate) fn opened(&self) -> u32 {
        // SAFETY: The file keeps its dentry, and that its superblock.
        let (count, magic) = unsafe {
            let dentry = self.path().dentry;
            let count = &raw const (*dentry).d_lockref.__bindgen_anon_1.__bindgen_anon_1.count;
            (count.read_volatile() as u32, (*(*dentry).d_sb).s_magic)
        };
        // Each open overlayfs file has a backing file, which keeps its name too (`backing_file_open()`).
        match magic == bindings::OVERLAYFS_SUPER_MAGIC as usize {
            true => count.div_ceil(2),
            false => count,
        }
    }

    /// Returns the address of its inode, for identity comparisons.
    pub(crate) fn inode(&self) -> usize {
        self.raw_inode().as_ptr() as usize
    }

    /// Returns how often the inode is open for reading or writing, through any name (do_dentry_open(), fs/open.c).
    pub(crate) fn openers(&self) -> u32 {
        let inode = self.raw_inode();
        let counts = [
            read_once!(inode, i_readcount.counter),
            read_once!(inode, i_writecount.counter),
        ];
        // `i_writecount` is negative while the file is being executed.
        let [readers, writers] = counts.map(|count| u32::try_from(count).unwrap_or(0));
        readers.saturating_add(writers)
    }

    /// Its fields, for [`read_once!`].
    pub(super) fn raw(&self) -> Live<'_, bindings::file> {
        // SAFETY: The reference keeps the file alive.
        unsafe { Live::new(NonNull::from(&*self.0).cast()) }
    }

    /// Its inode, for [`read_once!`].
    pub(super) fn raw_inode(&self) -> Live<'_, bindings::inode> {
        // SAFETY: An open file has an inode, and keeps it (`do_dentry_open()`, `alloc_file()`).
        unsafe { Live::new(NonNull::new_unchecked(read_once!(self.raw(), f_inode))) }
    }

    fn super_block(&self) -> Live<'_, bindings::super_block> {
        // SAFETY: An inode has a superblock, which the file's mount keeps.
        unsafe { Live::new(NonNull::new_unchecked(read_once!(self.raw_inode(), i_sb))) }
    }

    pub(super) fn raw_pipe(&self) -> Option<Live<'_, btf::pipe_inode_info>> {
        let pipe = (self.file_type() == bindings::S_IFIFO)
            .then(|| read_once!(self.raw(), private_data))?;
        // SAFETY: An open FIFO keeps its pipe there (`fifo_open()`, fs/pipe.c); with `O_PATH` it is null.
        unsafe { Live::from_ptr(pipe.cast()) }
    }

    /// Returns `f_path`.
    pub(super) fn own_path(&self) -> &bindings::path {
        // SAFETY: The file is alive; its path is constant while it is open.
        unsafe { &*sys::pmig_file_path(self.as_ptr()) }
    }

    /// Returns the dentry of `f_path`, which the file keeps.
    pub(super) fn dentry(&self) -> *mut bindings::dentry {
        self.own_path().dentry
    }

    /// Returns the `S_IFMT` bits.
    pub(super) fn file_type(&self) -> u32 {
        u32::from(read_once!(self.raw_inode(), i_mode)) & bindings::S_IFMT
    }

    /// Returns the major number, if it is a character device.
    pub(super) fn char_major(&self) -> Option<u32> {
        (self.file_type() == bindings::S_IFCHR)
            .then(|| read_once!(self.raw_inode(), i_rdev) >> bindings::MINORBITS)
    }

    /// Returns the magic number of its file system.
    pub(super) fn magic(&self) -> usize {
        read_once!(self.super_block(), s_magic)
    }

    /// Returns the `SB_*` flags of its file system.
    pub(super) fn super_flags(&self) -> usize {
        read_once!(self.super_block(), s_flags)
    }

    /// Returns whether it is an anonymous inode of this class, not opened with `O_PATH`. Only the kernel names those.
    pub(super) fn is_anonymous(&self, class: &CStr) -> bool {
        self.magic() == bindings::ANON_INODE_FS_MAGIC as usize
            && self.mode() & sys::PMIG_FMODE_PATH == 0
            // SAFETY: The file keeps its dentry.
            && unsafe { has_name(self.dentry(), class) }
    }

    /// Returns where it was opened. A mapping of an overlayfs file has a file of the layer below (fs/backing-file.c).
    pub(super) fn path(&self) -> &bindings::path {
        // SAFETY: The file is alive; its path is constant while it is open.
        unsafe { &*sys::pmig_file_user_path(self.0.as_ptr()) }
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
        // SAFETY: Once allocated, the owner lives as long as the file (`file_f_owner_release()`).
        let owner = unsafe { Live::from_ptr(read_once!(self.raw(), f_owner)) };
        owner.is_some_and(|owner| {
            !read_once!(owner, pid).is_null() || read_once!(owner, signum) != 0
        })
    }

    /// Returns whether its `f_cred` has the same privileges as `task` currently has.
    pub(crate) fn is_openers(&self, task: &Task) -> bool {
        // SAFETY: The file keeps its credentials, which do not change.
        let then = unsafe { &*(*self.as_ptr()).f_cred };
        task.with_cred(|now| {
            cred::have_same_privileges(then, now)
                && then.fsuid.val == now.fsuid.val
                && then.fsgid.val == now.fsgid.val
        })
    }

    /// Sets its `f_cred` to the current credentials of `task`. All tasks that have the file open must be frozen.
    pub(crate) fn set_opener(&self, task: &FrozenTask<'_>) {
        let new = ARef::into_raw(cred::of_task(task.task())).as_ptr();
        // SAFETY: `f_cred` owns a reference, and nobody reads the credentials of a file that is not in use.
        unsafe { sys::pmig_put_cred((&raw mut (*self.as_ptr()).f_cred).replace(new.cast())) };
    }

    /// Changes the inode number of a pidfd.
    pub(crate) fn set_inode_number(&self, number: u64) {
        // SAFETY: The file keeps its inode alive. The number is only displayed: it is no lookup key.
        unsafe {
            (&raw mut (*self.raw_inode().as_ptr()).i_ino)
                .cast::<u64>()
                .write_volatile(number)
        };
    }

    /// Returns whether the unlinked file may be linked (`I_LINKABLE`).
    pub(crate) fn is_linkable(&self) -> bool {
        // SAFETY: The file keeps its inode.
        unsafe { sys::pmig_inode_is_linkable(self.raw_inode().as_ptr()) }
    }

    /// Whether anybody has the file open for writing.
    pub(crate) fn has_writers(&self) -> bool {
        read_once!(self.raw_inode(), i_writecount.counter) > 0
    }

    /// Returns whether its file system is kernel-internal (`SB_KERNMOUNT`).
    pub(crate) fn is_internal(&self) -> bool {
        self.super_flags() & sys::PMIG_SB_KERNMOUNT != 0
    }

    /// Returns the next watch descriptor of an inotify instance, or 0 for any other file.
    pub(crate) fn inotify_next(&self) -> u64 {
        if !self.is_anonymous(c"inotify") {
            return 0;
        }
        let group = read_once!(self.raw(), private_data).cast::<btf::fsnotify_group>();
        // SAFETY: An inotify file keeps its group there (`do_inotify_init()`), and that has `inotify_data`.
        let data = unsafe { Live::from_ptr(btf::fsnotify_group::inotify_data(group)) };
        data.map_or(0, |data| read_once!(data, idr.idr_next).into())
    }

    /// Returns the properties of the pipe, if the file is one.
    pub(crate) fn pipe(&self) -> Option<PipeFacts> {
        let pipe = self.raw_pipe()?;
        Some(PipeFacts {
            files: read_once!(pipe, files),
            capacity: u64::from(read_once!(pipe, max_usage)) << bindings::PAGE_SHIFT,
        })
    }
}

/// Compares the name of a dentry.
///
/// # Safety
///
/// `dentry` is valid.
pub(super) unsafe fn has_name(dentry: *mut bindings::dentry, name: &CStr) -> bool {
    let _guard = rcu::read_lock();
    // SAFETY: A name is always terminated, and a rename frees the old one after a grace period (`copy_name()`, fs/dcache.c).
    unsafe { bindings::strcmp(sys::pmig_dentry_name(dentry), as_char_ptr(name)) == 0 }
}

/// The open file behind the descriptor `fd` of `task`.
pub(crate) fn file_of(task: &Task, fd: u32) -> Result<FileRef> {
    let mut found = fd;
    let file = FileRef::next_of(task, &mut found).filter(|_| found == fd);
    file.ok_or(EBADF)
}
