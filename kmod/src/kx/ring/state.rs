// SPDX-License-Identifier: GPL-2.0

//! The setup of a ring, the kernel's positions in its queues, its restrictions and how it waits.

use super::context::RingGuard;
use super::RingRef;
use crate::kx::base::rcu;
use crate::kx::compat::ring as compat;
use crate::kx::compat::ring::Restricted;
use crate::kx::file::FileRef;
use crate::kx::live::read_once;
use crate::kx::live::Live;
use crate::kx::mm::Mm;
use crate::kx::park::FrozenTask;
use crate::kx::prelude::*;
use crate::kx::task::Task;
use crate::sys;
use crate::sys::btf;
use core::array;
use core::ptr;
use kernel::bindings;
use pmig_core::ring::SETUP;
use pmig_wire::io_uring::state;
use pmig_wire::io_uring::Ring;
use zerocopy::FromZeros;

/// Setup flags that only say how the sizes were chosen, or concern the SQPOLL thread.
const IGNORED: u32 = sys::IORING_SETUP_CQSIZE
    | sys::IORING_SETUP_CLAMP
    | sys::IORING_SETUP_ATTACH_WQ
    | sys::IORING_SETUP_SQ_AFF;

// The bitmaps of `Ring` have room for all opcodes.
const _: () = assert!(btf::IORING_OP_LAST <= 128 && btf::IORING_REGISTER_LAST <= 64);

/// A snapshot of a ring.
pub(crate) struct Facts {
    /// Its record, with `file`, `fd`, `memory` and `eventfd` left 0.
    pub(crate) record: Ring,
    /// Whether an eventfd is registered.
    pub(crate) has_eventfd: bool,
}

impl Facts {
    /// Sets a flag of [`state`] if `condition` holds.
    pub(crate) fn mark(&mut self, flag: u32, condition: bool) {
        if condition {
            self.record.state.set(self.record.state.get() | flag);
        }
    }

    /// Whether it has work in flight, or could not be locked.
    pub(crate) fn is_busy(&self) -> bool {
        self.record.state.get() & state::BUSY != 0
    }
}

/// Word `index` of a bitmap of `bits` bits, without the bits beyond its end.
fn clear_tail(word: u64, index: usize, bits: u32) -> u64 {
    let valid = bits.saturating_sub((index as u32).saturating_mul(u64::BITS));
    word & !u64::MAX.checked_shl(valid).unwrap_or(0)
}

impl RingRef<'_> {
    /// Takes a snapshot. The submitter is numbered as `task` is.
    pub(crate) fn facts(self, task: &Task) -> Facts {
        let (guard, ring) = (self.0.lock(), self.0 .0);
        let mut facts = Facts {
            record: Ring::new_zeroed(),
            has_eventfd: false,
        };
        facts.mark(state::BUSY, guard.as_ref().is_none_or(RingGuard::is_busy));

        let (mut setup, mut unknown) = (0, read_once!(ring, flags) & !IGNORED);
        for (kernel, wire) in SETUP {
            if unknown & kernel != 0 {
                setup |= wire;
                unknown &= !kernel;
            }
        }
        let record = &mut facts.record;
        record.setup.set(setup);
        record.sq_entries.set(read_once!(ring, sq_entries));
        record.cq_entries.set(read_once!(ring, cq_entries));
        record.sq_head.set(read_once!(ring, cached_sq_head));
        record.cq_tail.set(read_once!(ring, cached_cq_tail));
        facts.mark(
            state::SPECIAL,
            unknown != 0 || compat::is_compat(ring) || self.has_odd_poller(),
        );
        // SAFETY: The ring holds a reference to its user.
        if let Some(user) = unsafe { Live::from_ptr(read_once!(ring, user)) } {
            // SAFETY: The initial user namespace is static.
            let payer = unsafe {
                bindings::from_kuid(&raw mut bindings::init_user_ns, read_once!(user, uid))
            };
            facts.record.payer.set(payer);
            facts.mark(state::CHARGED, true);
        }
        if let Some(guard) = guard {
            facts.mark(
                state::REGISTERED,
                compat::has_unsupported_registration(ring),
            );
            guard.read_tables(task, &mut facts);
            guard.read_rules(&mut facts);
        }
        facts
    }

    /// Whether its registered buffers are in the mm of `task`.
    pub(crate) fn is_of(self, task: &Task) -> bool {
        read_once!(task.raw(), mm) == read_once!(self.0 .0, mm_account)
    }

    /// Whether `other` is its registered eventfd. No other kind of file has that address as its `private_data`.
    pub(crate) fn tells(self, other: &FileRef) -> bool {
        let _guard = rcu::read_lock();
        // SAFETY: `io_ev_fd` is freed after a grace period (`io_eventfd_put()`).
        let eventfd = unsafe { Live::from_ptr(read_once!(self.0 .0, io_ev_fd)) };
        eventfd.is_some_and(|eventfd| {
            read_once!(other.raw(), private_data) == read_once!(eventfd, cq_ev_fd).cast()
        })
    }

    /// Makes a fresh ring continue where the validated record `from` left off, and charges it to the mm of `held`. `setup` is the
    /// record's `IORING_SETUP_*`.
    ///
    /// What the program can write to the queues is not checked: the kernel trusts none of it.
    pub(crate) fn restore(self, held: &FrozenTask<'_>, from: &Ring, setup: u32) -> Result {
        let task = held.task();
        let mm = Mm::of(task).ok_or(EINVAL)?;
        let guard = self.0.lock().ok_or(EINVAL)?;
        let (ring, rings) = (guard.raw(), guard.rings());
        let (sq_head, cq_tail) = (from.sq_head.get(), from.cq_tail.get());
        let fits = read_once!(ring, sq_entries) == from.sq_entries.get()
            && read_once!(ring, cq_entries) == from.cq_entries.get()
            && read_once!(ring, flags) & !IGNORED == setup
            && (!read_once!(ring, user).is_null() || from.state.get() & state::CHARGED == 0)
            && !compat::has_unsupported_registration(ring)
            && compat::allocated_requests(ring) == 0
            && (!self.0.is_polled() || read_once!(rings, sq.tail) == sq_head);
        if !fits {
            return Err(EINVAL);
        }
        guard.set_rules(from)?;
        let charge = guard.tables().charged_pages() as i64;
        let raw = guard.as_ptr();
        // SAFETY: `uring_lock` is held, and the ring has no request that could complete. It holds a
        // `mmgrab()` reference to `mm_account` (`io_uring_create()`), which is exchanged for another.
        unsafe {
            compat::set_positions(raw, sq_head, cq_tail);
            // Makes the kernel look for free CQEs anew.
            (*raw).cqe_cached = ptr::null_mut();
            (*raw).cqe_sentinel = ptr::null_mut();

            // The process that created the ring is not the one that gets it.
            let old = (*raw).mm_account;
            sys::pmig_atomic64_sub(charge, &raw mut (*old).__bindgen_anon_1.pinned_vm);
            sys::pmig_mmgrab(mm.as_ptr());
            (*raw).mm_account = mm.as_ptr();
            sys::pmig_atomic64_add(charge, &raw mut (*mm.as_ptr()).__bindgen_anon_1.pinned_vm);

            // This SQPOLL thread may be asleep although the source's was not.
            if !(*raw).sq_data.is_null() {
                sys::pmig_atomic_or(
                    sys::IORING_SQ_NEED_WAKEUP as i32,
                    &raw mut (*rings.as_ptr()).sq_flags,
                );
            }
            // Whoever polls the ring has checked it before it had completions.
            if read_once!(rings, cq.head) != cq_tail {
                let key = sys::pmig_poll_PMIG_POLL_RING_READY as usize;
                bindings::__wake_up(
                    &raw mut (*raw).poll_wq,
                    bindings::TASK_NORMAL,
                    0,
                    key as *mut _,
                );
            }
            drop(guard);
            sys::pmig_mmdrop(old);
        }
        Ok(())
    }
}

impl RingGuard<'_> {
    fn eventfd(&self) -> Option<Live<'_, btf::io_ev_fd>> {
        // SAFETY: It is unregistered only under `uring_lock` (`io_eventfd_unregister()`).
        unsafe { Live::from_ptr(read_once!(self.raw(), io_ev_fd)) }
    }

    fn read_tables(&self, task: &Task, facts: &mut Facts) {
        let (ring, record) = (self.raw(), &mut facts.record);
        // SAFETY: The ring holds a reference to its submitter.
        if let Some(submitter) = unsafe { Live::from_ptr(read_once!(ring, submitter_task)) } {
            record.submitter.set(task.beside(submitter).own_tid());
        }
        record.files.set(self.tables().file_slots());
        record.buffers.set(self.tables().buffer_slots());
        record.choice_start.set(read_once!(ring, file_alloc_start));
        record.choice_end.set(read_once!(ring, file_alloc_end));
        record.workers = read_once!(ring, iowq_limits).map(Into::into);
        if let Some(eventfd) = self.eventfd() {
            facts.has_eventfd = true;
            facts.mark(state::EVENTFD_ASYNC, compat::is_async(eventfd));
        }
    }

    /// Reads its restrictions, its clock and its NAPI settings.
    fn read_rules(&self, facts: &mut Facts) {
        let ring = self.raw();
        let restrictions = read_once!(ring, restrictions);
        let word = |bitmap: &[usize], index: usize, bits: u32| {
            clear_tail(
                bitmap.get(index).map_or(0, |word| *word as u64),
                index,
                bits,
            )
            .into()
        };
        let record = &mut facts.record;
        record.operations =
            array::from_fn(|index| word(&restrictions.sqe_op, index, btf::IORING_OP_LAST));
        record.registrations = word(&restrictions.register_op, 0, btf::IORING_REGISTER_LAST);
        record.entry_flags = [
            restrictions.sqe_flags_allowed,
            restrictions.sqe_flags_required,
        ]
        .map(|flags| u32::from(flags).into());
        record.clock.set(read_once!(ring, clockid) as u32);
        #[cfg(CONFIG_NET_RX_BUSY_POLL)]
        {
            record.tracking.set(compat::napi_tracking(ring));
            record
                .polling
                .set((read_once!(ring, napi_busy_poll_dt) / crate::kx::time::NSEC_PER_USEC) as u32);
            facts.mark(
                state::PREFERS_POLLING,
                read_once!(ring, napi_prefer_busy_poll),
            );
        }
        let restricted = Restricted::of(ring);
        facts.mark(state::FEW_OPERATIONS, restricted.operations);
        facts.mark(state::FEW_REGISTRATIONS, restricted.registrations);
    }

    /// Sets them, as `io_register_restrictions()`, `io_register_clock()` and `io_napi_register_napi()` do.
    fn set_rules(&self, from: &Ring) -> Result {
        let is = |flag: u32| from.state.get() & flag != 0;
        let word = |bitmap: &[zerocopy::little_endian::U64], index: usize, bits: u32| {
            clear_tail(bitmap.get(index).map_or(0, |word| word.get()), index, bits) as usize
        };
        let [allowed, required] = from.entry_flags.map(|flags| flags.get() as u8);
        let raw = self.as_ptr();
        // SAFETY: `uring_lock` is held. The NAPI settings have lockless readers, and are written once each.
        unsafe {
            let restrictions = &raw mut (*raw).restrictions;
            (*restrictions).sqe_op =
                array::from_fn(|index| word(&from.operations, index, btf::IORING_OP_LAST));
            (*restrictions).register_op =
                [word(&[from.registrations], 0, btf::IORING_REGISTER_LAST)];
            (*restrictions).sqe_flags_allowed = allowed;
            (*restrictions).sqe_flags_required = required;
            let restricted = Restricted {
                operations: is(state::FEW_OPERATIONS),
                registrations: is(state::FEW_REGISTRATIONS),
            };
            restricted.enforce(raw)?;
            (*raw).clockid = from.clock.get() as i32;
            (*raw).clock_offset = match from.clock.get() {
                bindings::CLOCK_BOOTTIME => bindings::tk_offsets_TK_OFFS_BOOT,
                _ => 0,
            };
            #[cfg(CONFIG_NET_RX_BUSY_POLL)]
            {
                let nanoseconds =
                    i64::from(from.polling.get()).saturating_mul(crate::kx::time::NSEC_PER_USEC);
                (&raw mut (*raw).napi_busy_poll_dt).write_volatile(nanoseconds);
                (&raw mut (*raw).napi_prefer_busy_poll).write_volatile(is(state::PREFERS_POLLING));
                compat::set_napi_tracking(raw, from.tracking.get())?;
            }
        }
        Ok(())
    }
}
