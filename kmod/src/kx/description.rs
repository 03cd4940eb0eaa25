// SPDX-License-Identifier: GPL-2.0

//! Fills in the wire records that describe a thread, its process and its zombie children.

use crate::kx::base::rcu;
use crate::kx::compat;
use crate::kx::live::read_once;
use crate::kx::live::Live;
use crate::kx::park::FrozenTask;
use crate::kx::prelude::*;
use crate::kx::rseq;
use crate::kx::settings;
use crate::kx::task::Flag;
use crate::kx::task::Task;
use crate::sys;
use core::ptr;
use kernel::bindings;
use pmig_wire::cred::Credentials;
use pmig_wire::cred::MAX_GROUPS;
use pmig_wire::process::Limits;
use pmig_wire::process::Process;
use pmig_wire::process::Zombie;
use pmig_wire::thread::Thread;
use pmig_wire::thread::NO_NEW_PRIVS;
use pmig_wire::thread::PINNED;
use pmig_wire::thread::PROCESS_KEYRING;
use pmig_wire::thread::RESET_ON_FORK;
use pmig_wire::thread::THREAD_KEYRING;
use zerocopy::little_endian::U32;
use zerocopy::FromZeros;

impl Task {
    /// Returns the credentials and supplementary groups in wire format, with IDs of the initial user namespace.
    pub(crate) fn credentials(&self) -> Result<(Credentials, KVVec<U32>)> {
        const USUAL_GROUPS: usize = 32;
        self.credentials_within(USUAL_GROUPS)
            .or_else(|_| self.credentials_within(MAX_GROUPS))
    }

    /// Fails if the task has more than `most` groups, which are copied under RCU.
    fn credentials_within(&self, most: usize) -> Result<(Credentials, KVVec<U32>)> {
        let mut groups = KVVec::with_capacity(most, GFP_KERNEL)?;
        let mut result = Credentials::new_zeroed();
        self.with_cred(|cred| {
            // SAFETY: The credentials are alive, see `with_cred`; the initial user namespace always is.
            unsafe {
                let ns = ptr::addr_of!(bindings::init_user_ns).cast_mut();
                let uid = |id| U32::new(sys::from_kuid(ns, id));
                let gid = |id| U32::new(sys::from_kgid(ns, id));
                result.uid = uid(cred.uid);
                result.euid = uid(cred.euid);
                result.suid = uid(cred.suid);
                result.fsuid = uid(cred.fsuid);
                result.gid = gid(cred.gid);
                result.egid = gid(cred.egid);
                result.sgid = gid(cred.sgid);
                result.fsgid = gid(cred.fsgid);
                let info = &*cred.group_info;
                let count = usize::try_from(info.ngroups).unwrap_or(0);
                if count > groups.capacity() {
                    return Err(E2BIG);
                }
                let first = info.gid.as_ptr();
                for index in 0..count {
                    groups.push(gid(*first.add(index)), GFP_ATOMIC)?;
                }
            }
            result.securebits.set(cred.securebits);
            result.inheritable.set(cred.cap_inheritable.val);
            result.permitted.set(cred.cap_permitted.val);
            result.effective.set(cred.cap_effective.val);
            result.bounding.set(cred.cap_bset.val);
            result.ambient.set(cred.cap_ambient.val);
            Ok(())
        })?;
        result.tid.set(self.own_tid());
        Ok((result, groups))
    }

    /// The resource limits.
    pub(crate) fn limits(&self) -> Limits {
        let mut limits = Limits::new_zeroed();
        let from = read_once!(self.signal(), rlim);
        for (to, from) in limits.limits.iter_mut().zip(from) {
            to.current.set(from.rlim_cur as u64);
            to.maximum.set(from.rlim_max as u64);
        }
        limits
    }

    /// Fills in umask, personality, dumpable, `oom_score_adj`, subreaper, exit signal and job-control state.
    pub(crate) fn describe(&self, process: &mut Process) {
        let raw = self.raw();
        let first = self.first_alive();
        process.umask.set(first.umask());
        let signal = self.signal();
        process.dumpable = compat::task::dumpable(first.raw());
        process
            .oom_score_adj
            .set(i32::from(read_once!(signal, oom_score_adj)));
        process.subreaper = u8::from(compat::task::is_child_subreaper(signal));
        process.stop.set(first.stop());
        process.personality.set(read_once!(raw, personality));
        process
            .exit_signal
            .set(u32::try_from(read_once!(raw, exit_signal)).unwrap_or(0));
    }

    /// Fills in a zombie's wait status (`wait_task_zombie()`, kernel/exit.c), exit signal, name and IDs.
    pub(crate) fn describe_end(&self, zombie: &mut Zombie) {
        let raw = self.raw();
        let signal = self.signal();
        let status = match read_once!(signal, flags) & bindings::SIGNAL_GROUP_EXIT != 0 {
            true => read_once!(signal, group_exit_code),
            false => read_once!(raw, exit_code),
        };
        zombie.status.set(status as u32);
        zombie
            .exit_signal
            .set(u32::try_from(read_once!(raw, exit_signal)).unwrap_or(0));
        zombie.comm = self.comm();
        self.with_cred(|cred| {
            // SAFETY: The credentials are alive, see `with_cred`; the initial user namespace always is.
            unsafe {
                let ns = ptr::addr_of!(bindings::init_user_ns).cast_mut();
                zombie.uid.set(sys::from_kuid(ns, cred.uid));
                zombie.gid.set(sys::from_kgid(ns, cred.gid));
            }
        });
    }

    /// Fills in the per-thread state, except what other records hold, such as signal masks.
    pub(crate) fn describe_thread(&self, thread: &mut Thread) {
        let raw = self.raw();
        let mut flags = settings::of(self);
        if self.has_flag(Flag::Atomic(bindings::PFA_NO_NEW_PRIVS)) {
            flags |= NO_NEW_PRIVS;
        }
        thread
            .nice
            // SAFETY: The reference keeps the task.
            .set(unsafe { sys::pmig_task_nice(self.as_ptr()) });
        // SAFETY: The task is alive; one bit is read.
        if unsafe { bindings::task_struct::sched_reset_on_fork_raw(self.as_ptr()) } != 0 {
            flags |= RESET_ON_FORK;
        }
        if !read_once!(raw, user_cpus_ptr).is_null() {
            flags |= PINNED;
        }
        self.with_cred(|cred| {
            if !cred.thread_keyring.is_null() {
                flags |= THREAD_KEYRING;
            }
            if !cred.process_keyring.is_null() {
                flags |= PROCESS_KEYRING;
            }
        });
        // In this order, a thread that is released meanwhile has no TID at all.
        thread.host_tid.set(self.host_tid());
        thread.tid.set(self.own_tid());
        thread.flags.set(flags);
        thread.policy.set(read_once!(raw, policy));
        thread.priority.set(read_once!(raw, rt_priority));
        thread.altstack_start.set(read_once!(raw, sas_ss_sp) as u64);
        thread
            .altstack_size
            .set(read_once!(raw, sas_ss_size) as u64);
        thread.altstack_flags.set(read_once!(raw, sas_ss_flags));
        thread
            .parent_death_signal
            .set(u32::try_from(read_once!(raw, pdeath_signal)).unwrap_or(0));
        thread
            .robust_list
            // SAFETY: The reference keeps the task.
            .set(unsafe { sys::pmig_robust_list(self.as_ptr()).read_volatile() } as u64);
        thread
            .clear_child_tid
            .set(read_once!(raw, clear_child_tid) as u64);
        rseq::describe(raw, thread);
        thread.timer_slack.set(read_once!(raw, timer_slack_ns));
        thread.comm = self.comm();
    }
}

impl FrozenTask<'_> {
    /// As `PR_SET_DUMPABLE`, which does not accept 2.
    pub(crate) fn set_dumpable(&self, value: u32) {
        compat::task::set_dumpable(self.task().raw(), value);
    }

    /// Sets the exit status of its thread group leader, if that has exited.
    pub(crate) fn set_leader_exit_status(&self, status: u32) {
        if let Some(leader) = self.task().ended_leader() {
            // SAFETY: The reference keeps the leader, which has written this word for the last time.
            unsafe { (*leader.as_ptr()).exit_code = status as i32 };
        }
    }

    /// Sets the status that `wait` reports of a zombie child of its process. Fails with `ESRCH` if there is no such child.
    pub(crate) fn set_end_of_child(&self, pid: u32, status: u32) -> Result {
        let number = i32::try_from(pid).map_err(|_| ESRCH)?;
        let guard = rcu::read_lock();
        let namespace = self.task().pid_namespace(&guard);
        if namespace.is_null() {
            return Err(ESRCH);
        }
        // SAFETY: RCU keeps the namespace and the child. A zombie changes only when its parent reaps it, and that is frozen.
        unsafe {
            let found = bindings::find_pid_ns(number, namespace);
            let found = bindings::pid_task(found, bindings::pid_type_PIDTYPE_TGID);
            let child = Live::from_ptr(found).ok_or(ESRCH)?;
            let parent = Live::from_ptr(read_once!(child, real_parent)).ok_or(ESRCH)?;
            let is_own =
                read_once!(parent, group_leader) == read_once!(self.task().raw(), group_leader);
            if !is_own || read_once!(child, exit_state) as u32 != bindings::EXIT_ZOMBIE {
                return Err(ESRCH);
            }
            (*found).exit_code = status as i32;
            (*(*found).signal).group_exit_code = status as i32;
        }
        Ok(())
    }
}
