// SPDX-License-Identifier: GPL-2.0

//! POSIX message queues (ipc/mqueue.c): their attributes, their notification and their messages.

use super::file::FileRef;
use super::list;
use super::live::read_once;
use super::live::Live;
use super::sync::SpinGuard;
use super::task::Task;
use crate::kx::base::rcu;
use crate::kx::base::string::from_char_ptr;
use crate::kx::compat::container_of;
use crate::kx::prelude::*;
use crate::sys;
use crate::sys::btf;
use core::iter::successors;
use core::ptr::NonNull;
use core::slice;
use kernel::bindings;
use kernel::page::PAGE_SIZE;
use pmig_wire::mqueue::Mqueue;
use pmig_wire::mqueue::MqueueNotification;
use pmig_wire::mqueue::NotificationKind;
use zerocopy::FromZeros;

/// A snapshot of a queue.
pub(crate) struct Facts {
    /// Its record, with `file` and `flags` left 0.
    pub(crate) record: Mqueue,
    /// The number of messages.
    count: usize,
    /// Their total size.
    pub(crate) bytes: u64,
    pub(crate) notification: Option<Notification>,
}

/// A registration by `mq_notify`.
pub(crate) struct Notification {
    /// Its record, with `file` and `pid` left 0.
    pub(crate) record: MqueueNotification,
    /// The address of the owner's `struct pid`.
    owner: usize,
}

impl Notification {
    /// Whether the process of `task` has registered it.
    pub(crate) fn is_for(&self, task: &Task) -> bool {
        let pids = read_once!(task.signal(), pids);
        pids[bindings::pid_type_PIDTYPE_TGID as usize] as usize == self.owner
    }
}

/// An open file that is a POSIX message queue.
///
/// # Invariants
///
/// Its inode is the `vfs_inode` of a `struct mqueue_inode_info`.
#[derive(Clone, Copy)]
pub(crate) struct QueueRef<'a>(&'a FileRef);

impl<'a> QueueRef<'a> {
    /// Returns `file` if `mq_open` has opened it in the IPC namespace of `task`.
    pub(crate) fn of(file: &'a FileRef, task: &Task) -> Option<Self> {
        // SAFETY: The file keeps its inode, superblock and mount. `alloc_lock` keeps the task's `nsproxy` (include/linux/nsproxy.h).
        unsafe {
            let inode = (*file.as_ptr()).f_inode;
            let superblock = (*inode).i_sb;
            let is_regular = u32::from((*inode).i_mode) & bindings::S_IFMT == bindings::S_IFREG;
            if !is_regular || from_char_ptr((*(*superblock).s_type).name) != c"mqueue" {
                return None;
            }
            let is_internal = (*file.path().mnt).mnt_flags as u32 & sys::PMIG_MNT_INTERNAL != 0;
            let _lock = SpinGuard::lock(&raw mut (*task.as_ptr()).alloc_lock);
            let nsproxy = Live::from_ptr(read_once!(task.raw(), nsproxy))?;
            let is_near = (*superblock).s_fs_info == read_once!(nsproxy, ipc_ns).cast();
            // INVARIANT: `mqueue_alloc_inode()` allocates all inodes of this file system.
            (is_internal && is_near).then_some(Self(file))
        }
    }

    fn lock(self) -> (*mut btf::mqueue_inode_info, SpinGuard<'a>) {
        // SAFETY: By the invariant this is the container of the inode, which the file keeps during `'a`.
        unsafe {
            let info = container_of!(
                (*self.0.as_ptr()).f_inode,
                btf::mqueue_inode_info,
                vfs_inode
            );
            (info, SpinGuard::lock(&raw mut (*info).lock))
        }
    }

    /// Takes a snapshot.
    pub(crate) fn facts(self) -> Facts {
        let mut record = Mqueue::new_zeroed();
        let (info, _lock) = self.lock();
        // SAFETY: The file keeps `info`, whose lock is held, and that holds a reference to `ucounts`.
        unsafe {
            let host = &raw mut bindings::init_user_ns;
            let owner = (*info).vfs_inode.i_uid;
            let payer =
                Live::from_ptr((*info).ucounts).map_or(owner, |ucounts| read_once!(ucounts, uid));
            record.uid.set(bindings::from_kuid(host, owner));
            record
                .gid
                .set(bindings::from_kgid(host, (*info).vfs_inode.i_gid));
            record.payer.set(bindings::from_kuid(host, payer));
            record.most.set((*info).attr.mq_maxmsg as u64);
            record.size.set((*info).attr.mq_msgsize as u64);
            Facts {
                record,
                count: (*info).attr.mq_curmsgs as usize,
                bytes: (*info).qsize as u64,
                notification: notification(info),
            }
        }
    }

    /// Calls `each` with the priority and contents of each message, in the order in which they would be received. Takes none.
    ///
    /// Fails with `EAGAIN` if the queue has grown since `facts` was taken.
    pub(crate) fn messages(
        self,
        facts: &Facts,
        mut each: impl FnMut(u32, &[u8]) -> Result,
    ) -> Result {
        let mut heads = KVVec::with_capacity(facts.count, GFP_KERNEL)?;
        let mut contents = KVVec::from_elem(0u8, facts.bytes as usize, GFP_KERNEL)?;
        if facts.count != 0 {
            self.copy_messages(&mut heads, &mut contents)
                .ok_or(EAGAIN)?;
        }
        let mut rest = contents.as_slice();
        for (priority, length) in heads {
            let (message, more) = rest.split_at_checked(length).ok_or(EINVAL)?;
            each(priority, message)?;
            rest = more;
        }
        Ok(())
    }

    /// Appends the priority and length of each message to `heads`, and copies them to `room`. `None` if either is too small.
    fn copy_messages(self, heads: &mut KVVec<(u32, usize)>, mut room: &mut [u8]) -> Option<()> {
        let (info, _lock) = self.lock();
        // SAFETY: The lock protects the tree, the lists in its nodes and their messages.
        unsafe {
            // The highest priority comes first, and within a priority the oldest message (`msg_get()`).
            let last = NonNull::new(sys::pmig_rb_last(&raw const (*info).msg_tree));
            for node in successors(last, |node| NonNull::new(bindings::rb_prev(node.as_ptr()))) {
                let leaf = container_of!(node.as_ptr(), btf::posix_msg_tree_node, rb_node);
                for entry in list::entries(&raw mut (*leaf).msg_list) {
                    let message = container_of!(entry, btf::msg_msg, m_list);
                    let (to, rest) = room.split_at_mut_checked((*message).m_ts)?;
                    heads
                        .push_within_capacity(((*message).m_type as u32, to.len()))
                        .ok()?;
                    copy_message(message, to);
                    room = rest;
                }
            }
        }
        Some(())
    }
}

/// Reads the registration of `mq_notify`, if there is one.
///
/// # Safety
///
/// `info` is valid and its lock is held.
unsafe fn notification(info: *mut btf::mqueue_inode_info) -> Option<Notification> {
    // SAFETY: The caller's lock protects these fields.
    let (owner, event, exec_id) = unsafe {
        (
            (*info).notify_owner,
            (*info).notify,
            (*info).notify_self_exec_id,
        )
    };
    if owner.is_null() {
        return None;
    }
    let mut record = MqueueNotification::new_zeroed();
    let kind = match event.sigev_notify as u32 {
        bindings::SIGEV_SIGNAL => {
            record
                .signal
                .set(u32::try_from(event.sigev_signo).unwrap_or(0));
            // SAFETY: Both members of the union are plain data.
            let value = unsafe { event.sigev_value.sival_ptr };
            record.value.set(value as u64);
            let _guard = rcu::read_lock();
            // SAFETY: The queue holds a reference to `owner`, and RCU keeps its task.
            let task = unsafe {
                Live::from_ptr(bindings::pid_task(owner, bindings::pid_type_PIDTYPE_TGID))
            };
            // An owner that has called `execve` since gets no signal (`__do_notify()`).
            match task.is_some_and(|task| read_once!(task, self_exec_id) == u64::from(exec_id)) {
                true => NotificationKind::Signal,
                false => NotificationKind::Nothing,
            }
        }
        bindings::SIGEV_NONE => NotificationKind::Nothing,
        _ => NotificationKind::Other,
    };
    record.kind.set(kind as u32);
    Some(Notification {
        record,
        owner: owner as usize,
    })
}

/// Copies a message, which begins behind its header and continues in segments of a page each (ipc/msgutil.c).
///
/// # Safety
///
/// `message` is valid and `to` has its length.
unsafe fn copy_message(message: *const btf::msg_msg, to: &mut [u8]) {
    const DATALEN_MSG: usize = PAGE_SIZE - size_of::<btf::msg_msg>();
    const DATALEN_SEG: usize = PAGE_SIZE - size_of::<btf::msg_msgseg>();
    let (first, rest) = to.split_at_mut(to.len().min(DATALEN_MSG));
    // SAFETY: `alloc_msg()` divides a message of this length into exactly these parts.
    unsafe {
        first.copy_from_slice(slice::from_raw_parts(message.add(1).cast(), first.len()));
        let segments = successors(NonNull::new((*message).next), |segment| {
            NonNull::new(segment.as_ref().next)
        });
        for (part, segment) in rest.chunks_mut(DATALEN_SEG).zip(segments) {
            part.copy_from_slice(slice::from_raw_parts(
                segment.add(1).as_ptr().cast(),
                part.len(),
            ));
        }
    }
}
