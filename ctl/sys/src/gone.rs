// SPDX-License-Identifier: GPL-2.0
//! Tells an error that proves a process or file to be gone from one that proves nothing, such as `EMFILE`, `ENOMEM`,
//! `EPERM` or `EIO`. Only proof may be taken for "dead", "absent" or "empty".
#![forbid(unsafe_code)]

use crate::process::pidfd_open;
use crate::procfs::stat::Stat;
use nix::errno::Errno;
use nix::poll::poll;
use nix::poll::PollFd;
use nix::poll::PollFlags;
use nix::poll::PollTimeout;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;

/// Returns whether `error` proves that the process or file does not exist: `ENOENT` or `ESRCH`.
pub fn is_gone(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound || error.raw_os_error() == Some(libc::ESRCH)
}

/// Returns whether `error` is the caller's trouble, and so says nothing about what it was looking at.
pub fn is_shortage(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::EMFILE | libc::ENFILE | libc::ENOMEM | libc::ENOBUFS | libc::EINTR)
    )
}

/// Replaces [`Result::ok`] where `None` is to mean that a process or file does not exist.
pub trait UnlessGone<T> {
    /// Returns `None` if the error [`is_gone`], and keeps any other error.
    fn unless_gone(self) -> io::Result<Option<T>>;

    /// Returns `None` for any error but one that [`is_shortage`]. This is for probes, and for scans of the whole host,
    /// which one process with an overlong path, a dead mount or an LSM's protection must not be able to fail. The
    /// namespace links of a task that has just been reaped also fail with `EACCES`.
    fn unless_unreadable(self) -> io::Result<Option<T>>;
}

impl<T, E: Into<io::Error>> UnlessGone<T> for Result<T, E> {
    fn unless_gone(self) -> io::Result<Option<T>> {
        match self.map_err(Into::into) {
            Err(error) if is_gone(&error) => Ok(None),
            result => result.map(Some),
        }
    }

    fn unless_unreadable(self) -> io::Result<Option<T>> {
        match self.map_err(Into::into) {
            Err(error) if is_shortage(&error) => Err(error),
            result => Ok(result.ok()),
        }
    }
}

/// Opens a pidfd for the process that has this PID and [`Stat::start_time`]. Returns `None` if it has been reaped.
pub fn open_process(pid: u32, start_time: u64) -> io::Result<Option<OwnedFd>> {
    let pidfd = match pidfd_open(pid).unless_gone() {
        // The number is no PID: 0 or, on older kernels, a TID.
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => None,
        result => result?,
    };
    let Some(pidfd) = pidfd else {
        return Ok(None);
    };
    // Read after the open: if the process has the PID now, it had it then.
    let Some(stat) = Stat::read(pid).unless_gone()? else {
        return Ok(None);
    };
    let found = stat.start_time().ok_or(io::ErrorKind::InvalidData)?;
    Ok((found == start_time).then_some(pidfd))
}

/// Returns whether the process that has this PID and [`Stat::start_time`] has a thread that has not exited.
pub fn is_alive(pid: u32, start_time: u64) -> io::Result<bool> {
    let Some(pidfd) = open_process(pid, start_time)? else {
        return Ok(false);
    };
    loop {
        let mut exit = [PollFd::new(pidfd.as_fd(), PollFlags::POLLIN)];
        match poll(&mut exit, PollTimeout::ZERO) {
            Err(Errno::EINTR) => {}
            ready => return Ok(ready? == 0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::pidfd_wait;
    use std::process::Command;
    use std::time::Duration;

    #[test]
    fn only_enoent_and_esrch_are_proof() {
        let judge = |errno: Errno| Err::<(), _>(errno).unless_gone().ok();
        assert_eq!(judge(Errno::ENOENT), Some(None));
        assert_eq!(judge(Errno::ESRCH), Some(None));
        for errno in [Errno::EMFILE, Errno::EPERM, Errno::EIO, Errno::ESTALE] {
            assert_eq!(judge(errno), None, "{errno}");
        }
    }

    #[test]
    fn a_process_is_alive_until_it_exits() {
        let mut child = Command::new("sleep").arg("600").spawn().expect("a child");
        let pid = child.id();
        let stat = Stat::read(pid).expect("a line");
        let start_time = stat.start_time().expect("a start time");
        let open = || open_process(pid, start_time).expect("an answer");
        let alive = |start_time| is_alive(pid, start_time).expect("an answer");
        assert!(alive(start_time) && !alive(start_time + 1));
        let pidfd = open().expect("a pidfd");
        child.kill().expect("killed");
        assert!(pidfd_wait(pidfd.as_fd(), Duration::from_secs(60)));
        assert!(!alive(start_time) && open().is_some());
        child.wait().expect("reaped");
        assert!(!alive(start_time) && open().is_none());
    }

    #[test]
    fn a_shortage_makes_nothing_unreadable() {
        let judge = |errno: Errno| Err::<(), _>(errno).unless_unreadable().ok();
        assert_eq!(judge(Errno::EACCES), Some(None));
        assert_eq!(judge(Errno::EMFILE), None);
    }
}
