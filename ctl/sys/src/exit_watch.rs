// SPDX-License-Identifier: GPL-2.0
//! The exit status of a process that another one reaps. Its pidfd has that since Linux 6.15; in 6.12 only the process events
//! connector tells (drivers/connector/cn_proc.c), and in a container nothing does.

use crate::gone::UnlessGone;
use crate::net;
use crate::process;
use crate::procfs::stat::Stat;
use nix::errno::Errno;
use nix::poll::poll;
use nix::poll::PollFd;
use nix::poll::PollFlags;
use nix::poll::PollTimeout;
use nix::sys::socket;
use nix::sys::socket::sockopt;
use nix::sys::socket::MsgFlags;
use nix::sys::socket::NetlinkAddr;
use nix::sys::time::TimeVal;
use std::fs;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::sync::OnceLock;
use zerocopy::IntoBytes;

/// A pidfd that can tell how its process has ended.
#[derive(Debug)]
pub struct ExitWatch {
    pid: u32,
    pidfd: OwnedFd,
    events: Option<ExitEvents>,
}

/// Returns whether the caller is in the initial PID namespace (`PROC_PID_INIT_INO`). The connector serves no other.
fn is_initial_pid_namespace() -> io::Result<bool> {
    Ok(fs::read_link("/proc/self/ns/pid")?.as_os_str() == "pid:[4026531836]")
}

impl ExitWatch {
    /// Watches the process `pid` of this pidfd.
    pub fn new(pid: u32, pidfd: OwnedFd) -> io::Result<Self> {
        let needs_events = !process::has_pidfd_info(pidfd.as_fd());
        let events = (needs_events && is_initial_pid_namespace()?).then(|| ExitEvents::of(pid));
        Ok(Self {
            pid,
            pidfd,
            events: events.transpose()?,
        })
    }

    /// Waits until the process is reaped. Before that, `/proc` shows its status as 0 to whoever may not ptrace it.
    pub fn wait_until_reaped(&self) -> io::Result<()> {
        // A hang-up needs no flag.
        let mut entry = [PollFd::new(self.pidfd.as_fd(), PollFlags::empty())];
        loop {
            match poll(&mut entry, PollTimeout::NONE) {
                Err(Errno::EINTR) => {}
                result => return Ok(result.map(drop)?),
            }
        }
    }

    /// Returns the status of a process that has ended. `None` means that it was reaped before it was watched, or that the kernel
    /// has not kept it.
    pub fn status(&self) -> io::Result<Option<ExitStatus>> {
        // `/proc` has it until the process is reaped, and may show another process afterwards.
        let of_zombie = Stat::read(self.pid).unless_gone()?.filter(Stat::has_ended);
        let is_reaped = process::pidfd_send_signal(self.pidfd.as_fd(), 0)
            .is_err_and(|error| error.raw_os_error() == Some(libc::ESRCH));
        let status = match (&self.events, is_reaped) {
            (_, false) => of_zombie.and_then(|own| own.exit_code()),
            (Some(events), true) => return Ok(events.status()?.map(ExitStatus::from_raw)),
            (None, true) if !process::has_pidfd_info(self.pidfd.as_fd()) => return Ok(None),
            (None, true) => process::pidfd_info(self.pidfd.as_fd())?
                .exit_status
                .map(|status| status as i32),
        };
        let status = status.ok_or(io::ErrorKind::WouldBlock)?;
        Ok(Some(ExitStatus::from_raw(status)))
    }
}

impl AsFd for ExitWatch {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.pidfd.as_fd()
    }
}

/// A subscription to the exits of one process's leader, and of those of its threads whose status is not 0.
#[derive(Debug)]
struct ExitEvents {
    socket: OwnedFd,
    status: OnceLock<i32>,
}

impl ExitEvents {
    /// Offsets in a message: a `nlmsghdr`, a `cn_msg`, and a `proc_event`.
    const TID: u32 = 52;
    const PID: u32 = 56;
    const STATUS: u32 = 60;
    /// How long an event may follow the end of its thread, which sends it a few instructions later (`do_exit()`).
    const DELAY: TimeVal = TimeVal::new(2, 0);
    /// The same for a thread that has outlived its leader.
    const LAST_DELAY: TimeVal = TimeVal::new(0, 50_000);

    fn of(pid: u32) -> io::Result<Self> {
        let socket = net::socket(libc::AF_NETLINK, libc::SOCK_DGRAM, libc::NETLINK_CONNECTOR)?;
        // Loads are big-endian.
        let pid = pid.to_be();
        let step = |code: u32, jt, jf, k| libc::sock_filter {
            code: code as u16,
            jt,
            jf,
            k,
        };
        let load = |offset| step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0, offset);
        let equals = |value, yes, no| step(libc::BPF_JMP | libc::BPF_JEQ, yes, no, value);
        let keep = |bytes| step(libc::BPF_RET, 0, 0, bytes);
        let program = [
            load(Self::PID),
            equals(pid, 0, 5),
            load(Self::TID),
            equals(pid, 2, 0),
            load(Self::STATUS),
            equals(0, 1, 0),
            keep(u32::MAX),
            keep(0),
        ];
        let header = [program.len(), program.as_ptr() as usize];
        let option = (libc::SOL_SOCKET, libc::SO_ATTACH_FILTER);
        net::set_option(socket.as_fd(), option, header.as_bytes())?;
        socket::bind(socket.as_raw_fd(), &NetlinkAddr::new(0, libc::CN_IDX_PROC))?;
        let own = Self {
            socket,
            status: OnceLock::new(),
        };
        own.request(libc::PROC_CN_MCAST_LISTEN)?;
        Ok(own)
    }

    fn request(&self, operation: u32) -> io::Result<()> {
        let header = [44, libc::NLMSG_DONE as u32, 0, 0];
        let connector = [libc::CN_IDX_PROC, libc::CN_VAL_PROC, 0, 0, 8];
        let message = [&header[..], &connector, &[operation, libc::PROC_EVENT_EXIT]].concat();
        socket::send(
            self.socket.as_raw_fd(),
            message.as_bytes(),
            MsgFlags::empty(),
        )?;
        Ok(())
    }

    fn next(&self, timeout: TimeVal) -> io::Result<Option<i32>> {
        socket::setsockopt(&self.socket, sockopt::ReceiveTimeout, &timeout)?;
        let mut message = [0i32; Self::STATUS as usize / 4 + 1];
        loop {
            match socket::recv(
                self.socket.as_raw_fd(),
                message.as_mut_bytes(),
                MsgFlags::empty(),
            ) {
                // Many threads have ended with one status, and the first of them are queued.
                Err(Errno::EINTR | Errno::ENOBUFS) => {}
                Err(Errno::EAGAIN) => return Ok(None),
                result => return Ok(result.map(|_| message.last().copied())?),
            }
        }
    }

    /// For a process that has ended.
    fn status(&self) -> io::Result<Option<i32>> {
        if self.status.get().is_none() {
            let status = match self.next(Self::DELAY)? {
                Some(0) => self.next(Self::LAST_DELAY)?.unwrap_or(0),
                Some(status) => status,
                None => return Ok(None),
            };
            self.status.get_or_init(|| status);
        }
        Ok(self.status.get().copied())
    }
}

impl Drop for ExitEvents {
    fn drop(&mut self) {
        // Or the kernel would go on making events for nobody.
        let _ = self.request(libc::PROC_CN_MCAST_IGNORE);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use std::process::Command;
    use std::process::Stdio;

    /// Returns what a watch says of a shell before and after it is reaped.
    fn statuses(script: &str, uses_events: bool) -> [Option<ExitStatus>; 3] {
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("read _; (exit 9); {script}")]);
        let mut child = shell.stdin(Stdio::piped()).spawn().unwrap();
        let pid = child.id();
        let mut watch = ExitWatch::new(pid, process::pidfd_open(pid).unwrap()).unwrap();
        if uses_events {
            watch.events = Some(ExitEvents::of(pid).unwrap());
        }
        drop(child.stdin.take());
        while !process::pidfd_wait(watch.as_fd(), std::time::Duration::from_secs(60)) {}
        let before = watch.status().unwrap();
        let reaped = child.wait().ok();
        watch.wait_until_reaped().unwrap();
        [before, reaped, watch.status().unwrap()]
    }

    #[test]
    fn the_status_is_known_before_and_after_the_process_is_reaped() {
        for uses_events in [false, is_initial_pid_namespace().unwrap()] {
            for (script, status) in [("exit 0", 0), ("exit 3", 3 << 8), ("kill -9 $$", 9)] {
                let expected = Some(ExitStatus::from_raw(status));
                assert_eq!(statuses(script, uses_events), [expected; 3], "{script}");
            }
        }
    }
}
