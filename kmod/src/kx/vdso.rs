// SPDX-License-Identifier: GPL-2.0
//! Builds constant vvar pages (include/vdso/datapage.h) that let an interrupted vDSO call complete.
//!
//! Most is zero. The sequence count then makes a reader retry, and `VDSO_CLOCKMODE_NONE` sends it to the system call
//! (`do_hres()`, lib/vdso/gettimeofday.c). What is read without such a fallback has its current value.

use crate::kx::compat::vvar;
use crate::kx::prelude::*;
use crate::kx::task::Task;
use crate::sys;
use crate::sys::btf;
use core::mem::offset_of;
use core::ptr;
use kernel::bindings;
use kernel::page::PAGE_SIZE;

const WORD: usize = size_of::<u64>();
const _: () = assert!(vvar::TIME_DATA + size_of::<vvar::TimeData>() <= PAGE_SIZE);

/// Returns the first vvar pages for `task`.
pub(crate) fn constant_vvar(task: &Task) -> Result<KVVec<u64>> {
    let mut words = KVVec::from_elem(0u64, vvar::PAGES * PAGE_SIZE / WORD, GFP_KERNEL)?;
    let first = words.as_mut_ptr();
    // SAFETY: The `nsproxy` keeps the namespace and its page, which is constant since a task entered it (`timens_commit()`).
    let has_namespace = task.with_nsproxy(|proxy| unsafe {
        let own = (*proxy.time_ns.cast::<btf::time_namespace>()).vvar_page;
        if !own.is_null() {
            ptr::copy_nonoverlapping(sys::pmig_page_address(own).cast(), first, PAGE_SIZE / WORD);
        }
        !own.is_null()
    });
    // The page of a time namespace takes the place of the host's (`vvar_fault()`, lib/vdso/datastore.c).
    let host = match has_namespace.ok_or(ESRCH)? {
        true => vvar::MOVED_PAGE,
        false => 0,
    };
    // SAFETY: Both structures lie within their pages of `words`. The kernel's clocks may be read anywhere.
    unsafe {
        let (mut real, mut monotonic) = Default::default();
        bindings::ktime_get_coarse_real_ts64(&mut real);
        bindings::ktime_get_coarse_ts64(&mut monotonic);
        let data = first
            .byte_add(host)
            .byte_add(vvar::TIME_DATA)
            .cast::<vvar::TimeData>();
        let times = &mut *vvar::Clock::basetime(data.byte_add(vvar::CLOCK).cast());
        for (clock, now) in [
            (bindings::CLOCK_REALTIME, real),
            (bindings::CLOCK_REALTIME_COARSE, real),
            (bindings::CLOCK_MONOTONIC_COARSE, monotonic),
        ] {
            let time = times.get_mut(clock as usize).ok_or(ERANGE)?;
            (time.sec, time.nsec) = (now.tv_sec as u64, now.tv_nsec as u64);
        }
        (*data).tz_minuteswest = bindings::sys_tz.tz_minuteswest;
        (*data).tz_dsttime = bindings::sys_tz.tz_dsttime;
        (*data).hrtimer_res = bindings::hrtimer_resolution;
        // Not 0, which is the generation of a `getrandom` state that has no key yet (`__cvdso_getrandom_data()`).
        first
            .byte_add(vvar::rng_data(host))
            .byte_add(offset_of!(btf::vdso_rng_data, generation))
            .write(u64::MAX);
    }
    Ok(words)
}
