// SPDX-License-Identifier: GPL-2.0
//! Creates the namespaces and the vessel process, and relocates the vessel into its stub.
//!
//! | process | role | exits |
//! |---|---|---|
//! | spawner | the agent's child | when the agent tells it to, or kills its child when the agent is gone |
//! | init | PID 1 of a new PID namespace, unless the vessel is; named `pmig-init` | when its last child has exited |
//! | vessel | becomes the migrated process | - |
//!
//! systemd learns how the main process of a service ends only if it is its parent. An orphan goes to the init of its parent's PID
//! namespace, not of its own (`find_child_reaper()`, kernel/exit.c). So for a [`Header::outer_child`] the spawner forks the vessel
//! too, from which `CLONE_PARENT` leads to that process. The init then outlives it.

use crate::abi::step;
use crate::abi::Header;
use crate::abi::Slot;
use crate::abi::FAILED;
use crate::abi::INTO_CGROUP;
use crate::abi::IS_INIT;
use crate::abi::KEEP;
use crate::abi::MAGIC;
use crate::abi::MOUNTS;
use crate::abi::PAGE;
use crate::abi::PID_NAMESPACE;
use crate::abi::READY;
use crate::abi::RECALLED;
use crate::abi::RELEASE;
use crate::abi::TERMINALS;
use crate::abi::TIME_NAMESPACE;
use crate::deputy;
use crate::server;
use crate::sys;
use crate::sys::syscall;
use core::arch::asm;
use core::ptr;
use core::sync::atomic::Ordering;

const CLONE_NEWTIME: u64 = 0x80;
const CLONE_NEWNS: u64 = 0x2_0000;
const CLONE_NEWPID: u64 = 0x2000_0000;
const CLONE_INTO_CGROUP: u64 = 0x2_0000_0000;
const SIGKILL: u64 = 9;
const SIGCHLD: u64 = 17;
const O_WRONLY: u64 = 1;
/// `__WALL`
const WALL: u64 = 0x4000_0000;
/// The end of the user address space with 4-level page tables.
const ADDRESS_END: u64 = 0x7fff_ffff_f000;

/// `struct clone_args` of the kernel.
#[repr(C)]
struct CloneArguments {
    flags: u64,
    pidfd: u64,
    child_tid: u64,
    parent_tid: u64,
    exit_signal: u64,
    stack: u64,
    stack_size: u64,
    tls: u64,
    set_tid: u64,
    set_tid_size: u64,
    cgroup: u64,
}

/// The entry point of the program.
///
/// # Safety
///
/// Called once, by `_start`, with the stack pointer of the exec.
pub unsafe extern "C" fn start(stack: *const u64) -> ! {
    // SAFETY: reads what the kernel has put on the stack, and maps new memory.
    let header = unsafe {
        let file = named_descriptor(stack);
        let page = map_control(PAGE, file);
        let size = (*page).control_size;
        if (*page).magic != MAGIC {
            give_up(file.is_some(), 3);
        }
        map_control(size, file)
    };
    // SAFETY: the agent filled the header, and it stays mapped.
    unsafe { run(header) }
}

/// Returns the number in the first environment variable, if there is one.
///
/// # Safety
///
/// `stack` points to `argc`, which `argv` and `envp` follow.
unsafe fn named_descriptor(stack: *const u64) -> Option<u64> {
    // SAFETY: guaranteed by the caller; both vectors and each string end with a zero.
    unsafe {
        let mut next = *stack.add((*stack as usize).wrapping_add(2)) as *const u8;
        if next.is_null() {
            return None;
        }
        let mut number = 0u64;
        while let byte @ 1.. = next.read_volatile() {
            if byte.is_ascii_digit() {
                number = number.wrapping_mul(10).wrapping_add((byte & 15).into());
            }
            next = next.add(1);
        }
        Some(number)
    }
}

/// Exits, or in a recalled deputy, for which a parent waits, lets the module make it a deputy again.
fn give_up(is_recalled: bool, status: u64) -> ! {
    if !is_recalled {
        sys::exit(status);
    }
    loop {
        // SAFETY: it only waits.
        unsafe { syscall(sys::PAUSE, [0; 6]) };
    }
}

/// Maps the first `size` bytes of the shared memory. The init of a deputy container has a socket instead.
///
/// # Safety
///
/// `file`, or else descriptor 0, is the shared memory.
unsafe fn map_control(size: u64, file: Option<u64>) -> *mut Header {
    let arguments = [0, size, sys::PROT_RW, sys::MAP_SHARED, file.unwrap_or(0), 0];
    // SAFETY: a new mapping.
    let address = unsafe { syscall(sys::MMAP, arguments) };
    if let Some(socket) = file.filter(|_| address == -sys::ENODEV) {
        deputy::serve(socket);
    }
    if (-4095..0).contains(&address) {
        give_up(file.is_some(), 2);
    }
    address as *mut Header
}

/// Reports a failure to the agent and exits.
fn fail(header: &Header, step: u32, result: i64) -> ! {
    header.failed_step.store(step, Ordering::Relaxed);
    header.errno.store((-result) as u32, Ordering::Relaxed);
    header.state.store(FAILED, Ordering::Release);
    sys::wake(&header.state);
    give_up(header.flags & RECALLED != 0, 1)
}

fn check(header: &Header, step: u32, result: i64) -> i64 {
    if (-4095..0).contains(&result) {
        fail(header, step, result);
    }
    result
}

/// Creates the namespaces and forks. The parent becomes the spawner.
///
/// # Safety
///
/// `raw` points to a mapping of the whole shared memory.
unsafe fn run(raw: *mut Header) -> ! {
    // SAFETY: guaranteed by the caller; both sides write only the atomic fields from now on.
    let header = unsafe { &*raw };
    // SAFETY: the system calls affect only this process and its future children; the buffers are in the header.
    unsafe {
        let is_recalled = header.flags & RECALLED != 0;
        if !is_recalled {
            // Killing the agent's process group must not kill the process that cleans up after it.
            check(header, step::SESSION, syscall(sys::SETSID, [0; 6]));
        }
        if header.flags & TIME_NAMESPACE != 0 {
            let result = syscall(sys::UNSHARE, [CLONE_NEWTIME, 0, 0, 0, 0, 0]);
            check(header, step::TIME_NAMESPACE, result);
            let file = open_in_procfs(is_recalled, c"self/timens_offsets", O_WRONLY);
            check(header, step::CLOCK_OFFSETS, file);
            let text = header.clock_offsets.as_ptr() as u64;
            let length = header.clock_offsets_length.into();
            let result = syscall(sys::WRITE, [file as u64, text, length, 0, 0, 0]);
            check(header, step::CLOCK_OFFSETS, result);
            syscall(sys::CLOSE, [file as u64, 0, 0, 0, 0, 0]);
        }
        if is_recalled {
            recalled(raw);
        }
        if header.flags & MOUNTS != 0 {
            let result = syscall(sys::SETNS, [2, CLONE_NEWNS, 0, 0, 0, 0]);
            check(header, step::ENTER_MOUNTS, result);
        }
        let inside = header.flags & PID_NAMESPACE != 0;
        if inside {
            let result = syscall(sys::UNSHARE, [CLONE_NEWPID | CLONE_NEWNS, 0, 0, 0, 0, 0]);
            check(header, step::PID_NAMESPACE, result);
        }
        let child = clone(header, true, !inside);
        check(header, step::CLONE, child);
        if child == 0 {
            if inside {
                init(raw);
            }
            vessel(raw);
        }
        let mut first = child;
        if header.outer_child != 0 {
            first = clone(header, true, true);
            if first == 0 {
                mount_namespace(header);
                vessel(raw);
            }
            if first < 0 {
                syscall(sys::KILL, [child as u64, SIGKILL, 0, 0, 0, 0]);
                fail(header, step::CLONE_INSIDE, first);
            }
            ignore_children();
        }
        header.child.store(first as u32, Ordering::Release);
        spawner(header, child)
    }
}

/// Becomes the vessel without a fork.
///
/// # Safety
///
/// As [`run`].
unsafe fn recalled(raw: *mut Header) -> ! {
    const PR_SET_CHILD_SUBREAPER: u64 = 36;
    // SAFETY: guaranteed by the caller; the path is NUL-terminated.
    unsafe {
        let header = &*raw;
        if header.flags & TIME_NAMESPACE != 0 {
            let file = open_in_procfs(true, c"self/ns/time_for_children", 0);
            let result = syscall(sys::SETNS, [file as u64, CLONE_NEWTIME, 0, 0, 0, 0]);
            check(header, step::TIME_NAMESPACE, result);
        }
        // It must not adopt the orphans of the tree.
        syscall(sys::PRCTL, [PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0, 0]);
        // The module has killed the deputy's children.
        while syscall(sys::WAIT4, [-1i64 as u64, 0, WALL, 0, 0, 0]) != -sys::ECHILD {}
        vessel(raw)
    }
}

/// Opens a path below `/proc`, or in a procfs that `is_new`: the mounts of a container may be its user's choice.
///
/// # Safety
///
/// Opens descriptors.
unsafe fn open_in_procfs(is_new: bool, path: &core::ffi::CStr, flags: u64) -> i64 {
    const FSCONFIG_CMD_CREATE: u64 = 6;
    // SAFETY: the strings are NUL-terminated. A failure of one call makes the next one fail.
    unsafe {
        let root = if is_new {
            let context = syscall(sys::FSOPEN, [c"proc".as_ptr() as u64, 0, 0, 0, 0, 0]) as u64;
            syscall(sys::FSCONFIG, [context, FSCONFIG_CMD_CREATE, 0, 0, 0, 0]);
            syscall(sys::FSMOUNT, [context, 0, 0, 0, 0, 0])
        } else {
            syscall(sys::OPEN, [c"/proc".as_ptr() as u64, 0, 0, 0, 0, 0])
        };
        if root < 0 {
            return root;
        }
        let file = syscall(
            sys::OPENAT,
            [root as u64, path.as_ptr() as u64, flags, 0, 0, 0],
        );
        syscall(sys::CLOSE, [root as u64, 0, 0, 0, 0, 0]);
        file
    }
}

/// Forks with `clone3`. The first vessel gets [`Header::pid`] if it can.
///
/// # Safety
///
/// Returns twice.
#[inline(always)]
unsafe fn clone(header: &Header, into_cgroup: bool, is_helper: bool) -> i64 {
    let into_cgroup = into_cgroup && header.flags & INTO_CGROUP != 0;
    let mut arguments = CloneArguments {
        flags: if into_cgroup { CLONE_INTO_CGROUP } else { 0 },
        pidfd: 0,
        child_tid: 0,
        parent_tid: 0,
        // That init must stay a zombie, though the spawner ignores `SIGCHLD`.
        exit_signal: if is_helper || header.outer_child == 0 {
            SIGCHLD
        } else {
            0
        },
        stack: 0,
        stack_size: 0,
        tls: 0,
        set_tid: 0,
        set_tid_size: 0,
        cgroup: into_cgroup.into(),
    };
    // SAFETY: the child gets a copy of the stack and continues from here.
    unsafe {
        let size = size_of::<CloneArguments>() as u64;
        if is_helper && header.pid != 0 {
            (arguments.set_tid, arguments.set_tid_size) = (ptr::addr_of!(header.pid) as u64, 1);
            let child = syscall(
                sys::CLONE3,
                [ptr::addr_of!(arguments) as u64, size, 0, 0, 0, 0],
            );
            if child >= 0 {
                return child;
            }
            (arguments.set_tid, arguments.set_tid_size) = (0, 0);
        }
        syscall(
            sys::CLONE3,
            [ptr::addr_of!(arguments) as u64, size, 0, 0, 0, 0],
        )
    }
}

/// Waits until the agent releases or discards the child. Until then the child is killed if the agent dies.
fn spawner(header: &Header, child: i64) -> ! {
    let tenth = [0, 100_000_000];
    // SAFETY: a new descriptor.
    let agent = unsafe { syscall(sys::PIDFD_OPEN, [header.agent.into(), 0, 0, 0, 0, 0]) };
    // A proxy's process group has the restore helper, whose `setfsuid` clears its parent-death signal (`commit_creds()`).
    let kill = || {
        for target in [child, child.wrapping_neg()] {
            // SAFETY: the child has not been reaped, so its PID names no other process or process group.
            unsafe { syscall(sys::KILL, [target as u64, SIGKILL, 0, 0, 0, 0]) };
        }
    };
    loop {
        match header.release.load(Ordering::Acquire) {
            KEEP => {}
            RELEASE => sys::exit(0),
            // SAFETY: no pointer is passed. Reaping the child frees its PID.
            _ => unsafe {
                kill();
                syscall(sys::WAIT4, [child as u64, 0, WALL, 0, 0, 0]);
                sys::exit(0);
            },
        }
        // SAFETY: the timeout is on the stack.
        unsafe {
            if has_exited(agent, 0) {
                kill();
                sys::exit(1);
            }
            sys::wait(&header.release, KEEP, &tenth);
        }
    }
}

/// Returns whether the process behind a pidfd exits within the timeout of `poll`. A failed `pidfd_open` counts as exited.
fn has_exited(process: i64, timeout_ms: i64) -> bool {
    const READABLE: u64 = 1 << 32;
    // `struct pollfd`
    let pollfd = process as u32 as u64 | READABLE;
    // SAFETY: the structure lives on the stack.
    process < 0
        || unsafe {
            syscall(
                sys::POLL,
                [ptr::addr_of!(pollfd) as u64, 1, timeout_ms as u64, 0, 0, 0],
            )
        } > 0
}

/// Has the kernel reap the children of this process.
fn ignore_children() {
    const SIG_IGN: u64 = 1;
    let action = [SIG_IGN, 0, 0, 0];
    // SAFETY: the structure is on the stack.
    unsafe {
        syscall(
            sys::RT_SIGACTION,
            [SIGCHLD, ptr::addr_of!(action) as u64, 0, 8, 0, 0],
        )
    };
}

/// Mounts the file systems that belong to the caller's new PID namespace.
///
/// # Safety
///
/// The caller is in a mount namespace of its own.
unsafe fn mount_namespace(header: &Header) {
    const MS_NOSUID_NODEV_NOEXEC: u64 = 2 | 4 | 8;
    const MS_NOSUID_NOEXEC: u64 = 2 | 8;
    const MS_REC_SLAVE: u64 = 0x4000 | (1 << 19);
    // SAFETY: guaranteed by the caller; the calls change only this process and its namespaces.
    unsafe {
        // The host's mounts and unmounts must propagate into this namespace, but not back.
        let root = c"/".as_ptr() as u64;
        let none = c"none".as_ptr() as u64;
        check(
            header,
            step::MOUNT,
            syscall(sys::MOUNT, [none, root, 0, MS_REC_SLAVE, 0, 0]),
        );
        let proc = c"proc".as_ptr() as u64;
        let place = c"/proc".as_ptr() as u64;
        let flags = MS_NOSUID_NODEV_NOEXEC;
        check(
            header,
            step::MOUNT,
            syscall(sys::MOUNT, [proc, place, proc, flags, 0, 0]),
        );
        if header.flags & TERMINALS != 0 {
            // In a new devpts instance all pty numbers are free (fs/devpts/inode.c).
            let devpts = c"devpts".as_ptr() as u64;
            let place = c"/dev/pts".as_ptr() as u64;
            let options = c"ptmxmode=0666,mode=620,gid=5".as_ptr() as u64;
            check(
                header,
                step::TERMINALS,
                syscall(
                    sys::MOUNT,
                    [devpts, place, devpts, MS_NOSUID_NOEXEC, options, 0],
                ),
            );
        }
    }
}

/// Runs as PID 1 of a namespace: becomes the vessel, or else only reaps children.
///
/// # Safety
///
/// As [`run`].
unsafe fn init(raw: *mut Header) -> ! {
    // SAFETY: guaranteed by the caller; the calls change only this process and its namespaces.
    unsafe {
        let header = &*raw;
        let outer_child = header.outer_child;
        if outer_child == 0 {
            mount_namespace(header);
        }
        if header.flags & IS_INIT != 0 {
            vessel(raw);
        }
        reset_signals(header.ignored);
        name(c"pmig-init");
        check(header, step::SESSION, syscall(sys::SETSID, [0; 6]));
        if outer_child == 0 && check(header, step::CLONE_INSIDE, clone(header, false, true)) == 0 {
            vessel(raw);
        }
        ignore_children();
        syscall(sys::CLOSE_RANGE, [0, u32::MAX.into(), 0, 0, 0, 0]);
        while outer_child != 0 && header.release.load(Ordering::Acquire) == KEEP {
            sys::wait(&header.release, KEEP, ptr::null());
        }
        syscall(sys::MUNMAP, [raw as u64, header.control_size, 0, 0, 0, 0]);
        if outer_child != 0 {
            let process = syscall(sys::PIDFD_OPEN, [outer_child.into(), 0, 0, 0, 0, 0]);
            while !has_exited(process, -1) {}
        }
        loop {
            let any = -1i64 as u64;
            if syscall(sys::WAIT4, [any, 0, WALL, 0, 0, 0]) == -sys::ECHILD {
                sys::exit(0);
            }
        }
    }
}

/// Sets the name of the calling thread.
///
/// # Safety
///
/// No requirements beyond those of the system call.
pub unsafe fn name(name: &core::ffi::CStr) {
    const PR_SET_NAME: u64 = 15;
    // SAFETY: the name is NUL-terminated.
    unsafe { syscall(sys::PRCTL, [PR_SET_NAME, name.as_ptr() as u64, 0, 0, 0, 0]) };
}

/// Blocks all signals and resets the `ignored` ones to `SIG_DFL`. `execve` has reset the others.
///
/// # Safety
///
/// No requirements beyond those of the system calls.
unsafe fn reset_signals(ignored: u64) {
    const SIG_SETMASK: u64 = 2;
    let all = u64::MAX;
    let default = [0u64; 4];
    // SAFETY: both structures are on the stack. `rt_sigaction` fails harmlessly for SIGKILL and SIGSTOP.
    unsafe {
        syscall(
            sys::RT_SIGPROCMASK,
            [SIG_SETMASK, ptr::addr_of!(all) as u64, 0, 8, 0, 0],
        );
        let mut signal = 1;
        while signal <= 64 {
            if ignored >> (signal - 1) & 1 != 0 {
                syscall(
                    sys::RT_SIGACTION,
                    [signal, default.as_ptr() as u64, 0, 8, 0, 0],
                );
            }
            signal += 1;
        }
    }
}

/// Moves the code and the shared memory into the stub, and continues there.
///
/// # Safety
///
/// As [`run`].
unsafe fn vessel(raw: *mut Header) -> ! {
    const MREMAP_MAYMOVE_FIXED: u64 = 1 | 2;
    // SAFETY: guaranteed by the caller. The stub is reserved without replacing anything, so what runs now stays intact.
    unsafe {
        let header = &*raw;
        reset_signals(header.ignored);
        name(c"pmig-vessel");
        // An init stays in a session from outside its namespace until it calls `setsid` itself.
        if header.flags & (IS_INIT | RECALLED) == 0 {
            check(header, step::SESSION, syscall(sys::SETSID, [0; 6]));
        }
        let stub = header.stub_start;
        let (code_size, control_size) = (header.code_size, header.control_size);
        let flags =
            sys::MAP_PRIVATE | sys::MAP_ANONYMOUS | sys::MAP_NORESERVE | sys::MAP_FIXED_NOREPLACE;
        let whole = code_size.wrapping_add(control_size);
        let none = -1i64 as u64;
        let result = syscall(sys::MMAP, [stub, whole, sys::PROT_NONE, flags, none, 0]);
        check(header, step::STUB, result);
        let result = syscall(sys::MPROTECT, [stub, code_size, sys::PROT_RW, 0, 0, 0]);
        check(header, step::STUB, result);
        let (base, entry): (u64, u64);
        asm!("lea {}, [rip + __ehdr_start]", out(reg) base, options(nomem, nostack, preserves_flags));
        asm!("lea {}, [rip + {}]", out(reg) entry, sym stub_entry, options(nomem, nostack, preserves_flags));
        ptr::copy_nonoverlapping(base as *const u8, stub as *mut u8, code_size as usize);
        let result = syscall(sys::MPROTECT, [stub, code_size, sys::PROT_RX, 0, 0, 0]);
        check(header, step::STUB, result);
        syscall(sys::CLOSE_RANGE, [0, u32::MAX.into(), 0, 0, 0, 0]);
        let place = stub.wrapping_add(code_size);
        let arguments = [
            raw as u64,
            control_size,
            control_size,
            MREMAP_MAYMOVE_FIXED,
            place,
            0,
        ];
        check(header, step::MOVE, syscall(sys::MREMAP, arguments));
        let slot = place.wrapping_add(PAGE);
        asm!(
            "mov rsp, {stack}",
            "xor ebp, ebp",
            "call {entry}",
            "ud2",
            stack = in(reg) slot.wrapping_add(PAGE),
            entry = in(reg) stub.wrapping_add(entry.wrapping_sub(base)),
            in("rdi") place,
            options(noreturn)
        );
    }
}

/// The entry point in the stub: unmaps everything else and serves the first slot.
///
/// # Safety
///
/// Runs in the stub on the stack of the first slot; `raw` is the header in the stub.
unsafe extern "C" fn stub_entry(raw: *mut Header) -> ! {
    // SAFETY: nothing outside the stub is used any more.
    unsafe {
        let header = &*raw;
        let stub = header.stub_start;
        let end = (raw as u64).wrapping_add(header.control_size);
        syscall(sys::MUNMAP, [0, stub, 0, 0, 0, 0]);
        syscall(
            sys::MUNMAP,
            [end, ADDRESS_END.wrapping_sub(end), 0, 0, 0, 0],
        );
        header.state.store(READY, Ordering::Release);
        sys::wake(&header.state);
        server::serve((raw as u64).wrapping_add(PAGE) as *mut Slot)
    }
}
