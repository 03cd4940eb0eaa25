// SPDX-License-Identifier: GPL-2.0

//! Pseudoterminal pairs (drivers/tty/pty.c).

use super::file::FileRef;
use super::live::read_once;
use super::task::Task;
use crate::sys;
use core::mem::MaybeUninit;
use core::ptr;
use kernel::bindings;
use kernel::prelude::*;

pub(crate) use crate::sys::pmig_terminal as Facts;
pub(crate) use crate::sys::pmig_terminal_queue as Queue;

/// An open end of a pair. The pair lives as long as the file.
#[derive(Clone, Copy)]
pub(crate) struct End<'a> {
    file: &'a FileRef,
    /// Whether it is the master.
    pub(crate) is_master: bool,
}

/// One of the two ends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Side {
    Master,
    Slave,
}

/// The queued data of one end.
pub(crate) struct Waiting {
    pub(crate) bytes: KVVec<u8>,
    /// For each byte whether it ends a line.
    pub(crate) ends: KVVec<u8>,
    pub(crate) queue: Queue,
}

/// More than an end can buffer: one page in the line discipline, and 8 KiB in the flip buffers with as much slack.
const MOST: usize = 32 * 1024;

impl<'a> End<'a> {
    /// Returns `None` unless `file` is an end of a pty pair that still has both ends.
    pub(crate) fn of(file: &'a FileRef) -> Option<Self> {
        // SAFETY: The file is alive, and keeps its terminal and the other end, which are given up together
        // (tty_release() of drivers/tty/tty_io.c).
        unsafe {
            let own = sys::pmig_file_tty(file.as_ptr());
            if own.is_null() {
                return None;
            }
            let is_master = sys::pmig_tty_is_master(own);
            let other = sys::pmig_tty_link(own);
            let is_slave = !is_master && !other.is_null() && sys::pmig_tty_is_master(other);
            (is_master || is_slave).then_some(Self { file, is_master })
        }
    }

    fn ends(self) -> [*mut bindings::tty_struct; 2] {
        // SAFETY: As in `of`, which has found both.
        unsafe {
            let own = sys::pmig_file_tty(self.file.as_ptr());
            let other = match own.is_null() {
                true => ptr::null_mut(),
                false => sys::pmig_tty_link(own),
            };
            match self.is_master {
                true => [own, other],
                false => [other, own],
            }
        }
    }

    /// Identifies the pair: the address of its slave, for identity comparisons.
    pub(crate) fn key(self) -> usize {
        let [_, slave] = self.ends();
        slave as usize
    }

    /// Returns the pair's settings; only for the master. SID and PGID are in the PID namespace by which `task` is
    /// numbered.
    pub(crate) fn facts(self, task: &Task) -> Option<Facts> {
        let [master, slave] = self.ends();
        if !self.is_master || master.is_null() || slave.is_null() {
            return None;
        }
        let mut facts = MaybeUninit::<Facts>::zeroed();
        // SAFETY: Both ends are alive, the master is open; the helper takes the locks that it needs. Zeroes are valid.
        unsafe {
            sys::pmig_terminal_read(master, task.as_ptr(), task.level(), facts.as_mut_ptr())
                .then(|| facts.assume_init())
        }
    }

    fn side(self, side: Side) -> Option<ptr::NonNull<bindings::tty_struct>> {
        let [master, slave] = self.ends();
        ptr::NonNull::new(match side {
            Side::Master => master,
            Side::Slave => slave,
        })
    }

    /// Returns whether an end uses `N_TTY`, the line discipline whose buffer can be read.
    pub(crate) fn is_usual(self, side: Side) -> bool {
        match self.side(side) {
            // SAFETY: The end is alive.
            Some(end) => unsafe { sys::pmig_tty_is_usual(end.as_ptr()) },
            None => false,
        }
    }

    /// Copies the queued data of one end without consuming it. The pair's users must be frozen.
    pub(crate) fn waiting(self, side: Side) -> Result<Option<Waiting>> {
        let mut bytes = KVVec::from_elem(0u8, MOST, GFP_KERNEL)?;
        let mut ends = KVVec::from_elem(0u8, MOST, GFP_KERNEL)?;
        let Some(end) = self.side(side) else {
            return Ok(None);
        };
        let mut queue = MaybeUninit::<Queue>::zeroed();
        // SAFETY: The end is alive; both buffers are as long as the helper is told. Zeroes are valid.
        let queue = unsafe {
            let fits = sys::pmig_tty_waiting(
                end.as_ptr(),
                bytes.as_mut_ptr(),
                ends.as_mut_ptr(),
                MOST as u32,
                queue.as_mut_ptr(),
            );
            fits.then(|| queue.assume_init())
        };
        Ok(queue.map(|queue| Waiting { bytes, ends, queue }))
    }
}

/// Returns the [`End::key`] of the controlling terminal of the process that `leader` leads, or 0 for none.
pub(crate) fn controlling(leader: &Task) -> usize {
    read_once!(leader.signal(), tty) as usize
}
