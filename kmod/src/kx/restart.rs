// SPDX-License-Identifier: GPL-2.0

//! A thread's restart block, which continues an interrupted system call (include/linux/restart_block.h).
//!
//! The block points to a kernel function that is not exported. The agent probes which function belongs to which kind of
//! system call: it lets a process block in such a call, freezes it, and asks the module to record the function.

use crate::kx::base::atomic::Acquire;
use crate::kx::base::atomic::Atomic;
use crate::kx::base::atomic::Full;
use crate::kx::call;
use crate::kx::compat::timer::expiry;
use crate::kx::compat::timer::ktime;
use crate::kx::compat::timer::poll_end;
use crate::kx::compat::timer::poll_until;
use crate::kx::live::read_once;
use crate::kx::park::FrozenTask;
use crate::kx::prelude::*;
use crate::kx::seccomp;
use crate::kx::task::Task;
use crate::kx::time;
use kernel::bindings;
use pmig_wire::thread::Restart;
use pmig_wire::thread::RestartKind;
use pmig_wire::timer::cpu_clock_id;
use pmig_wire::timer::CPU_CLOCK_OF_THREAD;
use zerocopy::FromZeros;

const KINDS: usize = RestartKind::ALL.len() + 1;

/// By kind: the address of the function, 0 while unknown.
static FUNCTIONS: [Atomic<usize>; KINDS] = [const { Atomic::new(0) }; KINDS];

fn slot(kind: RestartKind) -> Option<&'static Atomic<usize>> {
    FUNCTIONS.get(kind as usize)
}

fn function(block: &bindings::restart_block) -> usize {
    block.fn_.map_or(0, |function| function as usize)
}

/// Returns the kind of restart block that the system call of `task`, the current task, has set up.
pub(super) fn of_call(task: &Task) -> RestartKind {
    let regs = call::registers();
    // A seccomp listener can make any system call return any value.
    if regs.ax as i64 != -call::ERESTART_RESTARTBLOCK || seccomp::has_listener(task) {
        return RestartKind::None;
    }
    let clock = u32::try_from(regs.di as i32);
    match (u32::try_from(regs.orig_ax), clock) {
        (Ok(bindings::__NR_poll), _) => RestartKind::Poll,
        (Ok(bindings::__NR_futex), _) => RestartKind::Futex,
        (Ok(bindings::__NR_clock_nanosleep), Ok(bindings::CLOCK_MONOTONIC)) => {
            RestartKind::Nanosleep
        }
        // Negative clock IDs are the CPU clocks of a process or thread.
        (Ok(bindings::__NR_clock_nanosleep), Err(_) | Ok(bindings::CLOCK_PROCESS_CPUTIME_ID)) => {
            RestartKind::CpuSleep
        }
        _ => RestartKind::None,
    }
}

/// Records the restart function of a frozen thread. Its system call must be of this kind, because the function is later
/// called with that kind's union member, filled in by a peer. A recorded function never changes.
pub(crate) fn learn(held: &FrozenTask<'_>, kind: RestartKind) -> Result {
    let address = function(&read_once!(held.task().raw(), restart_block));
    let is_of_kind = match kind {
        // SAFETY: The idle task makes no system call, so its block keeps `do_no_restart_syscall()` (init/init_task.c).
        RestartKind::None => address == function(&unsafe { bindings::init_task.restart_block }),
        kind => held.interrupted() == Some(kind),
    };
    if address == 0 || !is_of_kind {
        return Err(EINVAL);
    }
    let slot = slot(kind).ok_or(EINVAL)?;
    match slot.cmpxchg(0, address, Full) {
        Err(known) if known != address => Err(EINVAL),
        _ => Ok(()),
    }
}

/// Returns a bit mask of the kinds that have been probed.
pub(crate) fn known() -> u32 {
    let mut bits = 0;
    for kind in RestartKind::ALL {
        if slot(kind).is_some_and(|slot| slot.load(Acquire) != 0) {
            bits |= 1 << (kind as u32);
        }
    }
    bits
}

/// Returns the kind of a restart block, if its function has been probed.
fn kind_of(block: &bindings::restart_block) -> Option<RestartKind> {
    let address = function(block);
    let is_it = |kind: &RestartKind| slot(*kind).is_some_and(|slot| slot.load(Acquire) == address);
    RestartKind::ALL.into_iter().find(is_it)
}

fn nanoseconds(time: &bindings::timespec64) -> i64 {
    time.tv_sec
        .saturating_mul(NANOSECONDS)
        .saturating_add(time.tv_nsec as i64)
}

/// Returns the expiry time in the current task's restart block, in `CLOCK_MONOTONIC` nanoseconds. Returns `None` if
/// there is no timeout, or if it is on an unrelated clock.
pub(super) fn ends(task: &Task) -> Option<i64> {
    let block = &read_once!(task.raw(), restart_block);
    // SAFETY: The function says which member of the union is in use; all are plain words.
    unsafe {
        match kind_of(block)? {
            RestartKind::None | RestartKind::CpuSleep => None,
            RestartKind::Nanosleep => {
                let sleep = &block.__bindgen_anon_1.nanosleep;
                let ahead = time::boottime().saturating_sub(time::monotonic());
                match sleep.clockid as u32 {
                    bindings::CLOCK_MONOTONIC => Some(ktime(sleep.expires)),
                    bindings::CLOCK_BOOTTIME => Some(ktime(sleep.expires).saturating_sub(ahead)),
                    _ => None,
                }
            }
            RestartKind::Futex => {
                let futex = &block.__bindgen_anon_1.futex;
                (futex.flags & FUTEX_REALTIME == 0).then_some(ktime(futex.time))
            }
            RestartKind::Poll => {
                let poll = &block.__bindgen_anon_1.poll;
                (poll.has_timeout != 0).then_some(nanoseconds(&poll_end(poll)))
            }
        }
    }
}

/// Returns the number of the system call that the current task continued through `restart_syscall()`. Its arguments are
/// still in the registers; the first, a clock ID or an address, tells `clock_nanosleep` from `nanosleep`.
pub(super) fn original(regs: &bindings::pt_regs) -> Option<u32> {
    const CLOCKS: usize = 32;
    // SAFETY: The current task lives, and its restart block is its own.
    let block = unsafe { &(*bindings::get_current()).restart_block };
    Some(match kind_of(block)? {
        RestartKind::Poll => bindings::__NR_poll,
        RestartKind::Futex => bindings::__NR_futex,
        RestartKind::Nanosleep | RestartKind::CpuSleep if regs.di < CLOCKS => {
            bindings::__NR_clock_nanosleep
        }
        RestartKind::Nanosleep => bindings::__NR_nanosleep,
        RestartKind::None | RestartKind::CpuSleep => return None,
    })
}

/// Returns the offset of `clock` in the time namespace of `task`.
fn view(task: &Task, clock: u32) -> i64 {
    let (monotonic, boottime) = task.clock_offsets();
    match clock {
        bindings::CLOCK_MONOTONIC => monotonic,
        bindings::CLOCK_BOOTTIME => boottime,
        _ => 0,
    }
}

/// `FLAGS_CLOCKRT` of kernel/futex/futex.h: the timeout is on `CLOCK_REALTIME`.
const FUTEX_REALTIME: u32 = 0x20;

fn futex_clock(flags: u32) -> u32 {
    if flags & FUTEX_REALTIME != 0 {
        bindings::CLOCK_REALTIME
    } else {
        bindings::CLOCK_MONOTONIC
    }
}

const NANOSECONDS: i64 = 1_000_000_000;

/// Returns whether a CPU clock is that of the task's own process or one of its threads. Other processes may not migrate
/// with it.
fn is_own(task: &Task, clock: u32) -> bool {
    let id = cpu_clock_id(clock);
    clock & CPU_CLOCK_OF_THREAD != 0 || id == 0 || id == task.inmost_tgid()
}

/// Returns the restart block of a frozen thread. Returns `None` if its function was not probed, or if it sleeps on the
/// CPU clock of another process.
pub(crate) fn get(held: &FrozenTask<'_>) -> Option<Restart> {
    let task = held.task();
    let block = &read_once!(task.raw(), restart_block);
    let kind = kind_of(block)?;
    let mut restart = Restart::new_zeroed();
    restart.tid.set(task.own_tid());
    restart.kind.set(kind as u32);
    // SAFETY: The function says which member of the union is in use; all are plain words.
    unsafe {
        match kind {
            RestartKind::None => {}
            RestartKind::Nanosleep | RestartKind::CpuSleep => {
                let sleep = &block.__bindgen_anon_1.nanosleep;
                let clock = sleep.clockid as u32;
                if kind == RestartKind::CpuSleep && !is_own(task, clock) {
                    return None;
                }
                restart.selector.set(clock);
                restart.argument.set(sleep.type_);
                restart
                    .expires
                    .set(ktime(sleep.expires).saturating_add(view(task, clock)));
                restart.address.set(sleep.__bindgen_anon_1.rmtp as u64);
            }
            RestartKind::Futex => {
                let futex = &block.__bindgen_anon_1.futex;
                let offset = view(task, futex_clock(futex.flags));
                restart.selector.set(futex.flags);
                restart.argument.set(futex.val);
                restart.bitset.set(futex.bitset);
                restart
                    .expires
                    .set(ktime(futex.time).saturating_add(offset));
                restart.address.set(futex.uaddr as u64);
            }
            RestartKind::Poll => {
                let poll = &block.__bindgen_anon_1.poll;
                let end = nanoseconds(&poll_end(poll));
                restart.selector.set(u32::from(poll.has_timeout != 0));
                restart.argument.set(poll.nfds as u32);
                restart
                    .expires
                    .set(end.saturating_add(view(task, bindings::CLOCK_MONOTONIC)));
                restart.address.set(poll.ufds as u64);
            }
        }
    }
    Some(restart)
}

/// Sets the restart block of a parked thread. The record must have passed [`pmig_core::validate::restart`].
pub(crate) fn set(held: &FrozenTask<'_>, restart: &Restart) -> Result {
    let kind = RestartKind::from_wire(restart.kind.get()).ok_or(EINVAL)?;
    let address = slot(kind).ok_or(EINVAL)?.load(Acquire);
    let task = held.task();
    if address == 0 {
        return Err(EINVAL);
    }
    // SAFETY: The address was read from a restart block of this kernel, so it is a function of that type.
    let function = unsafe {
        core::mem::transmute::<
            usize,
            unsafe extern "C" fn(*mut bindings::restart_block) -> kernel::ffi::c_long,
        >(address)
    };
    // After a reboot it may precede the boot, and an hrtimer takes a negative expiry for `KTIME_MAX` (`ktime_add_safe()`).
    let expires = |clock| {
        restart
            .expires
            .get()
            .saturating_sub(view(task, clock))
            .max(0)
    };
    let details = match kind {
        RestartKind::None => bindings::restart_block__bindgen_ty_1::default(),
        RestartKind::Nanosleep | RestartKind::CpuSleep => {
            let clock = restart.selector.get();
            bindings::restart_block__bindgen_ty_1 {
                nanosleep: bindings::restart_block__bindgen_ty_1__bindgen_ty_2 {
                    clockid: clock as i32,
                    type_: restart.argument.get(),
                    expires: expiry(expires(clock)),
                    __bindgen_anon_1:
                        bindings::restart_block__bindgen_ty_1__bindgen_ty_2__bindgen_ty_1 {
                            rmtp: restart.address.get() as usize as *mut _,
                        },
                },
            }
        }
        RestartKind::Futex => {
            let flags = restart.selector.get();
            bindings::restart_block__bindgen_ty_1 {
                futex: bindings::restart_block__bindgen_ty_1__bindgen_ty_1 {
                    uaddr: restart.address.get() as usize as *mut _,
                    val: restart.argument.get(),
                    flags,
                    bitset: restart.bitset.get(),
                    time: expiry(expires(futex_clock(flags))),
                    uaddr2: core::ptr::null_mut(),
                },
            }
        }
        RestartKind::Poll => {
            let end = expires(bindings::CLOCK_MONOTONIC);
            bindings::restart_block__bindgen_ty_1 {
                poll: bindings::restart_block__bindgen_ty_1__bindgen_ty_3 {
                    ufds: restart.address.get() as usize as *mut _,
                    nfds: i32::try_from(restart.argument.get()).map_err(|_| EINVAL)?,
                    has_timeout: i32::from(restart.selector.get() != 0),
                    ..poll_until(bindings::timespec64 {
                        tv_sec: end / NANOSECONDS,
                        tv_nsec: (end % NANOSECONDS) as isize,
                    })
                },
            }
        }
    };
    let block = bindings::restart_block {
        arch_data: 0,
        fn_: Some(function),
        __bindgen_anon_1: details,
    };
    // SAFETY: The task is held: nobody else touches its restart block.
    unsafe { (*task.as_ptr()).restart_block = block };
    Ok(())
}
