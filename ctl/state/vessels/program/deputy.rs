// SPDX-License-Identifier: GPL-2.0
//! The init of a deputy container. It needs no file of the container, and the module has blocked all its signals.

use crate::abi::DEPUTY_NAME;
use crate::abi::NO_CONTAINER;
use crate::spawn::name;
use crate::sys;
use crate::sys::syscall;
use core::ptr;

/// The exit status if it is stopped after the relay has closed the socket without sending one.
const LOST: u64 = 255;
const SIGINT: u8 = 2;
const SIGTERM: u8 = 15;

/// Reads the container's stop signal from `socket`, as one byte.
/// Then writes the number of each signal to it, and exits with the next byte that comes from it. If none does, the container
/// may still run, so it stays until it is told to stop. With [`NO_CONTAINER`] for the stop signal, it exits then.
pub fn serve(socket: u64) -> ! {
    const READABLE: u64 = 1 << 32;
    let all = u64::MAX;
    let mut info = core::mem::MaybeUninit::<[u8; 128]>::uninit();
    let info = info.as_mut_ptr() as u64;
    // SAFETY: the calls change only this process. `info` has room for a `signalfd_siginfo`, and is read only after a byte
    // was stored in it.
    unsafe {
        name(DEPUTY_NAME);
        syscall(sys::DUP2, [socket, 0, 0, 0, 0, 0]);
        syscall(sys::CLOSE_RANGE, [1, u32::MAX.into(), 0, 0, 0, 0]);
        let signals = syscall(
            sys::SIGNALFD4,
            [-1i64 as u64, ptr::addr_of!(all) as u64, 8, 0, 0, 0],
        ) as u32;
        let mut stop = SIGTERM;
        syscall(sys::READ, [0, ptr::addr_of_mut!(stop) as u64, 1, 0, 0, 0]);
        let stops = |signal| signal == stop || matches!(signal, SIGINT | SIGTERM);
        loop {
            // Each is a `struct pollfd`.
            let mut files = [READABLE, READABLE | u64::from(signals)];
            syscall(
                sys::POLL,
                [files.as_mut_ptr() as u64, 2, -1i64 as u64, 0, 0, 0],
            );
            if files[0] >> 48 != 0 {
                if syscall(sys::READ, [0, info, 1, 0, 0, 0]) == 1 {
                    sys::exit((info as *const u8).read_volatile().into());
                }
                while stop != NO_CONTAINER
                    && syscall(sys::READ, [signals.into(), info, 128, 0, 0, 0]) > 0
                    && !stops((info as *const u8).read_volatile())
                {}
                sys::exit(LOST);
            }
            if files[1] >> 48 != 0 && syscall(sys::READ, [signals.into(), info, 128, 0, 0, 0]) > 0 {
                syscall(sys::WRITE, [0, info, 1, 0, 0, 0]);
            }
        }
    }
}
