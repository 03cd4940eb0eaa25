// SPDX-License-Identifier: GPL-2.0

//! Fills in the wire records that describe a thread, its process and its zombie children.

use crate::kx::live::read_once;
use crate::kx::live::Live;
use crate::kx::settings;
use crate::kx::task::Task;
use crate::sys;
use core::ptr;
use kernel::bindings;
use kernel::prelude::*;
use kernel::sync::rcu;
use pmig_wire::cred::Credentials;
use pmig_wire::cred::MAX_GROUPS;
use pmig_wire::process::Limits;
use pmig_wire::process::Namespaces;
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
        let mut groups = KVVec::with_capacity(MAX_GROUPS, GFP_KERNEL)?;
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

    /// Returns the inode numbers of its namespaces, and the last PID allocated in its PID namespace.
    pub(crate) fn namespaces(&self) -> Namespaces {
        // SAFETY: The task is alive; the helper takes the locks that it needs.
        let number = |which| U32::new(unsafe { sys::pmig_task_namespace(self.as_ptr(), which) });
        Namespaces {
            mnt: number(sys::pmig_namespace_PMIG_NS_MNT),
            uts: number(sys::pmig_namespace_PMIG_NS_UTS),
            ipc: number(sys::pmig_namespace_PMIG_NS_IPC),
            net: number(sys::pmig_namespace_PMIG_NS_NET),
            pid: number(sys::pmig_namespace_PMIG_NS_PID),
            pid_for_children: number(sys::pmig_namespace_PMIG_NS_PID_CHILDREN),
            user: number(sys::pmig_namespace_PMIG_NS_USER),
            cgroup: number(sys::pmig_namespace_PMIG_NS_CGROUP),
            time: number(sys::pmig_namespace_PMIG_NS_TIME),
            time_for_children: number(sys::pmig_namespace_PMIG_NS_TIME_CHILDREN),
            // SAFETY: As above.
            last_pid: U32::new(unsafe { sys::pmig_task_last_pid(self.as_ptr()) }),
        }
    }

    /// Returns whether its `pid_for_children` namespace differs from its own PID namespace.
    pub(crate) fn makes_children_elsewhere(&self) -> bool {
        // SAFETY: The task is alive; the helper takes the locks that it needs.
        let number = |which| unsafe { sys::pmig_task_namespace(self.as_ptr(), which) };
        let children = number(sys::pmig_namespace_PMIG_NS_PID_CHILDREN);
        // An exited task has none.
        children != 0 && children != number(sys::pmig_namespace_PMIG_NS_PID)
    }

    /// Returns the monotonic and boottime offsets of its time namespace, in nanoseconds.
    pub(crate) fn clock_offsets(&self) -> (i64, i64) {
        // SAFETY: The task is alive; the helpers take the lock that they need.
        unsafe {
            (
                sys::pmig_task_monotonic_offset(self.as_ptr()),
                sys::pmig_task_boottime_offset(self.as_ptr()),
            )
        }
    }

    /// Fills in umask, personality, dumpable, `oom_score_adj`, subreaper, exit signal and job-control state.
    pub(crate) fn describe(&self, process: &mut Process) {
        let raw = self.raw();
        let first = self.first_alive();
        process.umask.set(first.umask());
        let signal = self.signal();
        // SAFETY: The task is alive.
        process.dumpable = unsafe { sys::pmig_task_dumpable(self.as_ptr()) } as u8;
        process
            .oom_score_adj
            .set(i32::from(read_once!(signal, oom_score_adj)));
        process.subreaper = u8::from(read_once!(signal, is_child_subreaper));
        process.stop.set(first.stop());
        process.personality.set(read_once!(raw, personality));
        process
            .exit_signal
            .set(u32::try_from(read_once!(raw, exit_signal)).unwrap_or(0));
    }

    /// Sets the dumpable mode of a frozen task. Unlike `PR_SET_DUMPABLE`, accepts 2.
    pub(crate) fn set_dumpable(&self, value: u32) {
        // SAFETY: The task is alive; the helper takes the lock that it needs.
        unsafe { sys::pmig_task_set_dumpable(self.as_ptr(), value) };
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

    /// Sets the wait status of a zombie child of this process. Fails with `ESRCH` if there is no such child.
    pub(crate) fn set_end_of_child(&self, pid: u32, status: u32) -> Result {
        let number = i32::try_from(pid).map_err(|_| ESRCH)?;
        let _guard = rcu::read_lock();
        // SAFETY: RCU keeps the child alive. A zombie changes only when its parent reaps it. The parent is parked, so
        // it also still has its PID namespace.
        unsafe {
            let namespace = sys::pmig_task_numbers(self.as_ptr(), self.level());
            if namespace.is_null() {
                return Err(ESRCH);
            }
            let found = bindings::find_pid_ns(number, namespace);
            let found = bindings::pid_task(found, bindings::pid_type_PIDTYPE_TGID);
            let child = Live::from_ptr(found).ok_or(ESRCH)?;
            let parent = Live::from_ptr(read_once!(child, real_parent)).ok_or(ESRCH)?;
            let is_own = read_once!(parent, group_leader) == read_once!(self.raw(), group_leader);
            if !is_own || read_once!(child, exit_state) as u32 != bindings::EXIT_ZOMBIE {
                return Err(ESRCH);
            }
            (*found).exit_code = status as i32;
            (*(*found).signal).group_exit_code = status as i32;
        }
        Ok(())
    }

    /// Fills in the per-thread state, except what other records hold, such as signal masks.
    pub(crate) fn describe_thread(&self, thread: &mut Thread) {
        let raw = self.raw();
        let mut flags = settings::of(self);
        // SAFETY: The task is alive; single words are read.
        unsafe {
            if sys::pmig_task_no_new_privs(self.as_ptr()) {
                flags |= NO_NEW_PRIVS;
            }
            thread.nice.set(sys::pmig_task_nice(self.as_ptr()));
        }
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
        thread.tid.set(self.own_tid());
        thread.host_tid.set(self.global_tid());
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
            .set(read_once!(raw, futex.robust_list) as u64);
        thread
            .clear_child_tid
            .set(read_once!(raw, clear_child_tid) as u64);
        thread.rseq_start.set(read_once!(raw, rseq.usrptr) as u64);
        thread.rseq_length.set(read_once!(raw, rseq.len));
        thread.rseq_signature.set(read_once!(raw, rseq.sig));
        // SAFETY: The task is alive; one byte is read.
        let version = unsafe { sys::pmig_rseq_version(self.as_ptr()) };
        thread.rseq_version.set(u32::from(version));
        let (mut cpu, mut node, mut concurrency) = (0, 0, 0);
        // SAFETY: The task is alive; three words are read.
        unsafe { sys::pmig_rseq_ids(self.as_ptr(), &mut cpu, &mut node, &mut concurrency) };
        thread.rseq_cpu.set(cpu);
        thread.rseq_node.set(node);
        thread.rseq_concurrency.set(concurrency);
        thread.timer_slack.set(read_once!(raw, timer_slack_ns));
        thread.comm = self.comm();
    }

    /// Registers the rseq area for this parked task. The record must have passed [`pmig_core::validate::thread`].
    pub(crate) fn set_rseq(&self, thread: &Thread) -> Result {
        let version = u8::try_from(thread.rseq_version.get()).map_err(|_| EINVAL)?;
        // SAFETY: The task is parked: it reads the registration when it goes back to user mode.
        unsafe {
            sys::pmig_set_rseq(
                self.as_ptr(),
                thread.rseq_start.get() as usize,
                thread.rseq_length.get(),
                thread.rseq_signature.get(),
                version,
            );
            sys::pmig_set_rseq_ids(
                self.as_ptr(),
                thread.rseq_cpu.get(),
                thread.rseq_node.get(),
                thread.rseq_concurrency.get(),
            );
        }
        Ok(())
    }
}
