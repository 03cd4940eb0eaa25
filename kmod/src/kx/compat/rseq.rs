// SPDX-License-Identifier: GPL-2.0
//! The registration of restartable sequences (kernel/rseq.c), which has a structure of its own since 7.0.

pub(in crate::kx) use registration::*;

#[cfg(HAS_RSEQ_DATA)]
mod registration {
    use crate::kx::compat::user_pointer;
    use crate::kx::live::read_once;
    use crate::kx::live::Live;
    use crate::kx::prelude::*;
    use crate::sys;
    use kernel::bindings;
    use kernel::bindings::task_struct;
    use kernel::uaccess::UserSlice;
    use pmig_wire::thread::Thread;

    /// Fills in the registration of a thread, and the IDs that the kernel last wrote to its rseq area.
    pub(in crate::kx) fn describe(task: Live<'_, task_struct>, thread: &mut Thread) {
        thread.rseq_start.set(read_once!(task, rseq.usrptr) as u64);
        thread.rseq_length.set(read_once!(task, rseq.len));
        thread.rseq_signature.set(read_once!(task, rseq.sig));
        let version = read_once!(task, rseq.event.__bindgen_anon_1.__bindgen_anon_1.has_rseq);
        thread.rseq_version.set(u32::from(version));
        let ids = read_once!(task, rseq.ids.__bindgen_anon_1.__bindgen_anon_1);
        thread.rseq_cpu.set(ids.cpu_id);
        thread.rseq_node.set(read_once!(task, rseq.ids.node_id));
        thread.rseq_concurrency.set(ids.mm_cid);
    }

    /// # Safety
    ///
    /// The task is valid and cannot run.
    pub(in crate::kx) unsafe fn set(task: *mut task_struct, thread: &Thread) -> Result {
        let version = u8::try_from(thread.rseq_version.get()).map_err(|_| EINVAL)?;
        // SAFETY: By the safety requirement.
        unsafe {
            let rseq = &raw mut (*task).rseq;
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

    /// Forgets the registration and its pending events, as `rseq_reset()`.
    ///
    /// # Safety
    ///
    /// The task is valid and cannot run.
    pub(in crate::kx) unsafe fn reset(task: *mut task_struct) {
        // SAFETY: By the safety requirement. The structure consists of integers and a pointer.
        unsafe {
            let rseq = &raw mut (*task).rseq;
            rseq.write_bytes(0, 1);
            // `RSEQ_CPU_ID_UNINITIALIZED`
            (*rseq).ids.__bindgen_anon_1.__bindgen_anon_1.cpu_id = u32::MAX;
        }
    }

    /// Makes the kernel rewrite the IDs of the current task, and abort its critical section, before it returns to user mode.
    pub(in crate::kx) fn force_update() {
        // SAFETY: The IDs are the current task's own. Its events are single bytes, which it may set in any context.
        unsafe {
            let rseq = &raw mut (*bindings::get_current()).rseq;
            let event = &raw mut (*rseq).event.__bindgen_anon_1.__bindgen_anon_1;
            // Older sources do not know the IDs, which `rseq_debug` compares with the area. The kernel reports a fault itself.
            let mut area = [0u32; 7];
            let reader = UserSlice::new(user_pointer((*rseq).usrptr as usize), size_of_val(&area));
            if (*event).has_rseq == 1 && reader.reader().read_slice(area.as_mut_bytes()).is_ok() {
                let ids = &raw mut (*rseq).ids.__bindgen_anon_1.__bindgen_anon_1;
                [(*ids).cpu_id, .., (*rseq).ids.node_id, (*ids).mm_cid] = area;
            }
            // As after an interrupt of user mode: the program may have been frozen inside a critical section.
            (*event).__bindgen_anon_1.__bindgen_anon_1.user_irq = 1;
            sys::pmig_rseq_force_update();
        }
    }
}

#[cfg(not(HAS_RSEQ_DATA))]
mod registration {
    use crate::kx::compat::user_pointer;
    use crate::kx::live::read_once;
    use crate::kx::live::Live;
    use crate::kx::prelude::*;
    use crate::sys;
    use kernel::bindings;
    use kernel::bindings::task_struct;
    use kernel::uaccess::UserSlice;
    use pmig_wire::thread::Thread;

    pub(in crate::kx) fn describe(task: Live<'_, task_struct>, thread: &mut Thread) {
        let start = read_once!(task, rseq) as u64;
        thread.rseq_start.set(start);
        thread.rseq_length.set(read_once!(task, rseq_len));
        thread.rseq_signature.set(read_once!(task, rseq_sig));
        thread.rseq_version.set(u32::from(start != 0));
    }

    /// # Safety
    ///
    /// As above.
    pub(in crate::kx) unsafe fn set(task: *mut task_struct, thread: &Thread) -> Result {
        // SAFETY: By the safety requirement.
        unsafe {
            (*task).rseq = thread.rseq_start.get() as *mut bindings::rseq;
            (*task).rseq_len = thread.rseq_length.get();
            (*task).rseq_sig = thread.rseq_signature.get();
        }
        Ok(())
    }

    /// # Safety
    ///
    /// As above.
    pub(in crate::kx) unsafe fn reset(task: *mut task_struct) {
        // SAFETY: By the safety requirement.
        unsafe { (*task).rseq = core::ptr::null_mut() };
    }

    pub(in crate::kx) fn force_update() {
        // SAFETY: The registration and the events are the current task's own.
        let area = unsafe {
            sys::pmig_rseq_preempt();
            (*bindings::get_current()).rseq
        };
        // Newer kernels announce time slice extensions in the flags, and this one kills for any (`rseq_need_restart()`).
        let flags = area.wrapping_byte_add(core::mem::offset_of!(bindings::rseq, flags));
        if !area.is_null() {
            // The kernel reports a fault itself.
            let _ = UserSlice::new(user_pointer(flags as usize), size_of::<u32>())
                .writer()
                .write(&0u32);
        }
    }
}
