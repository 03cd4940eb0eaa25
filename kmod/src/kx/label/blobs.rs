// SPDX-License-Identifier: GPL-2.0

//! Finds AppArmor's part of the LSM blobs.
//!
//! Security modules share one allocation for each object, in an order that the kernel command line may change
//! (security/lsm_init.c). The offsets are found by searching objects of the unconfined caller for its label.

use super::name;
use super::name::UNCONFINED;
use crate::kx::base::once::SetOnce;
use crate::kx::base::rcu;
use crate::kx::base::references::Credential;
use crate::kx::compat::lsm::LabelId;
use crate::kx::file::FileRef;
use crate::kx::live::read_once;
use crate::kx::net::sock::Sock;
use crate::kx::prelude::*;
use crate::kx::task::Task;
use crate::kx::time;
use crate::sys::btf;
use crate::sys::btf::aa_label;
use core::mem::offset_of;
use core::ptr;
use kernel::bindings;
use kernel::error::from_err_ptr;
use kernel::error::to_result;

/// The offsets of AppArmor's contexts in the blobs.
pub(super) struct Blobs {
    cred: usize,
    file: usize,
    task: usize,
    sock: usize,
    /// That of the root policy namespace, which is never freed, if the first caller had it.
    unconfined: Option<LabelId>,
}

static BLOBS: SetOnce<Blobs> = SetOnce::new();

/// Finds the offsets, unless they are known; only an unconfined caller can. Without them, a task whose label differs from the
/// caller's counts as confined by an unknown security module.
pub(crate) fn learn() {
    if let Some(blobs) = Blobs::get().is_none().then(Blobs::find).flatten() {
        BLOBS.populate(blobs);
        // A concurrent caller may have won, and not have published its value yet.
        while Blobs::get().is_none() {
            time::sleep(1);
        }
    }
}

/// Returns the offset of the label in the blob of credentials, if it is known.
pub(in crate::kx) fn cred_offset() -> Option<usize> {
    Blobs::get().map(|blobs| blobs.cred)
}

/// Returns the offset of the context whose `member` is the first word of `blob` that points to `label`.
///
/// # Safety
///
/// `blob` is null or a live slab allocation.
unsafe fn search(blob: *const c_void, label: LabelId, member: usize) -> Option<usize> {
    const WORD: usize = size_of::<usize>();
    if blob.is_null() {
        return None;
    }
    // SAFETY: All `ksize()` bytes of an allocation may be read, and blobs are aligned to words.
    let index = unsafe {
        (0..bindings::ksize(blob) / WORD).find(|index| {
            LabelId::of(blob.cast::<*mut aa_label>().add(*index).read_volatile()) == Some(label)
        })
    }?;
    index.checked_mul(WORD)?.checked_sub(member)
}

/// Returns the blob of the socket behind `file`, if there is one.
fn socket_blob(file: &FileRef) -> Option<*mut c_void> {
    Sock::of_file(file).map(|sock| read_once!(sock.raw(), sk_security))
}

fn new_socket() -> Option<FileRef> {
    let mut socket = ptr::null_mut();
    // SAFETY: `sock_alloc_file()` takes the socket over, also when it fails, and returns a counted reference (net/socket.c).
    unsafe {
        to_result(bindings::sock_create(
            bindings::PF_UNIX as c_int,
            bindings::sock_type_SOCK_DGRAM as c_int,
            0,
            &mut socket,
        ))
        .ok()?;
        FileRef::from_counted(from_err_ptr(bindings::sock_alloc_file(socket, 0, ptr::null())).ok()?)
    }
}

impl Blobs {
    pub(super) fn get() -> Option<&'static Self> {
        BLOBS.as_ref()
    }

    fn find() -> Option<Self> {
        // SAFETY: The current task is alive.
        let label = unsafe { LabelId::of_task(bindings::get_current()) }?;
        let is_of_root = {
            let _guard = rcu::read_lock();
            // SAFETY: It is the label of the current task.
            if unsafe { name::of(Some(label), &mut [0; UNCONFINED.len()]) }.ok()? != UNCONFINED {
                return None;
            }
            // SAFETY: As above.
            unsafe { label.with_context(|context| context == UNCONFINED) }.ok()?
        };
        let socket = new_socket()?;
        name::change_onexec(UNCONFINED).ok()?;
        // SAFETY: The current task keeps its blob and its credentials, and `socket` keeps the other two blobs.
        unsafe {
            let current = bindings::get_current();
            Some(Self {
                cred: search((*(*current).cred).security, label, 0)?,
                file: search(
                    (*socket.as_ptr()).f_security,
                    label,
                    offset_of!(btf::aa_file_ctx, label),
                )?,
                task: search(
                    (*current).security,
                    label,
                    offset_of!(btf::aa_task_ctx, onexec),
                )?,
                sock: search(
                    socket_blob(&socket)?,
                    label,
                    offset_of!(btf::aa_sk_ctx, label),
                )?,
                unconfined: is_of_root.then_some(label),
            })
        }
    }

    /// Maps the unconfined label to none, which saves formatting its name.
    pub(super) fn unless_unconfined(&self, label: Option<LabelId>) -> Option<LabelId> {
        label.filter(|label| Some(*label) != self.unconfined)
    }

    pub(super) fn of_cred(&self, cred: &Credential) -> *mut *mut aa_label {
        // SAFETY: The credentials are alive.
        unsafe { (*cred.as_ptr()).security }
            .wrapping_byte_add(self.cred)
            .cast()
    }

    pub(super) fn of_task(&self, task: &Task) -> *mut btf::aa_task_ctx {
        read_once!(task.raw(), security)
            .wrapping_byte_add(self.task)
            .cast()
    }

    pub(super) fn of_current(&self) -> *mut btf::aa_task_ctx {
        // SAFETY: The current task is alive.
        unsafe { (*bindings::get_current()).security }
            .wrapping_byte_add(self.task)
            .cast()
    }

    pub(super) fn of_file(&self, file: &FileRef) -> *mut btf::aa_file_ctx {
        read_once!(file.raw(), f_security)
            .wrapping_byte_add(self.file)
            .cast()
    }

    pub(super) fn of_socket(&self, file: &FileRef) -> Option<*mut btf::aa_sk_ctx> {
        socket_blob(file).map(|blob| blob.wrapping_byte_add(self.sock).cast())
    }
}
