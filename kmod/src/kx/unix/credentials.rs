// SPDX-License-Identifier: GPL-2.0

//! `SO_PEERCRED` of a unix socket.

use super::UnixRef;
use crate::kx::base::rcu;
use crate::kx::prelude::*;
use crate::kx::sync::SpinGuard;
use crate::kx::task::Task;
use crate::sys;
use crate::sys::net;
use core::ptr;
use kernel::bindings;

/// A PID, a user ID and a group ID, as in `struct ucred`.
pub(crate) type Ucred = (u32, u32, u32);

/// The numbers of both IDs in the initial user namespace.
pub(super) fn ids(uid: bindings::kuid_t, gid: bindings::kgid_t) -> (u32, u32) {
    let initial = &raw mut bindings::init_user_ns;
    // SAFETY: The initial namespace is static.
    unsafe {
        (
            bindings::from_kuid(initial, uid),
            bindings::from_kgid(initial, gid),
        )
    }
}

/// The number of `pid` in the namespace by which `task` is numbered; 0 for none.
///
/// # Safety
///
/// `pid` must be null or valid during the call.
pub(super) unsafe fn number_of(pid: *mut bindings::pid, task: &Task) -> u32 {
    let rcu = rcu::read_lock();
    // SAFETY: RCU keeps the namespace, and the function accepts null for both (kernel/pid.c).
    unsafe { bindings::pid_nr_ns(pid, task.pid_namespace(&rcu)) as u32 }
}

impl UnixRef<'_> {
    fn lock_peer_credentials(&self) -> SpinGuard<'_> {
        // SAFETY: The lock is part of the borrowed socket.
        unsafe { SpinGuard::lock((&raw mut (*self.0.as_ptr()).sk_peer_lock).cast()) }
    }

    /// What `SO_PEERCRED` returns, if anything. The PID is in the namespace by which `task` is numbered.
    pub(super) fn peer_credentials(self, task: &Task) -> Option<Ucred> {
        let sk = self.0.as_ptr();
        let _guard = self.lock_peer_credentials();
        // SAFETY: The socket has references to both, which `sk_peer_lock` protects. Credentials are constant.
        unsafe {
            let cred = (*sk).sk_peer_cred.cast::<bindings::cred>();
            if cred.is_null() {
                return None;
            }
            let (uid, gid) = ids((*cred).euid, (*cred).egid);
            Some((number_of((*sk).sk_peer_pid.cast(), task), uid, gid))
        }
    }

    /// Sets what `SO_PEERCRED` returns. The PID is in the namespace by which `task` is numbered.
    pub(super) fn set_peer_credentials(self, task: &Task, (pid, uid, gid): Ucred) -> Result {
        // SAFETY: `init_task` is static, and a request may sleep.
        let cred = unsafe { bindings::prepare_kernel_cred(&raw mut bindings::init_task) };
        if cred.is_null() {
            return Err(ENOMEM);
        }
        // SAFETY: Nobody else has the new credentials, and the initial namespace is static.
        unsafe {
            let initial = &raw mut bindings::init_user_ns;
            let (uid, gid) = (
                bindings::make_kuid(initial, uid),
                bindings::make_kgid(initial, gid),
            );
            ((*cred).uid, (*cred).euid, (*cred).suid, (*cred).fsuid) = (uid, uid, uid, uid);
            ((*cred).gid, (*cred).egid, (*cred).sgid, (*cred).fsgid) = (gid, gid, gid, gid);
        }
        let rcu = rcu::read_lock();
        // SAFETY: RCU keeps the namespace and what is found in it. `get_pid()` accepts null.
        let pid = unsafe {
            let namespace = task.pid_namespace(&rcu);
            match namespace.is_null() {
                true => ptr::null_mut(),
                false => net::get_pid(bindings::find_pid_ns(pid as i32, namespace).cast()),
            }
        };
        drop(rcu);
        let sk = self.0.as_ptr();
        let guard = self.lock_peer_credentials();
        // SAFETY: `sk_peer_lock` protects both members. The socket takes over the new references, and gives up the old
        // ones, which may be null.
        unsafe {
            let old_pid = (&raw mut (*sk).sk_peer_pid).replace(pid);
            let old_cred = (&raw mut (*sk).sk_peer_cred).replace(cred.cast());
            drop(guard);
            bindings::put_pid(old_pid.cast());
            sys::pmig_put_cred(old_cred.cast());
        }
        Ok(())
    }
}
