// SPDX-License-Identifier: GPL-2.0

//! The namespaces of a task (kernel/nsproxy.c).

use super::live::read_once;
use super::live::Live;
use super::task::Task;
use crate::kx::base::rcu;
use crate::kx::time::NSEC_PER_SEC;
use crate::sys::btf;
use crate::sys::net;
use kernel::bindings;
use pmig_wire::process::Namespaces;
use zerocopy::FromZeros;

fn nanoseconds(time: bindings::timespec64) -> i64 {
    time.tv_sec
        .saturating_mul(NSEC_PER_SEC)
        .saturating_add(time.tv_nsec as i64)
}

impl Task {
    /// Runs `body` with the `nsproxy` under the task lock, which keeps it (`switch_task_namespaces()`). An exiting task has none.
    pub(super) fn with_nsproxy<T>(&self, body: impl FnOnce(&bindings::nsproxy) -> T) -> Option<T> {
        let _lock = self.lock();
        // SAFETY: The task lock is held. The value is a copy, because the reference count may change.
        let proxy = unsafe {
            Live::from_ptr(read_once!(self.raw(), nsproxy))?
                .as_ptr()
                .read_volatile()
        };
        Some(body(&proxy))
    }

    /// Returns the inode numbers of its namespaces, 0 for those that it has left, and the last PID allocated in its own.
    pub(crate) fn namespaces(&self) -> Namespaces {
        let mut all = Namespaces::new_zeroed();
        let _guard = rcu::read_lock();
        // SAFETY: The task's `struct pid` keeps its namespace, and RCU keeps that.
        if let Some(pids) = unsafe { Live::from_ptr(bindings::task_active_pid_ns(self.as_ptr())) } {
            all.pid.set(read_once!(pids, ns.inum));
            all.last_pid
                .set(read_once!(pids, idr.idr_next).wrapping_sub(1));
        }
        all.user
            // SAFETY: Credentials hold a reference to their user namespace.
            .set(self.with_cred(|cred| unsafe { (*cred.user_ns).ns.inum }));
        // SAFETY: An `nsproxy` holds a reference to one namespace of each type (`create_new_namespaces()`).
        self.with_nsproxy(|proxy| unsafe {
            all.mnt
                .set((*proxy.mnt_ns.cast::<btf::mnt_namespace>()).ns.inum);
            all.uts
                .set((*proxy.uts_ns.cast::<btf::uts_namespace>()).ns.inum);
            all.ipc
                .set((*proxy.ipc_ns.cast::<btf::ipc_namespace>()).ns.inum);
            all.net.set(*net::pmig_net_inum(proxy.net_ns.cast()));
            all.pid_for_children
                .set((*proxy.pid_ns_for_children).ns.inum);
            all.cgroup.set((*proxy.cgroup_ns).ns.inum);
            all.time
                .set((*proxy.time_ns.cast::<btf::time_namespace>()).ns.inum);
            all.time_for_children.set(
                (*proxy.time_ns_for_children.cast::<btf::time_namespace>())
                    .ns
                    .inum,
            );
        });
        all
    }

    /// Returns whether `pid_ns_for_children` differs from its own PID namespace.
    pub(crate) fn makes_children_elsewhere(&self) -> bool {
        let all = self.namespaces();
        // An exiting task has none.
        all.pid_for_children.get() != 0 && all.pid_for_children != all.pid
    }

    /// Returns the offsets of its time namespace in nanoseconds: monotonic, boottime.
    pub(crate) fn clock_offsets(&self) -> (i64, i64) {
        // SAFETY: The `nsproxy` keeps the namespace, whose offsets are frozen since a task entered it (`timens_commit()`).
        let offsets = self.with_nsproxy(|proxy| unsafe {
            let offsets = &(*proxy.time_ns.cast::<btf::time_namespace>()).offsets;
            (
                nanoseconds(offsets.monotonic),
                nanoseconds(offsets.boottime),
            )
        });
        offsets.unwrap_or((0, 0))
    }
}
