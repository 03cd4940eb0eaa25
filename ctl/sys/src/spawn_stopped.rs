// SPDX-License-Identifier: GPL-2.0
//! Starts a program that stops before its first instruction.

use std::ffi::CString;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::process::Command;

use nix::sys::ptrace;
use nix::sys::signal::kill;
use nix::sys::signal::SigSet;
use nix::sys::signal::Signal;
use nix::sys::wait::waitpid;
use nix::sys::wait::WaitPidFlag;
use nix::sys::wait::WaitStatus;
use nix::unistd::Pid;

use crate::procfs;
use crate::xattr;

/// Executes `command` as a child with the signal mask `mask`, which waits untraced for `SIGCONT`. On failure nothing of the
/// program has run.
pub fn spawn_stopped(mut command: Command, mut mask: SigSet) -> io::Result<Pid> {
    mask.remove(Signal::SIGTRAP);
    // SAFETY: between `fork()` and `execve()` the closure makes two system calls, and neither allocates nor locks.
    unsafe {
        command.pre_exec(move || Ok(mask.thread_set_mask().and_then(|()| ptrace::traceme())?))
    };
    let pid = Pid::from_raw(command.spawn()?.id() as i32);
    let stop = || {
        if waitpid(pid, None)? != WaitStatus::Stopped(pid, Signal::SIGTRAP) {
            return Err(io::ErrorKind::Interrupted.into());
        }
        // A traced `execve()` grants no privileges.
        let program = procfs::path::exe(pid);
        let is_setuid = fs::metadata(&program)?.mode() & (libc::S_ISUID | libc::S_ISGID) != 0;
        if is_setuid
            || matches!(
                xattr::value(&CString::new(program)?, c"security.capability"),
                Ok(Some(_))
            )
        {
            return Err(io::Error::other(
                "it is setuid, setgid or has file capabilities",
            ));
        }
        Ok(ptrace::detach(pid, Signal::SIGSTOP)?)
    };
    if let Err(error) = stop() {
        // It may be gone already.
        let _ = kill(pid, Signal::SIGKILL).and_then(|()| waitpid(pid, None));
        return Err(error);
    }
    // An exit is left for the caller to reap.
    let flags = WaitPidFlag::WSTOPPED
        | WaitPidFlag::WEXITED
        | WaitPidFlag::WCONTINUED
        | WaitPidFlag::WNOWAIT;
    let _ = nix::sys::wait::waitid(nix::sys::wait::Id::Pid(pid), flags);
    Ok(pid)
}
