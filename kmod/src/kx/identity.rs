// SPDX-License-Identifier: GPL-2.0

//! Saves a deputy's credentials and rlimits, to reinstate them if restoring a process into its task fails.

use super::cred;
use super::live::read_once;
use super::task::list;
use super::task::Task;
use crate::kx::base::rcu;
use crate::kx::base::references::Credential;
use crate::kx::compat::ARef;
use crate::kx::prelude::*;
use kernel::bindings;

type Limits = [bindings::rlimit; bindings::RLIM_NLIMITS as usize];

/// The credentials and resource limits with which a process executes a program.
pub(crate) struct Identity {
    cred: ARef<Credential>,
    limits: Limits,
}

impl Identity {
    /// Returns the present identity of a process.
    pub(crate) fn of(leader: &Task) -> Result<Self> {
        let limits = {
            let _lock = leader.lock();
            // SAFETY: `signal` lives as long as the task, and the leader's lock protects the limits (`do_prlimit()`).
            unsafe { (*leader.signal().as_ptr()).rlim }
        };
        let cred = cred::copy(&cred::of_task(leader))?;
        Ok(Self { cred, limits })
    }

    /// Returns the caller's credentials with the real UID of a process, as those of a setuid program are. Its owner can
    /// still signal it, and cannot ptrace it.
    pub(crate) fn privileged(leader: &Task) -> Result<Self> {
        let Self { cred: own, limits } = Self::of(leader)?;
        let cred = cred::copy(&cred::of_current())?;
        let (new, old) = (cred.as_ptr(), own.as_ptr());
        // SAFETY: Nobody else has either copy. Each keeps one reference to a `user_struct` and one to its `ucounts`.
        unsafe {
            if (*new).user_ns != (*old).user_ns {
                return Err(EINVAL);
            }
            (*new).uid = (*old).uid;
            core::ptr::swap(&raw mut (*new).user, &raw mut (*old).user);
            core::ptr::swap(&raw mut (*new).ucounts, &raw mut (*old).ucounts);
        }
        Ok(Self { cred, limits })
    }

    /// Returns the caller's credentials, in the caller's user namespace, with the limits of a process.
    pub(crate) fn of_caller(leader: &Task) -> Result<Self> {
        let cred = cred::copy(&cred::of_current())?;
        let limits = Self::of(leader)?.limits;
        Ok(Self { cred, limits })
    }

    /// Gives it to `leader`, which is the current task, and kills its children.
    pub(super) fn assume(&self, leader: &Task) -> Result {
        if cred::is_overridden(leader) {
            return Err(EBUSY);
        }
        let mut limits = self.limits;
        {
            let _lock = leader.lock();
            // SAFETY: As in `of`.
            let now = unsafe { &mut (*leader.signal().as_ptr()).rlim };
            // The files of the restored process are open until the exec.
            let files = bindings::RLIMIT_NOFILE as usize;
            if let Some((new, old)) = limits.get_mut(files).zip(now.get(files)) {
                new.rlim_max = new.rlim_max.max(old.rlim_max);
                new.rlim_cur = new.rlim_max;
            }
            *now = limits;
        }
        // The restore helper would get no `PR_SET_PDEATHSIG`, because its parent lives on.
        let guard = rcu::read_lock();
        let all = list::processes(&guard).map(|process| leader.beside(process));
        all.filter(|process| process != leader && process.parent() == *leader)
            .for_each(|child| child.kill());
        drop(guard);
        // SAFETY: The credentials of the current task are not overridden. It takes over the reference.
        unsafe { bindings::commit_creds(ARef::into_raw(self.cred.clone()).as_ptr().cast()) };
        Ok(())
    }
}

/// When a task was created. Supervisors tell a process from a later one with its PID by that.
#[derive(Clone, Copy)]
pub(crate) struct StartTime(u64, u64);

impl StartTime {
    pub(crate) fn of(task: &Task) -> Self {
        let raw = task.raw();
        Self(read_once!(raw, start_time), read_once!(raw, start_boottime))
    }

    pub(crate) fn set(self, task: &Task) {
        let raw = task.as_ptr();
        // SAFETY: The task is referenced, and readers expect `de_thread()` to change both.
        unsafe {
            (&raw mut (*raw).start_time).write_volatile(self.0);
            (&raw mut (*raw).start_boottime).write_volatile(self.1);
        }
    }
}
