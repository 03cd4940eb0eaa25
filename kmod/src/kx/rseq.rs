// SPDX-License-Identifier: GPL-2.0

//! The registration of restartable sequences (kernel/rseq.c).

use super::live::read_once;
use super::park::FrozenTask;
use super::task::Task;
use crate::sys;
use kernel::bindings;
use kernel::prelude::*;
use pmig_wire::thread::Thread;

/// Fills in the registration of a thread, and the IDs that the kernel last wrote to its rseq area.
pub(super) fn describe(task: &Task, thread: &mut Thread) {
    let raw = task.raw();
    thread.rseq_start.set(read_once!(raw, rseq.usrptr) as u64);
    thread.rseq_length.set(read_once!(raw, rseq.len));
    thread.rseq_signature.set(read_once!(raw, rseq.sig));
    let version = read_once!(raw, rseq.event.__bindgen_anon_1.__bindgen_anon_1.has_rseq);
    thread.rseq_version.set(u32::from(version));
    let ids = read_once!(raw, rseq.ids.__bindgen_anon_1.__bindgen_anon_1);
    thread.rseq_cpu.set(ids.cpu_id);
    thread.rseq_node.set(read_once!(raw, rseq.ids.node_id));
    thread.rseq_concurrency.set(ids.mm_cid);
}

/// Registers the rseq area of a record that [`pmig_core::validate::thread`] has accepted.
pub(crate) fn set(held: &FrozenTask<'_>, thread: &Thread) -> Result {
    let version = u8::try_from(thread.rseq_version.get()).map_err(|_| EINVAL)?;
    // SAFETY: The task is held and off its CPU. It looks at the registration when it returns to user mode.
    unsafe {
        let rseq = &raw mut (*held.task().as_ptr()).rseq;
        (*rseq).usrptr = thread.rseq_start.get() as *mut bindings::rseq;
        (*rseq).len = thread.rseq_length.get();
        (*rseq).sig = thread.rseq_signature.get();
        (*rseq).event.__bindgen_anon_1.__bindgen_anon_1.has_rseq = version;
        let ids = &raw mut (*rseq).ids.__bindgen_anon_1.__bindgen_anon_1;
        (*ids).cpu_id = thread.rseq_cpu.get();
        (*ids).mm_cid = thread.rseq_concurrency.get();
        (*rseq).ids.node_id = thread.rseq_node.get();
    }
    Ok(())
}

/// Makes the kernel rewrite the IDs of the current task, and abort its critical section, before it returns to user mode.
pub(super) fn force_update() {
    // SAFETY: The events of the current task are single bytes, which it may set in any context.
    unsafe {
        let event = &raw mut (*bindings::get_current())
            .rseq
            .event
            .__bindgen_anon_1
            .__bindgen_anon_1;
        // As after an interrupt of user mode: the program may have been frozen inside a critical section.
        (*event).__bindgen_anon_1.__bindgen_anon_1.user_irq = 1;
        sys::pmig_rseq_force_update();
    }
}
