// SPDX-License-Identifier: GPL-2.0

//! Copies the input queue of a tty without consuming it (drivers/tty/n_tty.c, tty_buffer.c).

use super::Tty;
use crate::kx::live::read_once;
use crate::kx::live::Live;
use crate::kx::prelude::*;
use crate::kx::sync::MutexGuard;
use crate::kx::sync::ReadSemGuard;
use crate::sys;
use crate::sys::btf;
use kernel::bindings;

const N_TTY_BUF_SIZE: usize = 4096;
const WORD_BITS: usize = usize::BITS as usize;

/// More than an end holds: one page in the line discipline, and 8 KiB of flip buffers with as much slack.
const MAX_QUEUED: usize = 32 * 1024;

/// A reference to the line discipline of a tty, which cannot be changed meanwhile.
///
/// # Invariants
///
/// Outside of [`NTty::of`] the discipline is `N_TTY`.
pub(super) struct NTty<'a> {
    tty: Tty<'a>,
    discipline: *mut btf::tty_ldisc,
}

impl<'a> NTty<'a> {
    pub(super) fn of(tty: Tty<'a>) -> Option<Self> {
        let discipline =
            // SAFETY: The tty is alive. The call returns a reference, or null after a hangup.
            unsafe { sys::tty_ldisc_ref_wait(tty.as_ptr().cast()) }.cast::<btf::tty_ldisc>();
        let this = (!discipline.is_null()).then(|| Self { tty, discipline })?;
        // SAFETY: The reference keeps the discipline and the module of its operations.
        (unsafe { (*(*discipline).ops).num } == sys::PMIG_N_TTY).then_some(this)
    }

    fn data(&self) -> Option<Live<'_, btf::n_tty_data>> {
        // SAFETY: `disc_data` of `N_TTY` is an `n_tty_data` until `n_tty_close()`, which the reference holds off.
        unsafe { Live::from_ptr(read_once!(self.tty, disc_data).cast()) }
    }
}

impl Drop for NTty<'_> {
    fn drop(&mut self) {
        // SAFETY: This value owns a reference.
        unsafe { sys::tty_ldisc_deref(self.discipline.cast()) };
    }
}

/// The input that is queued at an end.
pub(crate) struct Waiting {
    /// What the line discipline holds, then what waits in flip buffers because it is full.
    pub(crate) bytes: KVVec<u8>,
    /// For each byte in the line discipline, whether it ends a line.
    pub(crate) ends: KVVec<bool>,
    /// How many of those belong to complete lines.
    pub(crate) lines: usize,
    /// An echo or a `VLNEXT` is pending.
    pub(crate) is_pending: bool,
}

impl Waiting {
    pub(super) fn of(tty: Tty<'_>) -> Result<Option<Self>> {
        let mut waiting = Self {
            bytes: KVVec::with_capacity(MAX_QUEUED, GFP_KERNEL)?,
            ends: KVVec::with_capacity(N_TTY_BUF_SIZE, GFP_KERNEL)?,
            lines: 0,
            is_pending: false,
        };
        Ok(waiting.fill(tty).map(|()| waiting))
    }

    fn fill(&mut self, tty: Tty<'_>) -> Option<()> {
        // SAFETY: A pty keeps its port until it is released (`pty_cleanup()`, drivers/tty/pty.c).
        let buffers = unsafe { &raw mut (*read_once!(tty, port)).buf };
        // The work hands written bytes to the line discipline, and ends when that is full.
        // SAFETY: The work is part of the port.
        unsafe { bindings::flush_work(&raw mut (*buffers).work) };
        let discipline = NTty::of(tty)?;
        let data = discipline.data()?;
        // SAFETY: The mutex is part of the port. It excludes `flush_to_ldisc()`, which consumes and frees flip buffers.
        let _lock = unsafe { MutexGuard::lock(&raw mut (*buffers).lock) };
        self.copy_discipline(tty, data)?;
        // SAFETY: The mutex is held. A writer only appends, and `used` never exceeds the size of `data`.
        unsafe {
            let mut next = (*buffers).head;
            while let Some(buffer) = Live::from_ptr(next) {
                let bytes = (&raw const (*next).data).cast::<u8>();
                for index in read_once!(buffer, read)..read_once!(buffer, used) {
                    self.bytes
                        .push_within_capacity(bytes.add(index as usize).read_volatile())
                        .ok()?;
                }
                next = btf::tty_buffer::next(next).read_volatile();
            }
        }
        Some(())
    }

    fn copy_discipline(&mut self, tty: Tty<'_>, data: Live<'_, btf::n_tty_data>) -> Option<()> {
        // SAFETY: The semaphore lives as long as the tty.
        let _lock = unsafe { ReadSemGuard::lock(&raw mut (*tty.as_ptr()).termios_rwsem) };
        let (head, tail) = (read_once!(data, read_head), read_once!(data, read_tail));
        let count = Some(head.wrapping_sub(tail)).filter(|count| *count <= N_TTY_BUF_SIZE)?;
        self.lines = read_once!(data, canon_head).wrapping_sub(tail).min(count);
        let raw = data.as_ptr();
        // SAFETY: `data` is alive.
        let is_escaping = unsafe { btf::n_tty_data::lnext(raw) } != 0;
        self.is_pending = read_once!(data, echo_head) != read_once!(data, echo_tail) || is_escaping;
        for offset in 0..count {
            let index = tail.wrapping_add(offset) % N_TTY_BUF_SIZE;
            // SAFETY: `data` is alive, and the types show that `index` is within both arrays.
            let (byte, word) = unsafe {
                let bytes: *const [u8; N_TTY_BUF_SIZE] = &raw const (*raw).read_buf;
                let words: *const [usize; N_TTY_BUF_SIZE / WORD_BITS] =
                    &raw const (*raw).read_flags;
                (
                    bytes.cast::<u8>().add(index).read_volatile(),
                    words.cast::<usize>().add(index / WORD_BITS).read_volatile(),
                )
            };
            self.bytes.push_within_capacity(byte).ok()?;
            self.ends
                .push_within_capacity((word >> (index % WORD_BITS)) & 1 != 0)
                .ok()?;
        }
        Some(())
    }
}
