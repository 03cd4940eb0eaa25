// SPDX-License-Identifier: GPL-2.0
//! The agent's interface to the kernel module: a trait with one method for each command of [`pmig_wire::netlink`],
//! implemented over generic netlink ([`netlink`]) and by a fake for tests ([`fake`]).
//!
//! A [`Kernel`] is one socket, and a session is owned by the socket that created it. Dropping the value tells the
//! module that the owner is gone.
#![deny(unsafe_code)]

pub mod fake;
pub(crate) mod message;
pub mod netlink;
pub(crate) mod request;

use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_wire::file::FileLock;
use pmig_wire::netlink::Command;
use pmig_wire::netlink::Role;
use pmig_wire::netlink::SessionState;
use pmig_wire::pages::PageRange;
use pmig_wire::thread::RestartKind;
use std::fmt;
use std::io;
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;
use std::time::Duration;

/// Opens connections to the module.
pub trait Device: Send + Sync + fmt::Debug {
    /// Opens a connection. It owns the sessions created through it.
    fn open(&self) -> Result<Box<dyn Kernel>, KernelError>;
}

/// A connection to the module. Each method sends a [`Command`], whose documentation is authoritative.
pub trait Kernel: Send + fmt::Debug {
    /// Returns the module's version information.
    fn hello(&mut self) -> Result<ModuleInfo, KernelError>;
    /// Returns a record stream for the running processes `pids`. Missing processes are skipped, except the first. Fails
    /// with `ESRCH` if one exits meanwhile.
    fn survey(&mut self, pids: &[u32]) -> Result<Vec<u8>, KernelError>;
    /// Creates a session and returns its ID.
    fn session_new(&mut self, role: Role, migration: MigrationId) -> Result<u32, KernelError>;
    /// Ends a session that is not committed, or whose processes run.
    fn session_end(&mut self, session: u32) -> Result<(), KernelError>;
    /// Freezes all threads of `pids` that are not frozen yet, and returns their number. Missing processes are skipped,
    /// except the first.
    fn freeze(
        &mut self,
        session: u32,
        pids: &[u32],
        deadline: Duration,
    ) -> Result<u32, KernelError>;
    /// Thaws all tasks of the session and ends it, unless it keeps files.
    fn thaw(&mut self, session: u32) -> Result<(), KernelError>;
    /// Returns a record stream for the frozen processes `pids`, which must be all processes of the session.
    fn capture(&mut self, session: u32, pids: &[u32]) -> Result<Vec<u8>, KernelError>;
    /// Sends the pages in `ranges` on `socket`, followed by the end marker if `last`. The process may be running.
    fn send_pages(
        &mut self,
        session: u32,
        pid: u32,
        socket: BorrowedFd<'_>,
        ranges: &[PageRange],
        last: bool,
    ) -> Result<PageTotals, KernelError>;
    /// Creates a userfaultfd for the address space of the frozen process `pid`. `device` is an open `/dev/userfaultfd`.
    fn watch(
        &mut self,
        session: u32,
        pid: u32,
        device: BorrowedFd<'_>,
    ) -> Result<OwnedFd, KernelError>;
    /// Creates a write tracker ([`crate::tracker`]) for the memory of the frozen process `pid`.
    fn track(&mut self, _session: u32, _pid: u32) -> Result<OwnedFd, KernelError> {
        Err(KernelError::Io(io::ErrorKind::Unsupported.into()))
    }
    /// Creates a [`crate::tracker::ShmemTracker`].
    fn track_shmem(&mut self) -> Result<OwnedFd, KernelError> {
        Err(KernelError::Io(io::ErrorKind::Unsupported.into()))
    }
    /// Gives the mm of `donor` to `vessel`. See [`Command::GiveMm`].
    fn give_mm(&mut self, _session: u32, _donor: u32, _vessel: u32) -> Result<(), KernelError> {
        Err(KernelError::Io(io::ErrorKind::Unsupported.into()))
    }
    /// Makes the next `timer_create` of the process `pid` try `id` first.
    fn next_timer_id(&mut self, _pid: u32, _id: u32) -> Result<(), KernelError> {
        Err(KernelError::Io(io::ErrorKind::Unsupported.into()))
    }
    /// Holds a reference to an open file until the session ends. Returns its index in the session.
    fn keep(&mut self, session: u32, file: BorrowedFd<'_>) -> Result<u32, KernelError>;
    /// Returns a new descriptor for the file that the session keeps at this index.
    fn kept(&mut self, session: u32, number: u32) -> Result<OwnedFd, KernelError>;
    /// Returns the open file at `index` among those in flight in a unix socket. The message stays queued.
    fn in_flight(&mut self, _socket: BorrowedFd<'_>, _index: u32) -> Result<OwnedFd, KernelError> {
        Err(io::Error::from(io::ErrorKind::Unsupported).into())
    }
    /// Ends a committed source session like [`Kernel::kill`], but makes the process `pid` execute `program`. See
    /// [`Command::Deputy`].
    fn deputy(
        &mut self,
        _session: u32,
        _pid: u32,
        [_program, _socket]: [BorrowedFd<'_>; 2],
        _arguments: &[u8],
    ) -> Result<(), KernelError> {
        Err(io::Error::from(io::ErrorKind::Unsupported).into())
    }
    /// Makes a deputy the first vessel of a destination session. See [`Command::Recall`].
    fn recall(&mut self, _session: u32, _recall: Recall<'_>) -> Result<(), KernelError> {
        Err(io::Error::from(io::ErrorKind::Unsupported).into())
    }
    /// Makes the placeholder init `pid` of a container execute the vessel program with its control memory, as the first
    /// vessel of a destination session. See [`Command::Recall`], and with a `donor` [`Command::Convert`].
    fn convert(
        &mut self,
        _session: u32,
        (_pid, _donor): (u32, Option<u32>),
        _vessel: [BorrowedFd<'_>; 2],
        _stub: Range<u64>,
    ) -> Result<(), KernelError> {
        Err(io::Error::from(io::ErrorKind::Unsupported).into())
    }
    /// Has the thaw put `bytes` back into a pipe or socket. See [`Command::Requeue`].
    fn requeue(
        &mut self,
        _session: u32,
        _file: BorrowedFd<'_>,
        _is_last: bool,
        _bytes: &[u8],
    ) -> Result<(), KernelError> {
        Err(io::Error::from(io::ErrorKind::Unsupported).into())
    }
    /// Returns the open file of the mapping at `start`. See [`Command::InFlight`].
    fn mapped_file(&mut self, _pid: u32, _start: u64) -> Result<OwnedFd, KernelError> {
        Err(io::Error::from(io::ErrorKind::Unsupported).into())
    }
    /// Takes a lock for a frozen process, although another owner holds it. See [`Command::Restore`].
    fn duplicate_lock(
        &mut self,
        _session: u32,
        _pid: u32,
        _file: BorrowedFd<'_>,
        _lock: &FileLock,
    ) -> Result<(), KernelError> {
        Err(io::Error::from(io::ErrorKind::Unsupported).into())
    }
    /// Moves a new connection into the accept queue of `listener`. See [`Command::Enqueue`].
    fn enqueue(
        &mut self,
        _socket: BorrowedFd<'_>,
        _listener: BorrowedFd<'_>,
    ) -> Result<(), KernelError> {
        Err(io::Error::from(io::ErrorKind::Unsupported).into())
    }
    /// Leaves an IP socket of the frozen processes on this host, untouched by later captures.
    fn stay(&mut self, _session: u32, _socket: BorrowedFd<'_>) -> Result<(), KernelError> {
        Err(io::Error::from(io::ErrorKind::Unsupported).into())
    }
    /// Returns for how many bytes of input a task waits on `file`. See [`Command::Demand`].
    fn demand(&mut self, _file: BorrowedFd<'_>) -> Result<u64, KernelError> {
        Err(io::Error::from(io::ErrorKind::Unsupported).into())
    }
    /// Receives pages for the vessel `pid` from `socket` until the stream ends. Fails once the session has received
    /// more than `most` pages.
    fn receive_pages(
        &mut self,
        session: u32,
        pid: u32,
        socket: BorrowedFd<'_>,
        most: u64,
    ) -> Result<PageTotals, KernelError>;
    /// Adds the vessel `pid`, whose stub occupies the address range `stub`, to a destination session.
    fn vessel(&mut self, session: u32, pid: u32, stub: Range<u64>) -> Result<(), KernelError>;
    /// Makes vessel threads share state with other threads, as the [`pmig_wire::thread::Apart`] `records` specify.
    fn share(&mut self, session: u32, records: &[u8]) -> Result<(), KernelError>;
    /// Restores the state in `records` into the frozen vessel `pid`.
    fn restore(&mut self, session: u32, pid: u32, records: &[u8]) -> Result<(), KernelError>;
    /// The point of no return: the session outlives its owner from here on.
    fn commit(&mut self, session: u32) -> Result<(), KernelError>;
    /// Kills all tasks of the session and ends it.
    fn kill(&mut self, session: u32) -> Result<(), KernelError>;
    /// Lists all sessions of the module.
    fn status(&mut self) -> Result<Vec<SessionInfo>, KernelError>;
    /// Probes the restart block of a frozen process that is blocked in a system call of `kind`, so that the module can
    /// restart such calls.
    fn harvest(&mut self, session: u32, pid: u32, kind: RestartKind) -> Result<(), KernelError>;
    /// Takes over a committed session whose owner is gone.
    fn adopt(&mut self, session: u32) -> Result<(), KernelError>;
    /// Drops packets to and from `addresses` until the session ends. IPv4 addresses are given as IPv4-mapped.
    fn hold(&mut self, session: u32, addresses: &[[u8; 16]]) -> Result<(), KernelError>;
    /// Restores the socket state in `records`: a TCP connection in repair mode, or the queued datagrams of a UDP
    /// socket.
    fn socket(
        &mut self,
        session: u32,
        socket: BorrowedFd<'_>,
        records: &[u8],
    ) -> Result<(), KernelError>;
    /// Announces the addresses of an interface to its neighbours.
    fn announce(&mut self, interface: u32) -> Result<(), KernelError>;
}

/// The module's reply to [`Kernel::hello`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ModuleInfo {
    /// Its [`pmig_wire::ABI_VERSION`].
    pub abi: u32,
    /// Its version.
    pub version: String,
    /// The kernel release that it was built for.
    pub release: String,
    /// One bit for each [`RestartKind`] whose restart block it has probed.
    pub harvested: u32,
}

impl ModuleInfo {
    /// Returns whether pmigctl can use the module. That of the previous release stays loaded during an upgrade while it has a
    /// session, so its version does not count.
    pub fn is_usable(&self) -> bool {
        self.abi == pmig_wire::ABI_VERSION
    }

    /// Returns whether the module has probed the restart block of `kind`.
    pub fn has_harvested(&self, kind: RestartKind) -> bool {
        1u32.checked_shl(kind as u32)
            .is_some_and(|bit| self.harvested & bit != 0)
    }
}

/// Totals transferred over a page connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PageTotals {
    /// Pages.
    pub pages: u64,
    /// Pages that hold only zeros and were not sent.
    pub zero_pages: u64,
    /// Bytes, headers included.
    pub bytes: u64,
}

impl PageTotals {
    /// Adds the totals of another call.
    pub fn add(&mut self, other: PageTotals) {
        self.pages = self.pages.saturating_add(other.pages);
        self.zero_pages = self.zero_pages.saturating_add(other.zero_pages);
        self.bytes = self.bytes.saturating_add(other.bytes);
    }
}

/// One session of the module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionInfo {
    /// Session ID, local to this host.
    pub session: u32,
    /// Source or destination.
    pub role: Role,
    /// Current state.
    pub state: SessionState,
    /// The migration that it belongs to.
    pub migration: MigrationId,
    /// PID of the process, or 0 while there is none.
    pub pid: u32,
    /// How many of its threads are parked.
    pub threads: u32,
    /// Whether a socket owns it.
    pub owned: bool,
}

/// A failed request to the module.
#[derive(Debug, thiserror::Error)]
pub enum KernelError {
    /// The module is not loaded.
    #[error("the kernel module pmig is not loaded")]
    NotLoaded,
    /// The module is not one that this pmigctl [can use](ModuleInfo::is_usable).
    #[error("pmigctl cannot use the loaded kernel module, version {version} with ABI {abi}: stop the agent, and run `rmmod pmig; modprobe pmig`")]
    Version {
        /// The module's version.
        version: String,
        /// Its ABI version.
        abi: u32,
    },
    /// The module refused the request.
    #[error("{}", describe_refusal(*.command, *.errno, .message))]
    Refused {
        /// The request.
        command: Command,
        /// The errno.
        errno: i32,
        /// The extack message; empty if there was none.
        message: String,
    },
    /// The module's reply is malformed.
    #[error("malformed reply from the kernel module to {command:?}: {problem}")]
    Malformed {
        /// The request.
        command: Command,
        /// What is wrong with the reply.
        problem: &'static str,
    },
    /// Netlink itself failed.
    #[error("netlink: {0}")]
    Io(#[from] io::Error),
}

fn describe_refusal(command: Command, errno: i32, message: &str) -> String {
    let error = io::Error::from_raw_os_error(errno);
    if message.is_empty() {
        format!("the kernel module refused {command:?}: {error}")
    } else {
        format!("{message} ({error})")
    }
}

impl KernelError {
    /// Returns the errno, if there is one.
    pub fn errno(&self) -> Option<i32> {
        match self {
            KernelError::Refused { errno, .. } => Some(*errno),
            KernelError::Io(error) => error.raw_os_error(),
            _ => None,
        }
    }

    /// Returns whether the error is `ESRCH`: the process is gone.
    pub fn is_gone(&self) -> bool {
        self.errno() == Some(libc::ESRCH)
    }

    /// Returns whether the error is `EBUSY`: the object is in use.
    pub fn is_busy(&self) -> bool {
        self.errno() == Some(libc::EBUSY)
    }
}

impl From<KernelError> for Failure {
    fn from(error: KernelError) -> Self {
        let code = match &error {
            KernelError::NotLoaded => FailureCode::ModuleNotLoaded,
            KernelError::Version { .. } => FailureCode::ModuleVersion,
            KernelError::Refused {
                errno: libc::EPERM | libc::EACCES,
                ..
            } => FailureCode::PermissionDenied,
            KernelError::Refused {
                errno: libc::ESRCH,
                command: Command::Survey | Command::Freeze,
                ..
            } => FailureCode::NoSuchProcess,
            KernelError::Refused {
                errno: libc::ESRCH, ..
            } => FailureCode::ProcessDied,
            KernelError::Refused {
                errno: libc::EBADMSG,
                command: Command::ReceivePages,
                ..
            } => FailureCode::Tampered,
            KernelError::Refused {
                command: Command::Freeze,
                ..
            } => FailureCode::FreezeFailed,
            KernelError::Refused {
                command: Command::Capture,
                ..
            } => FailureCode::CaptureFailed,
            KernelError::Refused {
                command: Command::Restore | Command::Vessel | Command::Share,
                ..
            } => FailureCode::RestoreFailed,
            KernelError::Refused { .. } | KernelError::Malformed { .. } | KernelError::Io(_) => {
                FailureCode::KernelError
            }
        };
        Failure::new(code, error.to_string())
    }
}

/// The arguments of [`Kernel::recall`].
#[derive(Debug)]
pub struct Recall<'a> {
    /// The deputy.
    pub pid: u32,
    /// Where it will have its stub.
    pub stub: Range<u64>,
    /// The vessel program and its control memory.
    pub vessel: [BorrowedFd<'a>; 2],
    /// The program and the mailbox with which it is a deputy again.
    pub deputy: [BorrowedFd<'a>; 2],
    /// The argument vector of both.
    pub arguments: &'a [u8],
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_abi_decides_whether_a_module_is_used() {
        let is_usable = |version: &str, abi| {
            let (version, release) = (version.to_owned(), String::new());
            ModuleInfo {
                abi,
                version,
                release,
                harvested: 0,
            }
            .is_usable()
        };
        for version in ["0.17.0+900.g0123abcd", "unknown"] {
            assert!(is_usable(version, pmig_wire::ABI_VERSION), "{version}");
            assert!(!is_usable(version, pmig_wire::ABI_VERSION + 1), "{version}");
        }
    }
}
