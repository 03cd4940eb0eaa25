// SPDX-License-Identifier: GPL-2.0
//! The LSM interface to AppArmor's labels: an `lsm_prop` with a pointer, or in 6.12 a secid.

use crate::kx::prelude::*;
use crate::sys::btf;
use crate::sys::btf::aa_label;
use core::slice;
use kernel::bindings;
use kernel::error::to_result;

/// A label, as that interface names it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::kx) struct LabelId(#[cfg(HAS_LSM_PROP)] usize, #[cfg(not(HAS_LSM_PROP))] u32);

#[cfg(HAS_LSM_PROP)]
impl LabelId {
    /// Returns `None` for null.
    pub(in crate::kx) fn of(label: *mut aa_label) -> Option<Self> {
        (!label.is_null()).then_some(Self(label as usize))
    }

    /// Returns the newest label of a task's name: its profile may have been replaced.
    ///
    /// # Safety
    ///
    /// The task is valid.
    pub(in crate::kx) unsafe fn of_task(task: *mut bindings::task_struct) -> Option<Self> {
        let mut own = bindings::lsm_prop::default();
        // SAFETY: By the safety requirement.
        unsafe { bindings::security_task_getlsmprop_obj(task, &mut own) };
        Self::of(own.apparmor.label.cast())
    }

    /// Runs `body` with its security context.
    ///
    /// # Safety
    ///
    /// The label is valid during the call.
    pub(in crate::kx) unsafe fn with_context<T>(self, body: impl FnOnce(&[u8]) -> T) -> Result<T> {
        let mut property = bindings::lsm_prop::default();
        property.apparmor.label = self.0 as *mut bindings::aa_label;
        let mut context = bindings::lsm_context::default();
        // SAFETY: The label is valid. On success the context has `length` bytes, until it is released.
        unsafe {
            let apparmor = bindings::LSM_ID_APPARMOR as c_int;
            let length =
                bindings::security_lsmprop_to_secctx(&mut property, &mut context, apparmor);
            to_result(length)?;
            let result = body(match length {
                0 => &[],
                length => slice::from_raw_parts(context.context, length as usize),
            });
            bindings::security_release_secctx(&mut context);
            Ok(result)
        }
    }
}

#[cfg(not(HAS_LSM_PROP))]
impl LabelId {
    /// Returns `None` for null, and may be given any word.
    pub(in crate::kx) fn of(label: *mut aa_label) -> Option<Self> {
        let place = label.wrapping_byte_add(core::mem::offset_of!(aa_label, secid));
        let mut id = 0u32;
        // SAFETY: The copy survives a fault.
        let error = unsafe {
            bindings::copy_from_kernel_nofault((&raw mut id).cast(), place.cast(), size_of::<u32>())
        };
        (error == 0).then_some(Self(id))
    }

    /// # Safety
    ///
    /// As above.
    pub(in crate::kx) unsafe fn of_task(task: *mut bindings::task_struct) -> Option<Self> {
        let mut id = 0;
        // SAFETY: By the safety requirement.
        unsafe { bindings::security_task_getsecid_obj(task, &mut id) };
        (id != 0).then_some(Self(id))
    }

    /// # Safety
    ///
    /// As above.
    pub(in crate::kx) unsafe fn with_context<T>(self, body: impl FnOnce(&[u8]) -> T) -> Result<T> {
        let (mut context, mut length) = (core::ptr::null_mut(), 0);
        // SAFETY: On success the context has `length` bytes, until it is released.
        unsafe {
            to_result(bindings::security_secid_to_secctx(
                self.0,
                &mut context,
                &mut length,
            ))?;
            let result = body(match length {
                0 => &[],
                length => slice::from_raw_parts(context, length as usize),
            });
            bindings::security_release_secctx(context, length);
            Ok(result)
        }
    }
}

/// Returns the place of the peer's label that a socket has last checked, if AppArmor mediates unix sockets.
pub(in crate::kx) fn seen_peer_place(_socket: *mut btf::aa_sk_ctx) -> Option<*mut *mut aa_label> {
    #[cfg(HAS_PEER_LASTUPDATE)]
    return Some(
        _socket
            .wrapping_byte_add(core::mem::offset_of!(btf::aa_sk_ctx, peer_lastupdate))
            .cast(),
    );
    #[cfg(not(HAS_PEER_LASTUPDATE))]
    None
}
