// SPDX-License-Identifier: GPL-2.0
//! seccomp user notifications (seccomp_unotify(2)).

use crate::check_errno;
use crate::new_fd;
use std::io;
use std::os::fd::AsRawFd;
use std::os::fd::OwnedFd;

/// The flags of a filter with a listener. A signal does not interrupt a call that the listener has received, and the filter
/// turns on no speculation mitigations.
pub const LISTENER_FLAGS: u64 = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER
    | libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV
    | libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW;

// include/uapi/linux/seccomp.h
const RECEIVE: libc::Ioctl = 0xc050_2100_u32 as libc::Ioctl;
const SEND: libc::Ioctl = 0xc018_2101_u32 as libc::Ioctl;
const ID_VALID: libc::Ioctl = 0x4008_2102;
const SET_FLAGS: libc::Ioctl = 0x4008_2104;
const SYNC_WAKE_UP: u64 = 1;
const _: () = assert!(size_of::<libc::seccomp_notif>() == 0x50);
const _: () = assert!(size_of::<libc::seccomp_notif_resp>() == 0x18);

/// Gives the calling thread a filter, whose bytes are `struct sock_filter`s, and returns its listener.
pub fn install(program: &[u8]) -> io::Result<OwnedFd> {
    let count = program.len() / size_of::<libc::sock_filter>();
    let program = libc::sock_fprog {
        len: u16::try_from(count).map_err(io::Error::other)?,
        filter: program.as_ptr().cast_mut().cast(),
    };
    let mode = libc::SECCOMP_SET_MODE_FILTER;
    // SAFETY: the kernel only copies `len` instructions, which the slice has. It returns a new descriptor.
    unsafe {
        new_fd(libc::syscall(
            libc::SYS_seccomp,
            mode,
            LISTENER_FLAGS,
            &raw const program,
        ))
    }
}

/// A system call that waits for its [`Listener`].
#[derive(Clone, Copy, Debug)]
pub struct Notification {
    id: u64,
    /// Its task, in the PID namespace of the listener.
    pub tid: u32,
    /// Its number.
    pub call: i64,
    /// Its arguments.
    pub arguments: [u64; 6],
}

/// What becomes of such a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The kernel executes it.
    Continue,
    /// It returns 0.
    Done,
    /// It returns this.
    Value(u64),
    /// It fails with this errno.
    Failed(i32),
}

/// The listener of a filter.
#[derive(Debug)]
pub struct Listener(OwnedFd);

impl Listener {
    /// A caller then hands its CPU to the receiver. Until that has the call, a signal would interrupt it.
    pub fn new(file: OwnedFd) -> io::Result<Self> {
        // SAFETY: the request takes its argument by value.
        check_errno(unsafe { libc::ioctl(file.as_raw_fd(), SET_FLAGS, SYNC_WAKE_UP) }.into())?;
        Ok(Self(file))
    }

    /// Waits for the next call. Returns `None` once no task has the filter.
    pub fn receive(&self) -> io::Result<Option<Notification>> {
        loop {
            // SAFETY: it consists of integers, and the kernel wants them zeroed.
            let mut own: libc::seccomp_notif = unsafe { std::mem::zeroed() };
            // SAFETY: the request has the size of that structure.
            let result = unsafe { libc::ioctl(self.0.as_raw_fd(), RECEIVE, &raw mut own) };
            match check_errno(result.into()) {
                Ok(_) => {
                    return Ok(Some(Notification {
                        id: own.id,
                        tid: own.pid,
                        call: own.data.nr.into(),
                        arguments: own.data.args,
                    }))
                }
                Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::EINTR)) => {}
                Err(error) => return Err(error),
            }
            let mut entry = [libc::pollfd {
                fd: self.0.as_raw_fd(),
                events: 0,
                revents: 0,
            }];
            crate::job::poll(&mut entry, Some(std::time::Duration::ZERO))?;
            if entry[0].revents & libc::POLLHUP != 0 {
                return Ok(None);
            }
        }
    }

    /// Returns whether the call still waits, so that its TID has not been reused.
    pub fn is_waiting(&self, call: &Notification) -> bool {
        // SAFETY: the request reads a `u64`.
        unsafe { libc::ioctl(self.0.as_raw_fd(), ID_VALID, &raw const call.id) == 0 }
    }

    /// Ends the wait of a call. It fails with `ENOENT` if the task has been killed.
    pub fn answer(&self, call: &Notification, verdict: Verdict) -> io::Result<()> {
        let (val, error, flags) = match verdict {
            Verdict::Continue => (0, 0, libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32),
            Verdict::Done => (0, 0, 0),
            Verdict::Value(value) => (value as i64, 0, 0),
            Verdict::Failed(number) => (0, number.saturating_neg(), 0),
        };
        let own = libc::seccomp_notif_resp {
            id: call.id,
            val,
            error,
            flags,
        };
        // SAFETY: the request has the size of that structure, which it only reads.
        check_errno(unsafe { libc::ioctl(self.0.as_raw_fd(), SEND, &raw const own) }.into())
            .map(drop)
    }
}
