// SPDX-License-Identifier: GPL-2.0
//! Keeps a process from running the program that it is about to execute.

use crate::deadline::Deadline;
use nix::sys::ptrace;
use nix::sys::ptrace::Options;
use nix::sys::signal::kill;
use nix::sys::signal::Signal;
use nix::sys::wait::waitpid;
use nix::sys::wait::WaitPidFlag;
use nix::sys::wait::WaitStatus;
use nix::unistd::Pid;
use std::io;
use std::marker::PhantomData;
use std::time::Duration;

/// `1: push $__NR_pause; pop %rax; syscall; jmp 1b`
const PAUSE_LOOP: [u8; 8] = [0x6a, libc::SYS_pause as u8, 0x58, 0x0f, 0x05, 0xeb, 0xf9, 0];

/// A process that the calling thread traces. It is killed on drop, and if this process dies.
#[derive(Debug)]
pub struct ExecTrap {
    pid: Option<Pid>,
    thread: PhantomData<*const ()>,
}

impl ExecTrap {
    /// Attaches to a single-threaded process.
    pub fn set(pid: u32) -> io::Result<Self> {
        let pid = Pid::from_raw(pid as i32);
        ptrace::seize(
            pid,
            Options::PTRACE_O_TRACEEXEC | Options::PTRACE_O_EXITKILL,
        )?;
        Ok(Self {
            pid: Some(pid),
            thread: PhantomData,
        })
    }

    /// Waits for its `execve()`, and detaches with a `pause()` loop at its entry point.
    pub fn park(mut self, timeout: Duration) -> io::Result<()> {
        let (pid, end) = (
            self.pid.ok_or(io::ErrorKind::NotFound)?,
            Deadline::after(timeout),
        );
        loop {
            match waitpid(pid, Some(WaitPidFlag::__WALL | WaitPidFlag::WNOHANG))? {
                WaitStatus::PtraceEvent(_, _, libc::PTRACE_EVENT_EXEC) => break,
                WaitStatus::PtraceEvent(..) => ptrace::cont(pid, None)?,
                WaitStatus::Stopped(_, signal) => ptrace::cont(pid, signal)?,
                WaitStatus::StillAlive if end.pause(Duration::from_millis(2)) => {}
                WaitStatus::StillAlive => return Err(io::ErrorKind::TimedOut.into()),
                _ => {
                    self.pid = None;
                    return Err(io::Error::other(
                        "it has exited without executing a program",
                    ));
                }
            }
        }
        let entry = ptrace::getregs(pid)?.rip;
        ptrace::write(
            pid,
            entry as ptrace::AddressType,
            i64::from_ne_bytes(PAUSE_LOOP),
        )?;
        ptrace::detach(pid, None)?;
        self.pid = None;
        Ok(())
    }
}

impl Drop for ExecTrap {
    fn drop(&mut self) {
        let Some(pid) = self.pid else { return };
        let _ = kill(pid, Signal::SIGKILL);
        // Its parent sees it exit only after its tracer.
        while let Ok(WaitStatus::Stopped(..) | WaitStatus::PtraceEvent(..)) =
            waitpid(pid, Some(WaitPidFlag::__WALL))
        {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::procfs;
    use std::io::Read;
    use std::io::Write;
    use std::process::Command;
    use std::process::Stdio;
    use std::thread;

    #[test]
    fn a_parked_program_does_not_run() -> io::Result<()> {
        let mut shell = Command::new("sh");
        shell.args(["-c", "echo; read -r _; exec echo it has run"]);
        let mut child = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        child
            .stdout
            .as_mut()
            .expect("a pipe")
            .read_exact(&mut [0])?;
        let trap = ExecTrap::set(child.id())?;
        child.stdin.as_mut().expect("a pipe").write_all(b"\n")?;
        trap.park(Duration::from_secs(60))?;
        let [call, name] = ["syscall", "comm"].map(|file| procfs::path::of(child.id(), file));
        while !procfs::read_to_string(&call)?.starts_with(&format!("{} ", libc::SYS_pause)) {
            assert!(child.try_wait()?.is_none());
            thread::yield_now();
        }
        assert_eq!(procfs::read_to_string(name)?, "echo\n");
        child.kill()?;
        assert_eq!(child.wait_with_output()?.stdout, b"");
        Ok(())
    }
}
