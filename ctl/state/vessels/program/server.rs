// SPDX-License-Identifier: GPL-2.0
//! The main loop of each vessel thread: it executes system call lists until the module restores a thread into it.

use crate::abi::Entry;
use crate::abi::Slot;
use crate::abi::CHECK_EQUAL;
use crate::abi::CHECK_SUCCESS;
use crate::abi::SPAWN_PROCESS;
use crate::abi::SPAWN_THREAD;
use crate::abi::TOUCH_TILES;
use crate::sys;
use core::ptr;
use core::sync::atomic::Ordering;

/// Entry point of a thread created by [`sys::pmig_clone_thread`].
///
/// # Safety
///
/// `slot` is the thread's own slot.
pub unsafe extern "C" fn pmig_thread(slot: *mut Slot) -> ! {
    // SAFETY: guaranteed by the caller.
    unsafe { serve(slot) }
}

/// Entry point of a process created by [`sys::pmig_clone_process`]. It dies with its parent until `PR_SET_PDEATHSIG` is
/// reset.
///
/// # Safety
///
/// `slot` is the slot of the thread group leader.
pub unsafe extern "C" fn pmig_process(slot: *mut Slot) -> ! {
    const PR_SET_PDEATHSIG: u64 = 1;
    const SIGKILL: u64 = 9;
    // SAFETY: the slot is mapped as long as the stub is; the calls concern this process only.
    unsafe {
        sys::syscall(sys::PRCTL, [PR_SET_PDEATHSIG, SIGKILL, 0, 0, 0, 0]);
        let parent = (*slot).parent.load(Ordering::Relaxed);
        if parent != 0 && sys::syscall(sys::GETPPID, [0; 6]) != i64::from(parent) {
            sys::exit(1);
        }
        serve(slot)
    }
}

/// Executes the lists submitted to `slot`, forever.
///
/// # Safety
///
/// `slot` is the calling thread's own slot, and the agent writes only lists that are valid.
pub unsafe fn serve(slot: *mut Slot) -> ! {
    // SAFETY: the slot is mapped as long as the stub is.
    let shared = unsafe { &*slot };
    let mut seen = 0;
    loop {
        let sequence = shared.sequence.load(Ordering::Acquire);
        if sequence == seen {
            // No timeout, so that the kernel can restart the system call when the module thaws the thread.
            // SAFETY: the timeout is null.
            unsafe { sys::wait(&shared.sequence, seen, ptr::null()) };
            continue;
        }
        // SAFETY: the agent wrote the list before the sequence, and writes no more until `done`.
        let completed = unsafe {
            let list = ptr::read_volatile(ptr::addr_of!((*slot).list)) as *mut Entry;
            execute(list, shared.length.load(Ordering::Relaxed))
        };
        shared.completed.store(completed, Ordering::Relaxed);
        seen = sequence;
        shared.done.store(sequence, Ordering::Release);
        sys::wake(&shared.done);
    }
}

/// Executes a list. Returns the number of entries that passed their check.
///
/// # Safety
///
/// `list` is the address of `length` entries.
unsafe fn execute(list: *mut Entry, length: u32) -> u32 {
    for index in 0..length {
        // SAFETY: `index` is below `length`, so it is inside the list.
        let entry = unsafe { list.add(index as usize) };
        // SAFETY: the agent vouches for what the list does; references are to earlier entries.
        let good = unsafe {
            let number = (*entry).number;
            let flags = (*entry).flags;
            let mut arguments = (*entry).arguments;
            let mut bit = 0;
            for argument in &mut arguments {
                if flags & (1 << bit) != 0 {
                    *argument = (*list.add(*argument as usize)).result as u64;
                }
                bit += 1;
            }
            let [clone_arguments, size, slot, ..] = arguments;
            let result = match number {
                SPAWN_THREAD => sys::pmig_clone_thread(clone_arguments, size, slot),
                SPAWN_PROCESS => sys::pmig_clone_process(clone_arguments, size, slot),
                TOUCH_TILES => {
                    core::arch::asm!("ldtilecfg [{}]", "tilezero tmm0", "tilerelease", in(reg) arguments[0], options(nostack));
                    0
                }
                _ => sys::syscall(number.into(), arguments),
            };
            (*entry).result = result;
            let failed = (-4095..0).contains(&result);
            !(flags & CHECK_SUCCESS != 0 && failed)
                && !(flags & CHECK_EQUAL != 0 && result != (*entry).expected)
        };
        if !good {
            return index;
        }
    }
    length
}
