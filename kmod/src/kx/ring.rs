// SPDX-License-Identifier: GPL-2.0

//! io_uring (io_uring/io_uring.c): the state and memory of rings with no requests in flight.

use super::call::registers;
use super::file::FileRef;
use super::park::Held;
use super::task::Task;
use crate::sys;
use core::mem::MaybeUninit;
use core::ptr;
use kernel::bindings;
use kernel::prelude::*;

pub(crate) use crate::sys::pmig_ring as Facts;
pub(crate) use crate::sys::pmig_ring_group as Group;
pub(crate) use crate::sys::pmig_ring_poller as Poller;
pub(crate) use crate::sys::pmig_ring_slot as Slot;

/// The file name of an io_uring.
pub(crate) const NAME: &[u8] = b"anon_inode:[io_uring]";

/// An open file that is an io_uring.
#[derive(Clone, Copy)]
pub(crate) struct RingRef<'a>(&'a FileRef);

impl<'a> RingRef<'a> {
    /// Returns `None` unless `file` is an io_uring.
    pub(crate) fn of(file: &'a FileRef) -> Option<Self> {
        let mut buffer = [0; 64];
        let is_ring = matches!(file.name(&mut buffer), Ok((name, _)) if name == NAME);
        // An `O_PATH` file has the name of a ring but no ring behind it.
        let is_open = file.open_flags() & bindings::O_PATH == 0;
        // INVARIANT: Only the kernel gives an anonymous inode its name, and this one to rings alone.
        (is_ring && is_open).then_some(Self(file))
    }

    /// Returns the ring's state. The submitter's TID is in the PID namespace by which `task` is numbered.
    pub(crate) fn facts(self, task: &Task) -> Facts {
        let mut read = MaybeUninit::<Facts>::zeroed();
        // SAFETY: The file is alive and a ring by the type's invariant, zeroes are a valid value, and this may sleep.
        unsafe {
            sys::pmig_ring_read(self.0.as_ptr(), task.level(), read.as_mut_ptr());
            read.assume_init()
        }
    }

    /// Returns whether its registered buffers are in the mm of `task`.
    pub(crate) fn is_of(self, task: &Task) -> bool {
        // SAFETY: Both are alive, and the file is a ring by the type's invariant; addresses are compared.
        unsafe { sys::pmig_ring_is_of(self.0.as_ptr(), task.as_ptr()) }
    }

    /// Returns whether `other` is its registered eventfd.
    pub(crate) fn tells(self, other: &FileRef) -> bool {
        // SAFETY: Both are alive, the file is a ring by the type's invariant, and this may sleep.
        unsafe { sys::pmig_ring_tells(self.0.as_ptr(), other.as_ptr()) }
    }

    /// Returns the first registered file at or after `*index` with its tag, and sets `*index` to its index.
    pub(crate) fn next_file(self, index: &mut u32) -> Option<(FileRef, u64)> {
        let mut slot = Slot::default();
        // SAFETY: The file is alive and a ring by the type's invariant, and this may sleep. `slot.file` is a counted
        // reference or stays null.
        let file = unsafe {
            sys::pmig_ring_next_file(self.0.as_ptr(), index, &mut slot);
            FileRef::from_counted(slot.file)
        };
        file.map(|file| (file, slot.tag))
    }

    /// Returns the first registered buffer at or after `*index`, and sets `*index` to its index. Addresses are in the
    /// mm of `task`.
    pub(crate) fn next_buffer(self, task: &Task, index: &mut u32) -> Option<Slot> {
        let mut slot = Slot::default();
        // SAFETY: Both are alive, the file is a ring by the type's invariant, and this may sleep.
        let found =
            unsafe { sys::pmig_ring_next_buffer(self.0.as_ptr(), task.as_ptr(), index, &mut slot) };
        found.then_some(slot)
    }

    /// Returns the first provided buffer group with an ID of at least `*number`, and sets `*number` to its ID.
    /// Addresses are in the mm of `task`.
    pub(crate) fn next_group(self, task: &Task, number: &mut u32) -> Option<Group> {
        let mut group = Group::default();
        // SAFETY: Both are alive, the file is a ring by the type's invariant, and this may sleep.
        let found = unsafe {
            sys::pmig_ring_next_group(self.0.as_ptr(), task.as_ptr(), number, &mut group)
        };
        found.then_some(group)
    }

    /// Returns the address of a region in the mm of `task`, if user space provided its memory.
    pub(crate) fn address(self, task: &Task, region: u32) -> u64 {
        // SAFETY: Both are alive, the file is a ring by the type's invariant, and this may sleep.
        unsafe { sys::pmig_ring_address(self.0.as_ptr(), task.as_ptr(), region) }
    }

    /// Returns its SQPOLL thread, if any.
    pub(crate) fn poller(self) -> Option<Poller> {
        let mut poller = Poller::default();
        // SAFETY: The file is alive and a ring by the type's invariant.
        let found = unsafe { sys::pmig_ring_read_poller(self.0.as_ptr(), &mut poller) };
        found.then_some(poller)
    }

    /// Returns the first personality with an ID of at least `*number`, as a [`Task::cred_key`], and sets `*number` to
    /// its ID.
    pub(crate) fn next_credentials(self, number: &mut u32) -> Option<usize> {
        let mut key = 0;
        // SAFETY: The file is alive and a ring by the type's invariant, and this may sleep.
        let found = unsafe { sys::pmig_ring_next_cred(self.0.as_ptr(), number, &mut key) };
        found.then_some(key)
    }

    /// Sets personality `number` to the credentials of `task`, which must not be running.
    pub(crate) fn set_credentials(self, number: u32, task: &Task) -> Result {
        // SAFETY: Both are alive, the file is a ring by the type's invariant, and this may sleep.
        match unsafe { sys::pmig_ring_set_cred(self.0.as_ptr(), number, task.as_ptr()) } {
            true => Ok(()),
            false => Err(EINVAL),
        }
    }

    /// Copies the buffer list of a provided buffer group. Returns the byte count.
    pub(crate) fn read_list(self, number: u32, list: &mut [u8]) -> Result<usize> {
        let size = u32::try_from(list.len()).map_err(|_| EINVAL)?;
        // SAFETY: The file is alive and a ring by the type's invariant, the array has the given length, and this may
        // sleep.
        let count =
            unsafe { sys::pmig_ring_read_list(self.0.as_ptr(), number, list.as_mut_ptr(), size) };
        Ok(count as usize)
    }

    /// Restores the state of a provided buffer group, or adds buffers to its list.
    pub(crate) fn restore_group(self, number: u32, from: &Group, list: &[u8]) -> Result {
        let size = u32::try_from(list.len()).map_err(|_| EINVAL)?;
        // SAFETY: The file is alive and a ring by the type's invariant, the array has the given length, and this may
        // sleep.
        let fits = unsafe {
            let file = self.0.as_ptr();
            sys::pmig_ring_restore_group(file, number, from, list.as_ptr(), size)
        };
        match fits {
            true => Ok(()),
            false => Err(EINVAL),
        }
    }

    /// Copies ring memory from `offset` on; `part` is a region and a buffer group. Returns the byte count.
    pub(crate) fn read(self, part: (u32, u32), offset: u64, bytes: &mut [u8]) -> Result<usize> {
        let size = u32::try_from(bytes.len()).map_err(|_| EINVAL)?;
        // SAFETY: The file is alive and a ring by the type's invariant, the array has the given length, and this may
        // sleep.
        let count = unsafe {
            let (file, (region, group)) = (self.0.as_ptr(), part);
            sys::pmig_ring_read_bytes(file, region, group, offset, bytes.as_mut_ptr(), size)
        };
        usize::try_from(count).map_err(|_| EBUSY)
    }

    /// Writes ring memory. The process could write it itself.
    pub(crate) fn write(self, part: (u32, u32), offset: u64, bytes: &[u8]) -> Result {
        let size = u32::try_from(bytes.len()).map_err(|_| EINVAL)?;
        // SAFETY: The file is alive and a ring by the type's invariant, the array has the given length, and this may
        // sleep.
        let written = unsafe {
            let (file, (region, group)) = (self.0.as_ptr(), part);
            sys::pmig_ring_write_bytes(file, region, group, offset, bytes.as_ptr(), size)
        };
        match written {
            true => Ok(()),
            false => Err(ERANGE),
        }
    }

    /// Restores the state of a new ring and makes `task` its owner.
    pub(crate) fn restore(self, task: &Task, from: &Facts) -> Result {
        // SAFETY: Both are alive, the file is a ring by the type's invariant, and this may sleep.
        let fits =
            unsafe { sys::pmig_ring_restore(self.0.as_ptr(), task.as_ptr(), ptr::from_ref(from)) };
        match fits {
            true => Ok(()),
            false => Err(EINVAL),
        }
    }
}

/// Looks up file descriptor `fd` of `task`.
pub(crate) fn file_of(task: &Task, fd: u32) -> Result<FileRef> {
    let mut found = fd;
    let file = FileRef::next_of(task, &mut found).filter(|_| found == fd);
    file.ok_or(EBADF)
}

/// Returns the ring that a thread has registered at `index` (`IORING_REGISTER_RING_FDS`).
pub(crate) fn handle_of(task: &Task, index: u32) -> Option<FileRef> {
    // SAFETY: The task is alive; the helper returns a counted reference or null.
    unsafe { FileRef::from_counted(sys::pmig_task_ring(task.as_ptr(), index)) }
}

/// Returns the host TIDs of the SQPOLL threads of a task's process, in ascending order.
pub(crate) fn pollers(task: &Task) -> impl Iterator<Item = u32> + '_ {
    let next = |after: &u32| {
        // SAFETY: The task is alive.
        let found = unsafe { sys::pmig_next_poller(task.as_ptr(), *after) };
        Some(found).filter(|tid| *tid != 0)
    };
    core::iter::successors(next(&0), next)
}

/// Returns the ring on which a thread waits for completions, if its system call holds a reference to it.
pub(crate) fn waited_for(task: &Task) -> Option<FileRef> {
    // SAFETY: The task is alive; the helper reads what may change as a hint.
    let fd = unsafe { sys::pmig_task_ring_fd(task.as_ptr()) };
    file_of(task, u32::try_from(fd).ok()?).ok()
}

/// Returns whether the current task is inside `io_uring_enter`, which runs task work without returning.
pub(super) fn is_in_wait() -> bool {
    let regs = registers();
    let is_unanswered = regs.ax as i64 == -i64::from(bindings::ENOSYS);
    is_unanswered && regs.orig_ax == bindings::__NR_io_uring_enter as usize
}

/// Returns the ring that the system call of `task`, the current task, operates on.
fn of_call(task: &Task) -> Option<FileRef> {
    const IORING_ENTER_REGISTERED_RING: usize = 1 << 4;
    let regs = registers();
    let number = u32::try_from(regs.di).ok()?;
    let file = match regs.r10 & IORING_ENTER_REGISTERED_RING {
        0 => file_of(task, number).ok(),
        _ => handle_of(task, number),
    };
    file.filter(|file| RingRef::of(file).is_some())
}

/// Returns the CQ position that the system call of `task`, the current task, waits for. Valid if the wait has just
/// begun or has found no completion yet.
pub(super) fn awaited(task: &Task) -> Option<u32> {
    let (ring, count) = (of_call(task)?, registers().dx);
    // SAFETY: The file is alive and a ring.
    Some(unsafe { sys::pmig_ring_awaited(ring.as_ptr(), count as u32) })
}

/// Makes the wait of `task`, the current task, for the completion `awaited` time out.
pub(super) fn end_wait(task: &Task, awaited: u32) {
    if let Some(ring) = of_call(task) {
        // SAFETY: The file is alive and a ring. The helper changes only what the current task waits with.
        unsafe { sys::pmig_ring_end_wait(ring.as_ptr(), awaited) };
    }
}

/// Returns whether a task is in an io_uring system call that cannot be restarted, or has per-task io_uring
/// restrictions.
pub(super) fn is_bound(task: &Task) -> bool {
    // SAFETY: The task is alive; the helper reads what may change as a hint.
    unsafe { sys::pmig_task_is_bound_to_ring(task.as_ptr()) }
}

/// Returns whether an io_uring kernel thread of the process that `leader` leads is busy.
pub(super) fn has_work(leader: &Task) -> bool {
    // SAFETY: The task is alive; the helper reads what may change as a hint.
    unsafe { sys::pmig_process_has_ring_work(leader.as_ptr()) }
}

/// Returns whether a ring that a parked thread has used has requests in flight.
pub(crate) fn has_requests(held: &Held<'_>) -> bool {
    // SAFETY: The task is parked and held, so it gives up none of its rings.
    unsafe { sys::pmig_task_has_ring_requests(held.task().as_ptr()) }
}

/// For a frozen thread that waits for completions, returns the system call result that it must have on the destination.
/// Here the wait has not returned, because task work runs inside it.
pub(crate) fn answer_elsewhere(held: &Held<'_>) -> Option<i64> {
    let mut answer = 0;
    // SAFETY: The task is frozen, and cannot give up its stack.
    let waits = unsafe { sys::pmig_task_waits_for_ring(held.task().as_ptr(), &mut answer) };
    waits.then_some(answer as i64)
}
