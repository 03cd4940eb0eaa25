// SPDX-License-Identifier: GPL-2.0

//! Converts between AppArmor labels and their names.

use crate::kx::compat::lsm::LabelId;
use crate::kx::file::FileRef;
use crate::kx::mm::ScratchMapping;
use crate::kx::prelude::*;
use kernel::bindings;
use kernel::error::to_result;
use kernel::page::PAGE_SIZE;
use pmig_core::apparmor::relative;

pub(super) const UNCONFINED: &[u8] = b"unconfined";

/// Strips the ` (mode)` that the sysctl `kernel.apparmor_display_secid_mode` appends.
fn without_mode(context: &[u8]) -> &[u8] {
    let mode = context
        .iter()
        .rposition(|byte| *byte == b'(')
        .filter(|at| *at > 1 && context.ends_with(b")"));
    mode.and_then(|at| context.get(..at.saturating_sub(1)))
        .unwrap_or(context)
}

/// Copies the name of a label into `buffer`, as the caller's policy namespace has it; empty for none.
///
/// # Safety
///
/// The label is valid during the call, which is within RCU.
pub(super) unsafe fn of(label: Option<LabelId>, buffer: &mut [u8]) -> Result<&[u8]> {
    let Some(label) = label else {
        return Ok(&[]);
    };
    // SAFETY: By the safety requirement, and the current task keeps its label.
    let length = unsafe {
        let viewer = LabelId::of_task(bindings::get_current()).ok_or(EOPNOTSUPP)?;
        viewer.with_context(|viewer| {
            label.with_context(|context| relative(without_mode(context), viewer, buffer))
        })??
    };
    length
        .and_then(|length| buffer.get(..length))
        .ok_or(ENAMETOOLONG)
}

/// Like [`of`], but empty for the unconfined label of the caller's policy namespace.
///
/// # Safety
///
/// As there.
pub(super) unsafe fn if_confined(label: Option<LabelId>, buffer: &mut [u8]) -> Result<&[u8]> {
    // SAFETY: By the safety requirement.
    let name = unsafe { of(label, buffer) }?;
    Ok(if name == UNCONFINED { &[] } else { name })
}

/// Makes AppArmor look a label up, which it then keeps as `onexec` of the current task.
pub(super) fn change_onexec(name: &[u8]) -> Result {
    const COMMAND: &[u8] = b"exec ";
    if name.len() > PAGE_SIZE - COMMAND.len() {
        return Err(EINVAL);
    }
    // The file has no `write_iter`, so `kernel_write()` refuses it.
    let text = ScratchMapping::new(&[COMMAND, name])?;
    let file = FileRef::open(c"/proc/thread-self/attr/apparmor/exec", bindings::O_WRONLY)?;
    let mut position = 0;
    // SAFETY: The file is open for writing and keeps its operations, which take a `__user` pointer.
    let written = unsafe {
        let write = (*(*file.as_ptr()).f_op).write.ok_or(EINVAL)?;
        write(
            file.as_ptr(),
            text.as_user_ptr::<c_char>(),
            text.len(),
            &mut position,
        )
    };
    to_result(written.min(0) as c_int)
}
