// SPDX-License-Identifier: GPL-2.0

//! Detects confinement by a security module that pmig cannot move.

use super::label;
use super::landlock;
use super::task::Task;
use core::ops::Range;
use core::slice;
use kernel::bindings;
use kernel::ffi::c_void;

const WORD: usize = size_of::<usize>();

/// Returns how many bytes of a credentials' LSM blob were certainly requested.
///
/// The blob is a `kzalloc()` of the sum of what the modules want, in words (security/security.c), and that sum is not exported.
/// It is more than the next smaller kmalloc bucket; what the allocator added is not compared.
///
/// # Safety
///
/// `blob` is a live allocation.
unsafe fn known_size(blob: *const c_void) -> usize {
    // SAFETY: By the safety requirement.
    match unsafe { bindings::ksize(blob) } {
        128.. => 96 + WORD,
        96.. => 64 + WORD,
        64.. => 32 + WORD,
        32.. => 16 + WORD,
        16.. => 16,
        _ => WORD,
    }
}

/// Returns whether the LSM blob of `task` differs from that of the caller, apart from AppArmor's and Landlock's parts.
pub(super) fn is_confined(task: &Task) -> bool {
    // SAFETY: The current task keeps its credentials.
    let ours = unsafe { (*(*bindings::get_current()).cred).security };
    task.with_cred(|cred| {
        let theirs = cred.security;
        if theirs.is_null() || ours.is_null() {
            return theirs != ours;
        }
        // SAFETY: Credentials keep their blob.
        let size = unsafe { known_size(theirs).min(known_size(ours)) };
        let differ = |range: Range<usize>| {
            // SAFETY: Both ranges below end within `size`, and the blob of published credentials does not change.
            let part = |blob: *mut c_void| unsafe {
                slice::from_raw_parts(blob.cast::<u8>().add(range.start), range.len())
            };
            part(theirs) != part(ours)
        };
        let apparmor = label::cred_offset().map_or(size, |offset| offset.min(size));
        // Landlock comes first.
        differ(landlock::cred_bytes().min(apparmor)..apparmor)
            || differ(apparmor.saturating_add(WORD).min(size)..size)
    })
}
