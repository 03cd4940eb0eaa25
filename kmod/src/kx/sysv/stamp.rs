// SPDX-License-Identifier: GPL-2.0

//! Restores the owners, PIDs and times of System V objects.

use super::namespace::IpcNamespace;
use super::namespace::Table;
use crate::kx::base::rcu;
use crate::kx::compat::container_of;
use crate::kx::live::read_once;
use crate::kx::park::FrozenTask;
use crate::kx::prelude::*;
use crate::kx::sync::SpinGuard;
use crate::sys;
use crate::sys::btf;
use core::ptr;
use kernel::bindings;
use pmig_wire::sysv::Ipc;
use pmig_wire::sysv::MessageQueue;
use pmig_wire::sysv::Semaphore;
use pmig_wire::sysv::SemaphoreSet;
use pmig_wire::sysv::SharedMemory;

/// The record of a System V object.
#[derive(Clone, Copy)]
pub(crate) enum Object<'a> {
    SharedMemory(&'a SharedMemory),
    Semaphores(&'a SemaphoreSet, &'a [Semaphore]),
    Messages(&'a MessageQueue),
}

impl<'a> Object<'a> {
    /// What all kinds have in common.
    pub(crate) fn ipc(self) -> &'a Ipc {
        match self {
            Self::SharedMemory(segment) => &segment.ipc,
            Self::Semaphores(set, _) => &set.ipc,
            Self::Messages(queue) => &queue.ipc,
        }
    }

    fn table(self) -> Table {
        match self {
            Self::SharedMemory(_) => Table::SharedMemory,
            Self::Semaphores(..) => Table::Semaphores,
            Self::Messages(_) => Table::Messages,
        }
    }
}

/// Writes a validated record into the object with its ID in the IPC namespace of `held`. PIDs are numbered as `held` is.
pub(crate) fn stamp(held: &FrozenTask<'_>, from: Object<'_>) -> Result {
    let task = held.task();
    let ipc = from.ipc();
    let namespace = IpcNamespace::of(task).ok_or(ENOENT)?;
    let table = namespace.write(from.table());
    let guard = rcu::read_lock();
    let mut objects = table.objects(0).map(|(_, perm)| perm);
    let perm = objects.find(|perm| read_once!(*perm, id) as u32 == ipc.id.get());
    let perm = perm.ok_or(ENOENT)?.as_ptr();
    // SAFETY: RCU keeps the task's PID namespace. The table keeps the object, whose kind is that of `from`. Its lock protects all
    // that is written, except for what the lock of a semaphore does.
    unsafe {
        let pids = task.pid_namespace(&guard);
        if pids.is_null() {
            return Err(ENOENT);
        }
        let set_pid = |field: *mut *mut bindings::pid, number: u32| {
            let pid = match number {
                0 => ptr::null_mut(),
                _ => sys::pmig_get_pid(bindings::find_pid_ns(number as i32, pids)),
            };
            bindings::put_pid(field.replace(pid));
        };

        let _lock = SpinGuard::lock(&raw mut (*perm).lock);
        let host = &raw mut bindings::init_user_ns;
        (*perm).uid = bindings::make_kuid(host, ipc.uid.get());
        (*perm).gid = bindings::make_kgid(host, ipc.gid.get());
        (*perm).cuid = bindings::make_kuid(host, ipc.creator_uid.get());
        (*perm).cgid = bindings::make_kgid(host, ipc.creator_gid.get());
        match from {
            Object::SharedMemory(from) => {
                let segment = container_of!(perm, btf::shmid_kernel, shm_perm);
                (*segment).shm_ctim = ipc.changed.get();
                (*segment).shm_atim = from.attached.get();
                (*segment).shm_dtim = from.detached.get();
                set_pid(&raw mut (*segment).shm_cprid, from.creator_pid.get());
                set_pid(&raw mut (*segment).shm_lprid, from.last_pid.get());
            }
            Object::Semaphores(from, semaphores) => {
                let set = container_of!(perm, btf::sem_array, sem_perm);
                (*set).sem_ctime = ipc.changed.get();
                for (index, semaphore) in semaphores
                    .iter()
                    .take((*set).sem_nsems as usize)
                    .enumerate()
                {
                    let sem = (&raw mut (*set).sems).cast::<btf::sem>().add(index);
                    let _lock = SpinGuard::lock(&raw mut (*sem).lock);
                    // `semctl` reports the latest of all (`get_semotime()`).
                    (*sem).sem_otime = if index == 0 { from.operated.get() } else { 0 };
                    set_pid(&raw mut (*sem).sempid, semaphore.pid.get());
                }
            }
            Object::Messages(from) => {
                let queue = container_of!(perm, btf::msg_queue, q_perm);
                (*queue).q_ctime = ipc.changed.get();
                (*queue).q_stime = from.sent.get();
                (*queue).q_rtime = from.received.get();
                set_pid(&raw mut (*queue).q_lspid, from.sender_pid.get());
                set_pid(&raw mut (*queue).q_lrpid, from.receiver_pid.get());
            }
        }
    }
    Ok(())
}
