// SPDX-License-Identifier: GPL-2.0

//! Detects properties of a task that may prevent its migration.

use super::aio;
use super::live::read_once;
use super::live::Live;
use super::lsm;
use super::ring;
use super::seccomp;
use super::seccomp::Mode;
use super::task::Flag;
use super::task::Task;
use super::timer;
use crate::sys;
use kernel::bindings;
use pmig_wire::process::facts;

/// Computes the bits of [`pmig_wire::process::facts`].
impl Task {
    /// Returns the facts of this thread alone.
    pub(crate) fn thread_facts(&self) -> u64 {
        const SCHED_EXT: u32 = 7;
        let raw = self.raw();
        let restricted = seccomp::mode(self);
        let found = [
            (facts::KERNEL_THREAD, self.is_kernel_thread()),
            (facts::SECCOMP_LISTENER, seccomp::has_listener(self)),
            // Seccomp kills it, and with it the process, on its return to user mode.
            (
                facts::EXITING,
                restricted == Mode::Dead && !self.is_exiting(),
            ),
            (
                facts::COMPAT,
                self.has_flag(Flag::Thread(bindings::TIF_ADDR32)),
            ),
            (facts::IO_URING, ring::is_bound(self)),
            (facts::AIO, aio::submits_slowly(self)),
            (
                facts::IO_PORTS,
                !read_once!(raw, thread.io_bitmap).is_null()
                    || read_once!(raw, thread.iopl_emul) != 0,
            ),
            (
                facts::BREAKPOINT,
                read_once!(raw, thread.ptrace_bps)
                    .iter()
                    .any(|event| !event.is_null()),
            ),
            (facts::SHADOW_STACK, read_once!(raw, thread.features) != 0),
            (facts::LSM_LABEL, lsm::is_confined(self)),
            (facts::PERF_EVENTS, self.has_perf_events()),
            (facts::SCHED_SPECIAL, read_once!(raw, policy) == SCHED_EXT),
            (facts::UPROBES, !read_once!(raw, utask).is_null()),
        ];
        let mut all = if self.has_keys() { facts::KEYRINGS } else { 0 };
        for (fact, is_true) in found {
            if is_true {
                all |= fact;
            }
        }
        all
    }

    /// Returns whether it has a thread or process keyring that cannot be recreated: one with keys, or one that threads
    /// share.
    fn has_keys(&self) -> bool {
        let is_alone = self.thread_count() == 1;
        self.with_cred(|cred| {
            let is_fresh = |keyring: *const bindings::key| {
                // SAFETY: RCU keeps the credentials, and they keep their keyrings.
                unsafe { is_fresh_keyring(keyring) }
            };
            let is_shared = !is_alone && !cred.process_keyring.is_null();
            is_shared || !is_fresh(cred.thread_keyring) || !is_fresh(cred.process_keyring)
        })
    }

    /// Returns the facts of the process that this task leads, except those of its threads and its mm.
    pub(crate) fn process_facts(&self) -> u64 {
        let signal = self.signal();
        let found = [
            (facts::INIT, self.host_tgid() == 1),
            (facts::VFORK_CHILD, self.is_vfork_child()),
            (facts::IO_URING, ring::has_work(self)),
            (facts::POSIX_TIMER, !timer::are_movable(self)),
            (
                facts::EXITING,
                read_once!(signal, flags) & bindings::SIGNAL_GROUP_EXIT != 0
                    || !read_once!(signal, core_state).is_null(),
            ),
            (facts::TERMINAL, !read_once!(signal, tty).is_null()),
            (facts::AMX, self.may_use_amx()),
        ];
        let mut all = 0;
        for (fact, is_true) in found {
            if is_true {
                all |= fact;
            }
        }
        all
    }

    /// Returns whether it is a `vfork` child that has not called `execve` yet, so that its parent is blocked.
    pub(crate) fn is_vfork_child(&self) -> bool {
        let raw = self.raw();
        // `vfork_done` is set just before the child first runs, when it is already visible (kernel_clone(),
        // kernel/fork.c).
        let (state, vfork_done) = (read_once!(raw, __state), read_once!(raw, vfork_done));
        state & bindings::TASK_NEW != 0 || !vfork_done.is_null()
    }

    fn has_perf_events(&self) -> bool {
        // SAFETY: The reference keeps the task, and so the head of the list.
        let owns_none =
            unsafe { sys::pmig_list_empty_careful(&raw const (*self.as_ptr()).perf_event_list) };
        !read_once!(self.raw(), perf_event_ctxp).is_null() || !owns_none
    }

    /// Returns whether the process that this task leads has requested AMX (`ARCH_REQ_XCOMP_PERM`).
    fn may_use_amx(&self) -> bool {
        if read_once!(self.raw(), flags) & bindings::PF_KTHREAD != 0 {
            return false;
        }
        // SAFETY: The FPU state is allocated with the task, which the reference keeps.
        let fpu = unsafe { Live::from_ptr(sys::pmig_x86_task_fpu(self.as_ptr())) };
        fpu.is_some_and(|fpu| {
            read_once!(fpu, perm.__state_perm) & (1 << bindings::xfeature_XFEATURE_XTILE_DATA) != 0
        })
    }
}

/// Returns whether a keyring is absent, or empty and as `install_process_keyring_to_cred()` (security/keys/process_keys.c) leaves it.
///
/// # Safety
///
/// `keyring` is null or a valid keyring.
unsafe fn is_fresh_keyring(keyring: *const bindings::key) -> bool {
    // SAFETY: By the safety requirement.
    let Some(key) = (unsafe { Live::from_ptr(keyring.cast_mut()) }) else {
        return true;
    };
    read_once!(key, __bindgen_anon_4.__bindgen_anon_1.keys.nr_leaves_on_tree) == 0
        && read_once!(key, restrict_link).is_null()
        // SAFETY: By the safety requirement.
        && unsafe { bindings::key_validate(keyring) } == 0
        && read_once!(key, perm) == bindings::KEY_POS_ALL | bindings::KEY_USR_VIEW
        && read_once!(key, __bindgen_anon_2.expiry) == i64::MAX
}
