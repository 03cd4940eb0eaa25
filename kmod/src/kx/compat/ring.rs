// SPDX-License-Identifier: GPL-2.0
//! The members of `struct io_ring_ctx`. The queues that a program maps have the same layout in all series.

use crate::kx::live::read_once;
use crate::kx::live::Live;
use crate::kx::prelude::*;
use crate::sys::btf;
use btf::io_ring_ctx;
use kernel::bindings;

type Ring<'a> = Live<'a, io_ring_ctx>;

/// Returns whether a 32-bit system call has created it.
pub(in crate::kx) fn is_compat(ring: Ring<'_>) -> bool {
    #[cfg(HAS_RING_INT_FLAGS)]
    return read_once!(ring, int_flags) & btf::IO_RING_F_COMPAT != 0;
    #[cfg(not(HAS_RING_INT_FLAGS))]
    // SAFETY: The ring is valid.
    return unsafe { io_ring_ctx::compat(ring.as_ptr()) } != 0;
}

/// Returns whether an `IOSQE_IO_DRAIN` request holds back later ones.
pub(in crate::kx) fn is_draining(ring: Ring<'_>) -> bool {
    #[cfg(HAS_DRAIN_REQ)]
    if !read_once!(ring, drain_req).is_null() {
        return true;
    }
    #[cfg(HAS_RING_INT_FLAGS)]
    let flags =
        read_once!(ring, int_flags) & (btf::IO_RING_F_DRAIN_NEXT | btf::IO_RING_F_DRAIN_ACTIVE);
    #[cfg(not(HAS_RING_INT_FLAGS))]
    // SAFETY: The ring is valid.
    let flags = unsafe {
        io_ring_ctx::drain_next(ring.as_ptr()) | io_ring_ctx::drain_active(ring.as_ptr())
    };
    flags != 0
}

/// Counts the requests of a locked ring, in flight or cached.
#[cfg(HAS_REQUEST_COUNT)]
pub(in crate::kx) fn allocated_requests(ring: Ring<'_>) -> usize {
    read_once!(ring, nr_req_allocated) as usize
}

/// Counts the requests of a locked ring by their references to it (`__io_alloc_req_refill()`). Pending task work counts as a request,
/// and a closed ring as busy until it is gone.
#[cfg(not(HAS_REQUEST_COUNT))]
pub(in crate::kx) fn allocated_requests(ring: Ring<'_>) -> usize {
    if read_once!(ring, refs.percpu_count_ptr) & bindings::__PERCPU_REF_DEAD as usize != 0 {
        return usize::MAX;
    }
    // SAFETY: `refs` lasts as long as the ring (`io_ring_ctx_free()`).
    let count = || unsafe { crate::kx::percpu::ref_count(&raw mut (*ring.as_ptr()).refs) };
    // A sum is too low if a reference is taken on one CPU and dropped on another meanwhile. One reference is the file's.
    count().max(count()).wrapping_sub(1)
}

/// Returns whether something is registered that no record describes, or that the module cannot read on this kernel.
pub(in crate::kx) fn has_unsupported_registration(ring: Ring<'_>) -> bool {
    [
        // Static NAPI tracking names network devices of this host.
        #[cfg(all(CONFIG_NET_RX_BUSY_POLL, HAS_NAPI_MODES))]
        (napi_tracking(ring) == btf::IO_URING_NAPI_TRACKING_STATIC
            // SAFETY: The ring is valid, and only the list's head is read.
            && !unsafe { crate::kx::list::is_empty(&raw const (*ring.as_ptr()).napi_list) }),
        #[cfg(HAS_INHERITED_RESTRICTIONS)]
        (read_once!(ring, int_flags) & btf::IO_RING_F_RESTRICT_INHERITED != 0),
        #[cfg(HAS_RING_FILTERS)]
        !read_once!(ring, restrictions.bpf_filters).is_null(),
        #[cfg(HAS_RING_REGIONS)]
        (read_once!(ring, param_region.nr_pages) != 0),
        #[cfg(HAS_RING_BPF_OPS)]
        !(read_once!(ring, bpf_ops).is_null() && read_once!(ring, loop_step).is_null()),
        #[cfg(HAS_ZCRX)]
        !read_once!(ring, zcrx_ctxs.xa_head).is_null(),
        #[cfg(not(MOVES_PROVIDED_BUFFERS))]
        !read_once!(ring, io_bl_xa.xa_head).is_null(),
    ]
    .contains(&true)
}

pub(in crate::kx) fn is_async(eventfd: Live<'_, btf::io_ev_fd>) -> bool {
    #[cfg(HAS_EVENTFD_TAIL)]
    return read_once!(eventfd, eventfd_async) != 0;
    #[cfg(not(HAS_EVENTFD_TAIL))]
    // SAFETY: It is valid.
    return unsafe { btf::io_ev_fd::eventfd_async(eventfd.as_ptr()) } != 0;
}

/// Sets the kernel's positions in the queues, and what it derives from them.
///
/// # Safety
///
/// The ring is locked, and has no request.
pub(in crate::kx) unsafe fn set_positions(ring: *mut io_ring_ctx, sq_head: u32, cq_tail: u32) {
    // SAFETY: By the safety requirement. `uring_lock` also keeps `io_ev_fd`.
    unsafe {
        (*ring).cached_sq_head = sq_head;
        (*ring).cached_cq_tail = cq_tail;
        #[cfg(HAS_EVENTFD_TAIL)]
        if !(*ring).io_ev_fd.is_null() {
            (*(*ring).io_ev_fd).last_cq_tail = cq_tail;
        }
        #[cfg(not(HAS_EVENTFD_TAIL))]
        (&raw mut (*ring).evfd_last_cq_tail).write(cq_tail);
        // An `IOSQE_IO_DRAIN` request waits until the positions differ by this (`req_need_defer()`).
        #[cfg(HAS_CQ_EXTRA)]
        (&raw mut (*ring).cq_extra).write(cq_tail.wrapping_sub(sq_head));
    }
}

/// What the restrictions of a ring apply to. Until 6.18 that is both or neither.
pub(in crate::kx) struct Restricted {
    pub(in crate::kx) operations: bool,
    pub(in crate::kx) registrations: bool,
}

#[cfg(HAS_SPLIT_RESTRICTIONS)]
impl Restricted {
    pub(in crate::kx) fn of(ring: Ring<'_>) -> Self {
        Self {
            operations: read_once!(ring, restrictions.op_registered),
            registrations: read_once!(ring, restrictions.reg_registered),
        }
    }

    /// As `io_register_restrictions()`.
    ///
    /// # Safety
    ///
    /// The ring is locked.
    pub(in crate::kx) unsafe fn enforce(self, ring: *mut io_ring_ctx) -> Result {
        // SAFETY: By the safety requirement.
        unsafe {
            (*ring).restrictions.op_registered = self.operations;
            (*ring).restrictions.reg_registered = self.registrations;
            #[cfg(HAS_RING_INT_FLAGS)]
            {
                if self.operations {
                    (*ring).int_flags |= btf::IO_RING_F_OP_RESTRICTED;
                }
                if self.registrations {
                    (*ring).int_flags |= btf::IO_RING_F_REG_RESTRICTED;
                }
            }
            #[cfg(not(HAS_RING_INT_FLAGS))]
            {
                io_ring_ctx::set_op_restricted(ring, self.operations.into());
                io_ring_ctx::set_reg_restricted(ring, self.registrations.into());
            }
        }
        Ok(())
    }
}

#[cfg(not(HAS_SPLIT_RESTRICTIONS))]
impl Restricted {
    pub(in crate::kx) fn of(ring: Ring<'_>) -> Self {
        let both = read_once!(ring, restrictions.registered);
        Self {
            operations: both,
            registrations: both,
        }
    }

    /// As `io_register_restrictions()` and `io_register_enable_rings()`.
    ///
    /// # Safety
    ///
    /// The ring is locked.
    pub(in crate::kx) unsafe fn enforce(self, ring: *mut io_ring_ctx) -> Result {
        if self.operations != self.registrations {
            return Err(EOPNOTSUPP);
        }
        // SAFETY: By the safety requirement.
        unsafe {
            (*ring).restrictions.registered = self.operations;
            if self.operations && (*ring).flags & crate::sys::IORING_SETUP_R_DISABLED == 0 {
                io_ring_ctx::set_restricted(ring, 1);
            }
        }
        Ok(())
    }
}

/// `IO_URING_NAPI_TRACKING_DYNAMIC` and `_INACTIVE`, which `napi_enabled` chooses between.
#[cfg(all(CONFIG_NET_RX_BUSY_POLL, not(HAS_NAPI_MODES)))]
mod tracking {
    pub(super) const DYNAMIC: u32 = 0;
    pub(super) const INACTIVE: u32 = 255;
}

/// Returns its `IO_URING_NAPI_TRACKING_*`.
#[cfg(CONFIG_NET_RX_BUSY_POLL)]
pub(in crate::kx) fn napi_tracking(ring: Ring<'_>) -> u32 {
    #[cfg(HAS_NAPI_MODES)]
    return read_once!(ring, napi_track_mode).into();
    #[cfg(not(HAS_NAPI_MODES))]
    match read_once!(ring, napi_enabled) {
        true => tracking::DYNAMIC,
        false => tracking::INACTIVE,
    }
}

/// # Safety
///
/// The ring is locked.
#[cfg(CONFIG_NET_RX_BUSY_POLL)]
pub(in crate::kx) unsafe fn set_napi_tracking(ring: *mut io_ring_ctx, mode: u32) -> Result {
    // SAFETY: By the safety requirement. Readers take no lock.
    unsafe {
        #[cfg(HAS_NAPI_MODES)]
        (&raw mut (*ring).napi_track_mode).write_volatile(u8::try_from(mode)?);
        #[cfg(not(HAS_NAPI_MODES))]
        (&raw mut (*ring).napi_enabled).write_volatile(match mode {
            tracking::DYNAMIC => true,
            tracking::INACTIVE => false,
            _ => return Err(EOPNOTSUPP),
        });
    }
    Ok(())
}

/// As `struct io_mapped_region`: pinned pages, and the kernel's mapping of them.
pub(in crate::kx) struct MappedRegion {
    pub(in crate::kx) pages: *mut *mut bindings::page,
    pub(in crate::kx) ptr: *mut u8,
    pub(in crate::kx) nr_pages: usize,
}

#[cfg(HAS_RING_REGIONS)]
impl From<btf::io_mapped_region> for MappedRegion {
    fn from(region: btf::io_mapped_region) -> Self {
        Self {
            pages: region.pages,
            ptr: region.ptr.cast(),
            nr_pages: region.nr_pages as usize,
        }
    }
}

pub(in crate::kx) fn ring_region(ring: Ring<'_>) -> MappedRegion {
    #[cfg(HAS_RING_REGIONS)]
    return read_once!(ring, ring_region).into();
    #[cfg(not(HAS_RING_REGIONS))]
    MappedRegion {
        pages: read_once!(ring, ring_pages),
        ptr: read_once!(ring, rings).cast(),
        nr_pages: read_once!(ring, n_ring_pages).into(),
    }
}

pub(in crate::kx) fn sq_region(ring: Ring<'_>) -> MappedRegion {
    #[cfg(HAS_RING_REGIONS)]
    return read_once!(ring, sq_region).into();
    #[cfg(not(HAS_RING_REGIONS))]
    MappedRegion {
        pages: read_once!(ring, sqe_pages),
        ptr: read_once!(ring, sq_sqes).cast(),
        nr_pages: read_once!(ring, n_sqe_pages).into(),
    }
}

/// Returns the `min_left` that a buffer ring was registered with.
#[cfg(MOVES_PROVIDED_BUFFERS)]
pub(in crate::kx) fn min_left(_group: Live<'_, btf::io_buffer_list>) -> u32 {
    #[cfg(HAS_MIN_LEFT)]
    if let less @ 1.. = read_once!(_group, min_left_sub_one) {
        return less.wrapping_add(1);
    }
    0
}

/// Returns whether a task has io_uring restrictions of its own.
pub(in crate::kx) fn is_restricted(_task: Live<'_, bindings::task_struct>) -> bool {
    #[cfg(HAS_TASK_RESTRICTIONS)]
    return !read_once!(_task, io_uring_restrict).is_null();
    #[cfg(not(HAS_TASK_RESTRICTIONS))]
    false
}
