// SPDX-License-Identifier: GPL-2.0

//! Turns the frozen copy of a migrated process into its deputy, by making one of its threads call `execveat()`. The
//! same mechanism turns a deputy into a vessel, and that vessel back into a deputy.
//!
//! `kernel_execve()` is not exported. So the thread gets a trampoline in a new mapping, and returns to user mode there.
//! The kernel's own exec then kills the other threads and frees the memory, and keeps the PID, parent, process group,
//! session, cgroup and credentials. No instruction of the program runs again: if the exec fails, the process exits.

use super::call;
use super::cred;
use super::file::FileRef;
use super::identity::Identity;
use super::seccomp;
use super::task::Flag;
use super::task::Task;
use crate::kx::base::references::Credential;
use crate::kx::compat::ARef;
use crate::kx::prelude::*;
use crate::sys;
use core::ptr;
use kernel::bindings;
use kernel::error::from_err_ptr;
use kernel::error::to_result;
use pmig_wire::netlink::DEPUTY_VARIABLE;
use pmig_wire::netlink::MAX_ARGUMENTS;

/// The trampoline. It ends with the empty path for `AT_EMPTY_PATH`.
#[rustfmt::skip]
const CODE: [u8; 24] = [
    0xb8, 0x42, 0x01, 0x00, 0x00, // mov $__NR_execveat, %eax
    0x0f, 0x05,                   // syscall
    0xbf, 0x7e, 0x00, 0x00, 0x00, // mov $126, %edi
    0xb8, 0xe7, 0x00, 0x00, 0x00, // mov $__NR_exit_group, %eax
    0x0f, 0x05,                   // syscall
    0x0f, 0x0b,                   // ud2
    0, 0, 0,
];
const _: () = assert!(bindings::__NR_execveat == 0x142 && bindings::__NR_exit_group == 0xe7);
/// The trampoline of a vessel, which the end of its session turns back into the deputy.
#[rustfmt::skip]
const PATIENT_CODE: [u8; CODE.len()] = [
    0xb8, 0x42, 0x01, 0x00, 0x00, // mov $__NR_execveat, %eax
    0x0f, 0x05,                   // syscall
    0xb8, 0x22, 0x00, 0x00, 0x00, // 1: mov $__NR_pause, %eax
    0x0f, 0x05,                   // syscall
    0xeb, 0xf7,                   // jmp 1b
    0, 0, 0, 0, 0, 0, 0, 0,
];
const _: () = assert!(bindings::__NR_pause == 0x22);

/// Offsets in the mapping: the empty path, the strings, and the two vectors.
const EMPTY_PATH: usize = CODE.len() - 1;
const STRINGS: usize = CODE.len();
const VECTORS: usize = STRINGS + MAX_ARGUMENTS + 64;
/// Room for a pointer to each byte of the arguments, and for the environment.
const SIZE: usize = VECTORS + (MAX_ARGUMENTS + 3) * size_of::<usize>();

/// The program that a parked thread is to execute.
pub(crate) struct Deputy {
    /// The thread.
    task: Task,
    program: FileRef,
    socket: FileRef,
    arguments: KVec<u8>,
    code: &'static [u8; CODE.len()],
    /// Without it the thread keeps its own.
    identity: Option<Identity>,
    /// The caller's, with which the trampoline is mapped: SELinux denies most domains `execmem`.
    mapper: ARef<Credential>,
}

impl Deputy {
    /// Takes the file descriptors `program` and `socket` from the caller. `arguments` are NUL-terminated strings.
    pub(crate) fn new(task: Task, program: u32, socket: u32, arguments: &[u8]) -> Result<Self> {
        if arguments.len() > MAX_ARGUMENTS || arguments.last() != Some(&0) {
            return Err(EINVAL);
        }
        let mut own = KVec::new();
        own.extend_from_slice(arguments, GFP_KERNEL)?;
        Ok(Self {
            task,
            program: FileRef::of_caller(program)?,
            socket: FileRef::of_caller(socket)?,
            arguments: own,
            code: &CODE,
            identity: None,
            mapper: cred::of_current(),
        })
    }

    /// Makes the thread, which must be a leader, get its present identity back first.
    pub(crate) fn with_present_identity(self) -> Result<Self> {
        let identity = Some(Identity::of(&self.task)?);
        Ok(Self { identity, ..self })
    }

    /// Makes the thread, which must be a leader, get the caller's privileges first, and wait if the exec fails.
    pub(crate) fn into_vessel(self) -> Result<Self> {
        Ok(Self {
            identity: Some(Identity::privileged(&self.task)?),
            code: &PATIENT_CODE,
            ..self
        })
    }

    /// Makes the thread, which must be a leader, get all of the caller's credentials first.
    pub(crate) fn with_callers_identity(self) -> Result<Self> {
        let identity = Some(Identity::of_caller(&self.task)?);
        Ok(Self { identity, ..self })
    }

    /// Returns the contents of the mapping at `base`. The environment vector comes first, at [`VECTORS`].
    fn image(&self, base: usize, socket: u32) -> Result<KVVec<u8>> {
        let digits = (0..=socket.checked_ilog10().unwrap_or(0)).rev();
        let mut image = KVVec::with_capacity(SIZE, GFP_KERNEL)?;
        for part in [
            self.code,
            self.arguments.as_slice(),
            DEPUTY_VARIABLE.as_bytes(),
            b"=",
        ] {
            image.extend_from_slice(part, GFP_KERNEL)?;
        }
        for digit in digits.filter_map(|power| socket.checked_div(10u32.checked_pow(power)?)) {
            image.push(b'0' | (digit % 10) as u8, GFP_KERNEL)?;
        }
        // This terminates it.
        image.resize(VECTORS, 0, GFP_KERNEL)?;
        let mut push = |word: usize| image.extend_from_slice(&word.to_ne_bytes(), GFP_KERNEL);
        let mut address = base.saturating_add(STRINGS);
        push(address.saturating_add(self.arguments.len()))?;
        push(0)?;
        for argument in self.arguments.split_inclusive(|byte| *byte == 0) {
            push(address)?;
            address = address.saturating_add(argument.len());
        }
        push(0)?;
        Ok(image)
    }

    /// Runs in the parked thread. After this it must never resume as the program, whatever the result.
    pub(super) fn prepare(&self) -> Result {
        if let Some(identity) = &self.identity {
            identity.assume(&self.task)?;
        }
        let program = self.program.receive()?;
        let socket = self.socket.receive_with(0)?;
        // Never writable, which `PR_SET_MDWE` would forbid.
        let protection = sys::PMIG_PROT_READ | sys::PMIG_PROT_EXEC;
        let flags = sys::PMIG_MAP_PRIVATE | sys::PMIG_MAP_ANONYMOUS;
        // SAFETY: A parked task has an mm and holds no lock, and `vm_mmap()` checks its arguments.
        let map = || unsafe { bindings::vm_mmap(ptr::null_mut(), 0, SIZE, protection, flags, 0) };
        let base = cred::overridden(&self.mapper, map);
        from_err_ptr(base as *mut u8)?;
        let mut image = self.image(base, socket)?;
        let length = c_int::try_from(image.len())?;
        let force = bindings::FOLL_FORCE | bindings::FOLL_WRITE;
        // SAFETY: The task is the current one, and the buffer has `length` bytes.
        let written = unsafe {
            let buffer = image.as_mut_ptr().cast();
            bindings::access_process_vm(self.task.as_ptr(), base, buffer, length, force)
        };
        if written != length {
            return Err(EFAULT);
        }
        block_signals()?;
        // The program's filters know nothing of the deputy's system calls.
        seccomp::disable_current(&self.task);
        self.task.assign_flag(Flag::SYSCALL_USER_DISPATCH, false);
        // A task that was parked inside an io_uring wait leaves it only for a signal.
        self.task
            .assign_flag(Flag::Thread(bindings::TIF_SIGPENDING), true);
        let environment = base.saturating_add(VECTORS);
        let regs = call::registers();
        regs.ip = base;
        // No system call is restarted (`arch_do_signal_or_restart()`, arch/x86/kernel/signal.c).
        regs.orig_ax = usize::MAX;
        regs.di = program as usize;
        regs.si = base.saturating_add(EMPTY_PATH);
        regs.dx = environment.saturating_add(2 * size_of::<usize>());
        regs.r10 = environment;
        regs.r8 = bindings::AT_EMPTY_PATH as usize;
        Ok(())
    }
}

/// Blocks all signals in the current task, so that none of the program's handlers runs.
fn block_signals() -> Result {
    const KILL_AND_STOP: usize = (1 << (bindings::SIGKILL - 1)) | (1 << (bindings::SIGSTOP - 1));
    let mut all = bindings::sigset_t {
        sig: [!KILL_AND_STOP],
    };
    // SAFETY: Both change only the current task, and the set outlives the call. Without the first, the mask from before
    // an interrupted `ppoll()` or `sigsuspend()` would come back.
    to_result(unsafe {
        sys::pmig_set_restore_sigmask(bindings::get_current(), false);
        bindings::sigprocmask(bindings::SIG_SETMASK as c_int, &mut all, ptr::null_mut())
    })
}
