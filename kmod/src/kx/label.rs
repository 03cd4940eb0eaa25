// SPDX-License-Identifier: GPL-2.0

//! AppArmor labels (security/apparmor) of tasks, open files and sockets.

use super::file::FileRef;
use super::park::Held;
use super::task::Task;
use crate::sys;
use core::ptr::NonNull;
use kernel::bindings;
use kernel::error::from_err_ptr;
use kernel::error::to_result;
use kernel::prelude::*;

/// The labels of a task.
#[derive(Clone, Copy)]
#[repr(u32)]
pub(crate) enum OfTask {
    /// The current label.
    Own = sys::pmig_label_PMIG_LABEL_OWN,
    /// The label that it returns to when it leaves its hat.
    Previous = sys::pmig_label_PMIG_LABEL_PREVIOUS,
    /// The label for its next `execve` (`onexec`).
    Next = sys::pmig_label_PMIG_LABEL_NEXT,
    /// The label that it had when `no_new_privs` was first seen (`nnp`).
    Bound = sys::pmig_label_PMIG_LABEL_BOUND,
}

/// The labels of an open file.
#[derive(Clone, Copy)]
#[repr(u32)]
pub(crate) enum OfFile {
    /// The label of the task that opened it.
    Opener = sys::pmig_label_PMIG_LABEL_FILE,
    /// The label of the socket's creator.
    Socket = sys::pmig_label_PMIG_LABEL_SOCKET,
    /// The label of the peer socket.
    Peer = sys::pmig_label_PMIG_LABEL_PEER,
}

/// Probes where AppArmor keeps its labels in the security blobs, using the calling process. If that fails, a task that
/// is confined differently from this process counts as confined by an unknown LSM.
pub(crate) fn learn() {
    // SAFETY: This is process context, and may sleep.
    unsafe { sys::pmig_learn_labels() };
}

fn filled(name: &[u8], length: i32) -> Result<&[u8]> {
    to_result(length)?;
    name.get(..length as usize).ok_or(EINVAL)
}

/// Returns the name of a label of `task`; empty if there is none or it is unconfined.
pub(crate) fn of_task<'a>(task: &Task, which: OfTask, name: &'a mut [u8]) -> Result<&'a [u8]> {
    let size = u32::try_from(name.len()).map_err(|_| EINVAL)?;
    // SAFETY: The task is alive, and the buffer has the given size.
    let length = unsafe {
        sys::pmig_read_task_label(task.as_ptr(), which as u32, name.as_mut_ptr().cast(), size)
    };
    filled(name, length)
}

/// Returns the task's `change_hat` token, which also says whether its `onexec` label is stacked.
pub(crate) fn token(task: &Task) -> u64 {
    // SAFETY: The task is alive; a single word is read.
    unsafe { sys::pmig_task_label_token(task.as_ptr()) }
}

/// Returns the name of a label of a labelled file; empty if there is none or it is unconfined.
pub(crate) fn of_file<'a>(file: &FileRef, which: OfFile, name: &'a mut [u8]) -> Result<&'a [u8]> {
    let size = u32::try_from(name.len()).map_err(|_| EINVAL)?;
    // SAFETY: The file is alive, and the buffer has the given size.
    let length = unsafe {
        sys::pmig_read_file_label(file.as_ptr(), which as u32, name.as_mut_ptr().cast(), size)
    };
    filled(name, length)
}

/// Returns whether AppArmor mediates the file by its label.
pub(crate) fn has_any(file: &FileRef) -> bool {
    // SAFETY: The file is alive.
    unsafe { sys::pmig_file_has_label(file.as_ptr()) }
}

/// Returns the permissions that were granted when a labelled file was opened.
pub(crate) fn allowed(file: &FileRef) -> u32 {
    // SAFETY: The file is alive; a single word is read.
    unsafe { sys::pmig_file_allowed(file.as_ptr()) }
}

/// Returns whether AppArmor's cached peer label of a socket is up to date.
pub(crate) fn is_peer_seen(file: &FileRef) -> bool {
    // SAFETY: The file is alive; single words are read.
    unsafe { sys::pmig_file_peer_seen(file.as_ptr()) }
}

/// A label of this host.
pub(crate) struct Label(NonNull<bindings::cred>);

// SAFETY: These are counted credentials, which do not change.
unsafe impl Send for Label {}
// SAFETY: Likewise.
unsafe impl Sync for Label {}

impl Drop for Label {
    fn drop(&mut self) {
        // SAFETY: The reference is ours to drop.
        unsafe { sys::pmig_put_label(self.0.as_ptr()) };
    }
}

impl Label {
    /// Looks up a label by name, as the calling process would to set it for its next `execve`. `buffer` must hold the
    /// longest name.
    pub(crate) fn find(name: &[u8], buffer: &mut [u8]) -> Result<Self> {
        let length = u32::try_from(name.len()).map_err(|_| EINVAL)?;
        let size = u32::try_from(buffer.len()).map_err(|_| EINVAL)?;
        // SAFETY: The name has the given length; this is process context, and may sleep.
        let found = unsafe { sys::pmig_find_label(name.as_ptr().cast(), length) };
        let label = Self(NonNull::new(from_err_ptr(found.cast_mut())?).ok_or(ENOMEM)?);
        // SAFETY: The label is alive, and the buffer has the given size.
        let length =
            unsafe { sys::pmig_read_label(label.0.as_ptr(), buffer.as_mut_ptr().cast(), size) };
        // AppArmor parses some names as expressions, so check the result.
        match filled(buffer, length)? == name {
            true => Ok(label),
            false => Err(ENOENT),
        }
    }

    /// Sets this label on a frozen task.
    pub(crate) fn give_task(&self, held: &Held<'_>, which: OfTask) -> Result {
        let task = held.task().as_ptr();
        // SAFETY: The task does not run, so nobody changes its credentials; the label is alive.
        to_result(unsafe { sys::pmig_set_task_label(task, which as u32, self.0.as_ptr()) })
    }

    /// Sets this label on a labelled file that only frozen tasks use.
    pub(crate) fn give_file(&self, file: &FileRef, which: OfFile) -> Result {
        // SAFETY: Both are alive.
        to_result(unsafe { sys::pmig_set_file_label(file.as_ptr(), which as u32, self.0.as_ptr()) })
    }

    /// Sets this label as the cached peer label of a socket.
    pub(crate) fn see_peer(&self, file: &FileRef) -> Result {
        // SAFETY: Both are alive.
        to_result(unsafe { sys::pmig_set_file_peer_seen(file.as_ptr(), self.0.as_ptr()) })
    }
}

/// Sets the token of a frozen task.
pub(crate) fn set_token(held: &Held<'_>, token: u64) {
    // SAFETY: The task is alive and does not run.
    unsafe { sys::pmig_set_task_label_token(held.task().as_ptr(), token) };
}

/// Sets the granted permissions of a labelled file.
pub(crate) fn set_allowed(file: &FileRef, allowed: u32) {
    // SAFETY: The file is alive; the helper takes the lock of its label.
    unsafe { sys::pmig_set_file_allowed(file.as_ptr(), allowed) };
}
