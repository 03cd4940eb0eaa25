// SPDX-License-Identifier: GPL-2.0
//! System calls on signals, children and inherited file descriptors, for a single-threaded program that stands in for
//! another process, such as a deputy or a proxy.

use crate::check_errno;
use crate::procfs::tasks;
use nix::sys::signal::SigSet;
use nix::sys::signal::SigmaskHow;
use nix::sys::signalfd::SfdFlags;
use nix::sys::signalfd::SignalFd;
use std::ffi::CStr;
use std::ffi::CString;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::os::fd::FromRawFd;
use std::os::fd::OwnedFd;
use std::os::fd::RawFd;
use std::ptr;
use std::time::Duration;

/// Blocks all signals, and returns a non-blocking signalfd for them.
pub fn catch_signals() -> io::Result<SignalFd> {
    let all = SigSet::all();
    all.thread_block()?;
    let flags = SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC;
    Ok(SignalFd::with_flags(&all, flags)?)
}

fn set_of(signal: i32) -> u64 {
    1u64.checked_shl(signal.wrapping_sub(1) as u32).unwrap_or(0)
}

/// Gives a blocked signal its default action, sends it to this process, or to its process group, and returns if that
/// has not ended the process. A signal that stops the process returns when it is continued.
pub fn suffer(signal: i32, with_group: bool) {
    let set = set_of(signal);
    let mask = |how: i32| {
        // SAFETY: the set has the kernel's size, and outlives the call.
        unsafe { libc::syscall(libc::SYS_rt_sigprocmask, how, &raw const set, 0, 8) };
    };
    // SAFETY: no handler is installed, and no pointer is passed.
    unsafe {
        libc::signal(signal, libc::SIG_DFL);
        libc::kill(if with_group { 0 } else { libc::getpid() }, signal);
    }
    mask(libc::SIG_UNBLOCK);
    mask(libc::SIG_BLOCK);
}

/// Sets `FD_CLOEXEC` on all file descriptors above the standard streams, which the caller's parent may have leaked.
pub fn close_others_on_exec() -> io::Result<()> {
    // SAFETY: With this flag the call closes nothing.
    let result = unsafe { libc::close_range(3, u32::MAX, libc::CLOSE_RANGE_CLOEXEC as i32) };
    check_errno(result.into()).map(drop)
}

/// Returns whether the stopped process `pid` has stopped itself, in [`suffer`].
pub fn has_stopped_itself(pid: u32) -> bool {
    match tasks::syscall(pid) {
        Some((libc::SYS_kill, [_, signal])) => signal as i32 == libc::SIGSTOP,
        Some((libc::SYS_rt_sigprocmask, [how, _])) => how as i32 == libc::SIG_UNBLOCK,
        _ => false,
    }
}

/// Returns whether a blocked signal is pending.
pub fn is_pending(signal: i32) -> bool {
    let mut set = 0u64;
    // SAFETY: the set has the kernel's size, and outlives the call.
    unsafe { libc::syscall(libc::SYS_rt_sigpending, &raw mut set, 8) };
    set & set_of(signal) != 0
}

/// Dequeues a blocked signal. Returns whether it was pending.
pub fn take_signal(signal: i32) -> bool {
    let (set, none) = (set_of(signal), [0i64; 2]);
    // SAFETY: the set has the kernel's size, `none` is a `timespec`, and both outlive the call.
    unsafe {
        libc::syscall(
            libc::SYS_rt_sigtimedwait,
            &raw const set,
            0,
            &raw const none,
            8,
        ) > 0
    }
}

/// Sends a signal to a process, or with a negative `pid` to a process group.
pub fn kill(pid: i32, signal: i32) -> io::Result<()> {
    // SAFETY: no pointer is passed.
    check_errno(unsafe { libc::kill(pid, signal) }.into()).map(drop)
}

/// Sends a signal with a value to the process of a pidfd, as sigqueue(3) does.
pub fn queue_signal(process: BorrowedFd<'_>, signal: i32, value: u64) -> io::Result<()> {
    // `siginfo_t`: `si_signo` and `si_errno`, `si_code`, `si_pid` and `si_uid`, `si_value`.
    let mut info = [0u64; 16];
    info[..4].copy_from_slice(&[signal as u32 as u64, libc::SI_QUEUE as u32 as u64, 0, value]);
    let fd = process.as_raw_fd();
    // SAFETY: `info` has the size of a `siginfo_t`, and outlives the call.
    check_errno(unsafe { libc::syscall(libc::SYS_pidfd_send_signal, fd, signal, &info, 0) })
        .map(drop)
}

/// Disarms the interval timers, which outlive `execve`.
pub fn disarm_timers() {
    let none = [0i64; 4];
    for timer in [libc::ITIMER_REAL, libc::ITIMER_VIRTUAL, libc::ITIMER_PROF] {
        // SAFETY: `none` is an `itimerval`, and outlives the call.
        unsafe { libc::syscall(libc::SYS_setitimer, timer, &raw const none, 0) };
    }
}

/// Returns the PID and wait status of a child that has ended, stopped or continued, or `None` if none has. Fails with
/// `ECHILD` if there is no child.
pub fn next_child_event() -> io::Result<Option<(u32, i32)>> {
    let mut status = 0;
    let how = libc::WNOHANG | libc::WUNTRACED | libc::WCONTINUED | libc::__WALL;
    // SAFETY: `status` outlives the call.
    let pid = check_errno(unsafe { libc::waitpid(-1, &mut status, how) }.into())?;
    Ok((pid != 0).then_some((pid as u32, status)))
}

/// Waits until a child has ended, and reaps it.
pub fn reap(pid: u32) {
    // SAFETY: the status may be null.
    unsafe { libc::waitpid(pid as i32, ptr::null_mut(), libc::__WALL) };
}

fn finds_child(kind: libc::idtype_t, id: u32) -> bool {
    let how = libc::WNOHANG | libc::WNOWAIT | libc::WEXITED | libc::__WALL;
    let mut info = MaybeUninit::<libc::siginfo_t>::zeroed();
    // SAFETY: `info` outlives the call.
    unsafe { libc::waitid(kind, id, info.as_mut_ptr(), how) == 0 }
}

/// Returns whether this process has a child, which may be a zombie.
pub fn has_children() -> bool {
    finds_child(libc::P_ALL, 0)
}

/// Returns whether a child has the PID `id`, or with `is_group` is in the process group `id`.
pub fn has_child(id: u32, is_group: bool) -> bool {
    id != 0 && finds_child(if is_group { libc::P_PGID } else { libc::P_PID }, id)
}

/// Executes `program` in a child with this PID, if any, a process group of its own, all signals blocked, and `input` as its stdin. Fails
/// with `EEXIST` if the PID is in use. A child that cannot execute it exits with 127.
pub fn spawn_with_pid(
    pid: Option<u32>,
    program: &CStr,
    lists: [&[CString]; 2],
    input: BorrowedFd<'_>,
) -> io::Result<()> {
    let [arguments, environment] = lists.map(|all| {
        all.iter()
            .map(|one| one.as_ptr())
            .chain([ptr::null()])
            .collect::<Vec<_>>()
    });
    // SAFETY: it consists of integers.
    let mut how: libc::clone_args = unsafe { std::mem::zeroed() };
    how.exit_signal = libc::SIGCHLD as u64;
    if let Some(pid) = &pid {
        (how.set_tid, how.set_tid_size) = (ptr::from_ref(pid) as u64, 1);
    }
    let usual = SigSet::all().thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
    // SAFETY: `how` and `pid` outlive the call. The child has a copy of the memory, makes only async-signal-safe calls with
    // the null-terminated lists above, and never returns.
    let result = unsafe {
        let result = libc::syscall(
            libc::SYS_clone3,
            &raw const how,
            size_of::<libc::clone_args>(),
        );
        if result == 0 {
            libc::setpgid(0, 0);
            libc::dup2(input.as_raw_fd(), libc::STDIN_FILENO);
            libc::execve(program.as_ptr(), arguments.as_ptr(), environment.as_ptr());
            libc::_exit(127);
        }
        check_errno(result)
    };
    usual.thread_set_mask()?;
    result.map(drop)
}

/// Proof that this process has one thread, and no file descriptor that a value owns.
#[derive(Debug)]
pub struct Startup(());

impl Startup {
    /// # Safety
    ///
    /// Must be called first in `main`, and the program must create no thread while it has this or a [`Forker`].
    pub unsafe fn new() -> Self {
        Self(())
    }

    /// Closes all inherited file descriptors but `fd`, which becomes 3. Fds 0 to 2 and 4 get an eventfd, so that no other
    /// file takes their numbers. Returns fds 3 and 4.
    pub fn keep_only(self, fd: RawFd) -> io::Result<([OwnedFd; 2], Forker)> {
        // SAFETY: by the invariant of `Startup` nothing owns these file descriptors. Fds 3 and 4 are open.
        unsafe {
            check_errno(libc::dup2(fd, 3).into())?;
            libc::close_range(0, 2, 0);
            libc::close_range(4, u32::MAX, 0);
            check_errno(libc::eventfd(0, libc::EFD_NONBLOCK).into())?;
            for number in [1, 2, 4] {
                check_errno(libc::dup2(0, number).into())?;
            }
            Ok((
                [3, 4].map(|number| OwnedFd::from_raw_fd(number)),
                Forker(()),
            ))
        }
    }
}

/// Proof that this process has one thread.
#[derive(Debug)]
pub struct Forker(());

impl Forker {
    /// Forks. Returns the child's PID in the parent, and `None` in the child.
    pub fn fork(&self) -> io::Result<Option<u32>> {
        // SAFETY: there is no other thread that could hold a lock.
        let pid = check_errno(unsafe { libc::fork() }.into())?;
        Ok((pid != 0).then_some(pid as u32))
    }

    /// Lets the children end without becoming zombies.
    pub fn reap_automatically(&self) {
        // SAFETY: `SIG_IGN` runs no code. The call fails only for another signal.
        unsafe { libc::signal(libc::SIGCHLD, libc::SIG_IGN) };
    }
}

/// Waits for the events in `files`, at most for `timeout`. Entries with a negative fd are ignored.
pub fn poll(files: &mut [libc::pollfd], timeout: Option<Duration>) -> io::Result<()> {
    let milliseconds = timeout.map_or(-1, |time| {
        i32::try_from(time.as_micros().div_ceil(1000)).unwrap_or(i32::MAX)
    });
    // SAFETY: the count is that of the slice, which outlives the call.
    let result = unsafe { libc::poll(files.as_mut_ptr(), files.len() as u64, milliseconds) };
    match check_errno(result.into()) {
        Err(error) if error.kind() != io::ErrorKind::Interrupted => Err(error),
        _ => Ok(()),
    }
}

/// Defines `main` as a call of `$run` with the [`Startup`]. The program must create no thread while it has that or
/// a [`Forker`].
#[macro_export]
macro_rules! single_threaded_main {
    ($run:path) => {
        fn main() -> std::io::Result<()> {
            // SAFETY: this is the start of `main`.
            $run(unsafe { $crate::job::Startup::new() })
        }
    };
}
