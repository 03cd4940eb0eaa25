// SPDX-License-Identifier: GPL-2.0

//! Creates a userfaultfd (fs/userfaultfd.c) or, for pre-copy, a [`tracker`] for the mm of a frozen process.
//!
//! A userfaultfd is bound to the mm of the task that creates it. So the frozen process creates it for the agent, and
//! keeps no file descriptor of it.

mod tracker;

use super::file::FileRef;
use super::task::Task;
use crate::sys;
use core::ptr;
use core::sync::atomic::AtomicPtr;
use core::sync::atomic::Ordering;
use kernel::bindings;
use kernel::prelude::*;
use kernel::sync::Arc;
use kernel::sync::SetOnce;
use pmig_wire::pages::tracker::NO_DEVICE;

/// A userfaultfd or a write tracker that is being created.
pub(crate) struct Watch {
    /// The open `/dev/userfaultfd`; `None` for a write tracker.
    device: Option<FileRef>,
    /// The process to be tracked.
    leader: SetOnce<Task>,
    /// A reference to the new userfaultfd.
    made: AtomicPtr<bindings::file>,
}

impl Watch {
    /// Prepares a userfaultfd, with `device` as the caller's file descriptor of `/dev/userfaultfd`, or a write tracker
    /// for [`NO_DEVICE`].
    pub(crate) fn new(device: u32) -> Result<Arc<Self>> {
        let device = (device != NO_DEVICE).then(|| FileRef::of_caller(device));
        let device = device.transpose()?;
        // SAFETY: The file is alive.
        let is_other = |file: &FileRef| !unsafe { sys::pmig_makes_watches(file.as_ptr()) };
        if device.as_ref().is_some_and(is_other) {
            return Err(ENOTTY);
        }
        let watch = Self {
            device,
            leader: SetOnce::new(),
            made: AtomicPtr::new(ptr::null_mut()),
        };
        Ok(Arc::new(watch, GFP_KERNEL)?)
    }

    /// Creates it for the mm of the current task.
    pub(super) fn make(&self) -> Result {
        let Some(device) = &self.device else {
            // The agent registers the notifier: a pending signal would interrupt this task (`mm_take_all_locks()`, mm/vma.c).
            let pid = u32::try_from(current!().tgid_nr_ns(None))?;
            self.leader.populate(Task::find(pid).ok_or(ESRCH)?);
            return Ok(());
        };
        // SAFETY: The file is alive and that device, as `new` has checked, and this may sleep.
        let made = unsafe { sys::pmig_watch_own(device.as_ptr()) };
        let made = kernel::error::from_err_ptr(made)?;
        // SAFETY: What was there before is a reference that is ours.
        drop(unsafe { FileRef::from_counted(self.made.swap(made, Ordering::AcqRel)) });
        Ok(())
    }

    /// Installs it in the calling task and returns the new file descriptor.
    pub(crate) fn receive(&self) -> Result<u32> {
        if let Some(leader) = self.leader.as_ref() {
            return tracker::open(leader.clone())?.receive();
        }
        // SAFETY: The file is alive if there is one: this value has a reference.
        let made = unsafe { FileRef::count(self.made.load(Ordering::Acquire)) };
        made.ok_or(EBADF)?.receive()
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        // SAFETY: The reference is ours, and nobody else has it.
        drop(unsafe { FileRef::from_counted(*self.made.get_mut()) });
    }
}
