// SPDX-License-Identifier: GPL-2.0

//! What a task has of the file system: its `fs_struct` and its file descriptor table.

use super::attributes_of;
use super::name_of;
use super::Attributes;
use crate::kx::compat;
use crate::kx::live::read_once;
use crate::kx::live::Live;
use crate::kx::prelude::*;
use crate::kx::sync::SpinGuard;
use crate::kx::task::Task;
use crate::sys;
use kernel::bindings;

impl Task {
    /// Runs `body` with the `fs_struct` under the task lock, which keeps it (`exit_fs()`, fs/fs_struct.c).
    fn with_fs<T>(&self, body: impl FnOnce(Live<'_, sys::fs_struct>) -> T) -> Option<T> {
        let _lock = self.lock();

        // SAFETY: The task lock is held.
        unsafe { Live::from_ptr(compat::task::real_fs(self.raw()).cast()) }.map(body)
    }

    /// Runs `body` with the `files_struct` under the task lock, which keeps it (`exit_files()`, fs/file.c).
    fn with_files<T>(&self, body: impl FnOnce(Live<'_, bindings::files_struct>) -> T) -> Option<T> {
        let _lock = self.lock();
        // SAFETY: The task lock is held.
        unsafe { Live::from_ptr(read_once!(self.raw(), files)) }.map(body)
    }

    /// Returns the umask; 0 if the task is exiting.
    pub(crate) fn umask(&self) -> u32 {
        self.with_fs(|fs| read_once!(fs, umask) as u32).unwrap_or(0)
    }

    /// Returns how many tasks share its file descriptor table.
    pub(in crate::kx) fn files_users(&self) -> i32 {
        self.with_files(|files| read_once!(files, count.counter))
            .unwrap_or(0)
    }
}

/// Returns whether file descriptor `fd` of `task` has `FD_CLOEXEC`.
pub(crate) fn close_on_exec(task: &Task, fd: u32) -> bool {
    // SAFETY: `file_lock` protects the `fdtable`, whose bitmaps have `max_fds` bits.
    let is_set = task.with_files(|files| unsafe {
        let _lock = SpinGuard::lock(&raw mut (*files.as_ptr()).file_lock);
        let table = read_once!(files, fdt);
        fd < (*table).max_fds
            && (*table)
                .close_on_exec
                .add((fd / usize::BITS) as usize)
                .read_volatile()
                >> (fd % usize::BITS)
                & 1
                != 0
    });
    is_set.unwrap_or(false)
}

/// A counted reference to a working directory or a root directory.
pub(crate) struct DirectoryRef(bindings::path);

// SAFETY: A reference to a path may be used and dropped by any task that may sleep.
unsafe impl Send for DirectoryRef {}

impl Drop for DirectoryRef {
    fn drop(&mut self) {
        // SAFETY: This value owns a reference.
        unsafe { bindings::path_put(&self.0) };
    }
}

impl DirectoryRef {
    /// As `get_fs_pwd()` and `get_fs_root()`.
    fn of(task: &Task, path: fn(Live<'_, sys::fs_struct>) -> bindings::path) -> Option<Self> {
        // SAFETY: Its lock keeps both paths (`set_fs_pwd()`, `set_fs_root()`, fs/fs_struct.c).
        task.with_fs(|fs| unsafe {
            let _lock = SpinGuard::lock(sys::pmig_fs_lock(fs.as_ptr()));
            let path = path(fs);
            bindings::path_get(&path);
            Self(path)
        })
    }

    /// Returns the working directory of `task`.
    pub(crate) fn working(task: &Task) -> Option<Self> {
        Self::of(task, |fs| read_once!(fs, pwd))
    }

    /// Returns the root directory of `task`.
    pub(crate) fn root(task: &Task) -> Option<Self> {
        Self::of(task, |fs| read_once!(fs, root))
    }

    /// Returns what `stat` says of it.
    pub(crate) fn attributes(&self) -> Result<Attributes> {
        attributes_of(&self.0)
    }

    /// Returns the path that the caller sees, and whether it is unlinked.
    pub(crate) fn name<'a>(&self, buffer: &'a mut [u8]) -> Result<(&'a [u8], bool)> {
        name_of(&self.0, buffer)
    }
}
