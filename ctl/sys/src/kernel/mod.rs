// SPDX-License-Identifier: GPL-2.0
//! The agent's interface to the kernel module: a trait with one method for each command of [`pmig_wire::netlink`],
//! implemented over generic netlink ([`netlink`]) and by a fake for tests ([`fake`]).
//!
//! A [`Kernel`] is one socket, and a session is owned by the socket that created it. Dropping the value tells the
//! module that the owner is gone.
#![deny(unsafe_code)]

mod commands;
pub mod fake;
pub(crate) mod message;
pub mod netlink;
pub(crate) mod request;

use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_wire::netlink::Command;
use pmig_wire::netlink::Role;
use pmig_wire::netlink::SessionState;
use pmig_wire::thread::RestartKind;
use std::io;
use std::ops::Range;
use std::os::fd::BorrowedFd;

pub use commands::Device;
pub use commands::Kernel;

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
    /// session, so it must do. Earlier ones have the same ABI version, which checkpoints store, but lack requests and records.
    pub fn is_usable(&self) -> bool {
        const OLDEST: [u32; 2] = [0, 17];
        let numbers = self
            .version
            .split('.')
            .map_while(|part| part.parse::<u32>().ok());
        // Kbuild names no version when it is run by hand.
        let is_recent = self.version == "unknown" || numbers.take(2).ge(OLDEST);
        self.abi == pmig_wire::ABI_VERSION && is_recent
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
    fn only_modules_since_the_previous_release_are_used() {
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
        for version in [
            "0.17.0",
            "0.17.0+900.g0123abcd",
            env!("CARGO_PKG_VERSION"),
            "1.0.0",
            "unknown",
        ] {
            assert!(is_usable(version, pmig_wire::ABI_VERSION), "{version}");
            assert!(!is_usable(version, pmig_wire::ABI_VERSION + 1), "{version}");
        }
        for version in ["0.16.0+900.g0123abcd", "0.4.0", ""] {
            assert!(!is_usable(version, pmig_wire::ABI_VERSION), "{version}");
        }
    }
}
