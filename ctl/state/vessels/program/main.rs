// SPDX-License-Identifier: GPL-2.0
//! The vessel: a minimal process that the module turns into the migrated one.
//!
//! The agent starts this program with the shared memory ([`abi`]) as descriptor 0; in a deputy that the module has recalled,
//! the only environment variable has its number. It creates the namespaces that the
//! process needs, and then the process itself with the required PID ([`spawn`]). That process copies this code to an
//! address range that the migrated program does not use, unmaps everything else, closes all descriptors, and then
//! executes the system call lists that the agent submits ([`server`]).
//!
//! There is no libc: nothing may register rseq areas or robust lists, use thread-local storage, or collide with the
//! mappings to be restored. The code runs from a copy, so it must have no relocations and no writable data; the build
//! rejects a program that needs relocations.
#![no_std]
#![no_main]

#[allow(dead_code, reason = "the agent uses the rest")]
mod abi;
mod deputy;
mod server;
mod spawn;
mod sys;

use core::arch::global_asm;

// Passes the initial stack pointer, and aligns the stack.
global_asm!(
    ".globl _start",
    "_start:",
    "xor ebp, ebp",
    "mov rdi, rsp",
    "and rsp, -16",
    "call {start}",
    "ud2",
    start = sym spawn::start,
);

#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    sys::exit(101)
}
