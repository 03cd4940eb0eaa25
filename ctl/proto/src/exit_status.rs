// SPDX-License-Identifier: GPL-2.0
//! The exit codes of `pmigctl`.

use std::process::ExitCode;

/// The exit status of a command. The values are stable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum ExitStatus {
    /// Success.
    Success = 0,
    /// An error without a more specific code.
    Failure = 1,
    /// Invalid command line.
    Usage = 2,
    /// No such process.
    NoSuchProcess = 3,
    /// Obstacles prevent the migration.
    NotMovable = 4,
    /// A kernel thread, an init process or pmig itself, which are never migrated.
    Protected = 5,
    /// The host is unknown or its agent cannot be reached.
    Unreachable = 6,
    /// The peer has another protocol version or violates the protocol.
    Protocol = 7,
    /// The kernel module is not loaded or has another version.
    Module = 8,
    /// Permission denied.
    Permission = 9,
    /// The migration failed and the process still runs on the source.
    StillHere = 10,
    /// The outcome is not known yet, or the source's copy has not been killed yet.
    InDoubt = 11,
    /// Some processes stayed (`drain`), or a check failed (`doctor`).
    Stayed = 12,
    /// No agent runs on this host.
    NoAgent = 13,
}

impl ExitStatus {
    /// Every status, in numerical order.
    pub const ALL: [ExitStatus; 14] = [
        ExitStatus::Success,
        ExitStatus::Failure,
        ExitStatus::Usage,
        ExitStatus::NoSuchProcess,
        ExitStatus::NotMovable,
        ExitStatus::Protected,
        ExitStatus::Unreachable,
        ExitStatus::Protocol,
        ExitStatus::Module,
        ExitStatus::Permission,
        ExitStatus::StillHere,
        ExitStatus::InDoubt,
        ExitStatus::Stayed,
        ExitStatus::NoAgent,
    ];

    /// Returns the numeric exit code.
    pub fn number(self) -> u8 {
        self as u8
    }

    /// Returns the description that `--help` shows.
    pub fn description(self) -> &'static str {
        match self {
            ExitStatus::Success => {
                "success; after migrate, the process runs only on the destination"
            }
            ExitStatus::Failure => "an error without a more specific code",
            ExitStatus::Usage => "invalid command line",
            ExitStatus::NoSuchProcess => "no such process",
            ExitStatus::NotMovable => "not movable: the obstacles are listed",
            ExitStatus::Protected => "protected: a kernel thread, an init process or pmig itself",
            ExitStatus::Unreachable => "unknown host, or its agent cannot be reached",
            ExitStatus::Protocol => "protocol error, or the peer has another protocol version",
            ExitStatus::Module => "the kernel module is not loaded or has another version",
            ExitStatus::Permission => "permission denied",
            ExitStatus::StillHere => "the migration failed; the process still runs on the source",
            ExitStatus::InDoubt => "the outcome is not known yet: see pmigctl status",
            ExitStatus::Stayed => "drain: some processes stayed; doctor: a check failed",
            ExitStatus::NoAgent => "no agent runs on this host",
        }
    }
}

impl From<ExitStatus> for ExitCode {
    fn from(status: ExitStatus) -> Self {
        ExitCode::from(status.number())
    }
}
