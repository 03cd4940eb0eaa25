// SPDX-License-Identifier: GPL-2.0

//! AppArmor labels of tasks, open files and sockets (security/apparmor).
//!
//! No function that counts references to a label is exported, so none is counted here. A label is held as credentials that
//! have it, and AppArmor counts one reference for each copy of these. A label is installed in exchange for what was in its
//! place, which is then dropped with the copy.

mod blobs;
mod name;

use super::cred;
use super::file::FileRef;
use super::park::FrozenTask;
use super::subject::QuiescentTask;
use super::sync::SpinGuard;
use super::task::Task;
use crate::kx::base::atomic::atomic_store;
use crate::kx::base::atomic::Release;
use crate::kx::base::rcu;
use crate::kx::base::references::Credential;
use crate::kx::compat::lsm::seen_peer_place;
use crate::kx::compat::lsm::LabelId;
use crate::kx::compat::ARef;
use crate::kx::prelude::*;
use crate::sys;
use crate::sys::btf::aa_label;
use blobs::Blobs;
use core::ptr;
use kernel::bindings;

pub(super) use blobs::cred_offset;
pub(crate) use blobs::learn;

/// The labels of a task.
#[derive(Clone, Copy)]
pub(crate) enum OfTask {
    /// What confines it.
    Own,
    /// What it returns to when it leaves its hat.
    Previous,
    /// What it gets at `execve()`.
    Next,
    /// What it had when it was found to have `no_new_privs`.
    Bound,
}

/// The labels of an open file.
#[derive(Clone, Copy)]
pub(crate) enum OfFile {
    /// Of the task that opened it.
    Opener,
    /// Of the task that created the socket.
    Socket,
    /// Of the task that created the peer socket.
    Peer,
}

/// Returns where a label of a task is; `None` for the one in its credentials.
fn task_place(blobs: &Blobs, task: &Task, which: OfTask) -> Option<*mut *mut aa_label> {
    let context = blobs.of_task(task);
    // SAFETY: The task keeps its blob.
    unsafe {
        match which {
            OfTask::Own => None,
            OfTask::Previous => Some(&raw mut (*context).previous),
            OfTask::Next => Some(&raw mut (*context).onexec),
            OfTask::Bound => Some(&raw mut (*context).nnp),
        }
    }
}

/// Returns where a label of a file is; `None` for one that only sockets have.
fn file_place(blobs: &Blobs, file: &FileRef, which: OfFile) -> Option<*mut *mut aa_label> {
    // SAFETY: The file keeps its blob and that of its socket.
    unsafe {
        Some(match which {
            OfFile::Opener => &raw mut (*blobs.of_file(file)).label,
            OfFile::Socket => &raw mut (*blobs.of_socket(file)?).label,
            OfFile::Peer => &raw mut (*blobs.of_socket(file)?).peer,
        })
    }
}

/// Returns the name of a label of `task`; empty if there is none, or if its own is unconfined.
pub(crate) fn of_task<'a>(task: &Task, which: OfTask, buffer: &'a mut [u8]) -> Result<&'a [u8]> {
    let Some(blobs) = Blobs::get() else {
        return Ok(&[]);
    };
    let _guard = rcu::read_lock();
    // SAFETY: The task keeps its blob, and labels are freed after a grace period (`aa_label_kref()`).
    unsafe {
        match task_place(blobs, task, which) {
            Some(place) => name::of(LabelId::of(place.read_volatile()), buffer),
            None => name::if_confined(
                blobs.unless_unconfined(LabelId::of_task(task.as_ptr())),
                buffer,
            ),
        }
    }
}

/// Returns the token that `task` must present to leave its hat, or whether its next label is stacked.
pub(crate) fn token(task: &Task) -> u64 {
    // SAFETY: The task keeps its blob.
    Blobs::get().map_or(0, |blobs| unsafe {
        (&raw const (*blobs.of_task(task)).token).read_volatile()
    })
}

/// Sets the token of a frozen task.
pub(crate) fn set_token(held: &FrozenTask<'_>, token: u64) {
    if let Some(blobs) = Blobs::get() {
        // SAFETY: The task keeps its blob. Only the task itself uses the token, and it does not run.
        unsafe { (*blobs.of_task(held.task())).token = token };
    }
}

/// Returns the name of a label of a file; empty if there is none or it is unconfined.
pub(crate) fn of_file<'a>(file: &FileRef, which: OfFile, buffer: &'a mut [u8]) -> Result<&'a [u8]> {
    let Some((blobs, place)) =
        Blobs::get().and_then(|blobs| Some((blobs, file_place(blobs, file, which)?)))
    else {
        return Ok(&[]);
    };
    let _guard = rcu::read_lock();
    // SAFETY: The file keeps the place, and labels are freed after a grace period (`aa_label_kref()`).
    unsafe {
        name::if_confined(
            blobs.unless_unconfined(LabelId::of(place.read_volatile())),
            buffer,
        )
    }
}

/// Returns whether AppArmor looks at the labels of a file: only if a path leads to it (`path_mediated_fs()`), or if it is a
/// socket (`aa_file_perm()`).
pub(crate) fn has_any(file: &FileRef) -> bool {
    Blobs::get().is_some_and(|blobs| {
        file.super_flags() & sys::PMIG_SB_NOUSER == 0 || blobs.of_socket(file).is_some()
    })
}

/// Returns the permissions that were granted to the opener of a file.
pub(crate) fn allowed(file: &FileRef) -> u32 {
    // SAFETY: The file keeps its blob.
    Blobs::get().map_or(0, |blobs| unsafe {
        (&raw const (*blobs.of_file(file)).allow).read_volatile()
    })
}

/// Sets the permissions that count as granted.
pub(crate) fn set_allowed(file: &FileRef, allowed: u32) {
    if let Some(context) = Blobs::get().map(|blobs| blobs.of_file(file)) {
        // SAFETY: The file keeps its blob, whose lock serializes writers (`update_file_ctx()`).
        unsafe {
            let _lock = SpinGuard::lock(&raw mut (*context).lock);
            (*context).allow = allowed;
        }
    }
}

/// Returns whether a socket has a peer label, and `peer_lastupdate` is that label.
pub(crate) fn is_peer_seen(file: &FileRef) -> bool {
    Blobs::get()
        .and_then(|blobs| blobs.of_socket(file))
        // SAFETY: The file keeps the blob of its socket; the labels are only compared.
        .is_some_and(|context| unsafe {
            let peer = (&raw const (*context).peer).read_volatile();
            !peer.is_null()
                && seen_peer_place(context).is_some_and(|seen| peer == seen.read_volatile())
        })
}

/// Keeps the next `execve()` of a frozen task from changing to another label than the caller's.
pub(crate) fn cancel_transition(held: &FrozenTask<'_>) -> Result {
    let Some(blobs) = Blobs::get() else {
        return Ok(());
    };
    let cred = cred::of_current();
    Label { cred, blobs }.give_task(held, OfTask::Next)
}

/// A label of this host, held as credentials that have it.
pub(crate) struct Label {
    cred: ARef<Credential>,
    blobs: &'static Blobs,
}

impl Label {
    /// Looks a label up as the calling process would for `aa_change_onexec()`. `buffer` is as long as names may be.
    pub(crate) fn find(name: &[u8], buffer: &mut [u8]) -> Result<Self> {
        let blobs = Blobs::get().ok_or(EOPNOTSUPP)?;
        name::change_onexec(name)?;
        // SAFETY: The current task keeps its credentials.
        let cred = cred::copy(unsafe { Credential::from_ptr((*bindings::get_current()).cred) })?;
        let place = blobs.of_cred(&cred);
        let _guard = rcu::read_lock();
        // SAFETY: Nobody else has the copy, and only the current task writes its own blob. Each place keeps one reference.
        let found = unsafe {
            // The next program of the caller is as unconfined as the caller.
            ptr::swap(place, &raw mut (*blobs.of_current()).onexec);
            name::of(LabelId::of(*place), buffer)?
        };
        // AppArmor parses some names as more than a name.
        match found == name {
            true => Ok(Self { cred, blobs }),
            false => Err(ENOENT),
        }
    }

    /// Replaces the label at `place`.
    ///
    /// # Safety
    ///
    /// `place` owns a reference or is null, nobody else writes it, and its readers are in RCU.
    unsafe fn install(&self, place: *mut *mut aa_label) -> Result {
        let copy = cred::copy(&self.cred)?;
        // SAFETY: Nobody else has the copy, which drops the old label when it is freed.
        unsafe { atomic_store(place, self.blobs.of_cred(&copy).replace(*place), Release) };
        Ok(())
    }

    /// Gives it to a frozen task.
    pub(crate) fn give_task(&self, held: &FrozenTask<'_>, which: OfTask) -> Result {
        if let Some(place) = task_place(self.blobs, held.task(), which) {
            // SAFETY: Only the task itself writes its blob, and it does not run.
            return unsafe { self.install(place) };
        }
        // As `aa_replace_current_label()`.
        let new = cred::copy(&cred::of_task(held.task()))?;
        // SAFETY: Nobody else has the copy.
        unsafe { self.install(self.blobs.of_cred(&new)) }?;
        cred::replace(&QuiescentTask::frozen(held), new)
    }

    /// Gives it to a file that only frozen tasks use.
    pub(crate) fn give_file(&self, file: &FileRef, which: OfFile) -> Result {
        let place = file_place(self.blobs, file, which).ok_or(ENOTSOCK)?;
        // SAFETY: AppArmor writes the labels of a file only while a task uses it.
        unsafe { self.install(place) }
    }

    /// Makes it the `peer_lastupdate` of a socket that only frozen tasks use.
    pub(crate) fn see_peer(&self, file: &FileRef) -> Result {
        let context = self.blobs.of_socket(file).ok_or(ENOTSOCK)?;
        // SAFETY: The file keeps the blob, which AppArmor writes only while a task uses the socket.
        seen_peer_place(context).map_or(Ok(()), |place| unsafe { self.install(place) })
    }
}
