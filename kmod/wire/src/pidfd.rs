// SPDX-License-Identifier: GPL-2.0
//! pidfds. The agent captures and recreates them; the module only lists them.

use crate::define::wire_enum;
use crate::define::wire_struct;
use crate::record::payload;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;

/// Refers to a thread, not to its process. A bit of [`Pidfd::flags`].
pub const PIDFD_THREAD: u32 = 1;
/// Kills its process on the last close. A bit of [`Pidfd::flags`].
pub const PIDFD_AUTOKILL: u32 = 2;
/// Carries core dump information of its process. A bit of [`Pidfd::flags`].
pub const PIDFD_CORE_DUMP: u32 = 4;
/// The kernel has kept no exit status of its reaped task. A bit of [`Pidfd::flags`].
pub const PIDFD_NO_STATUS: u32 = 8;

wire_enum! {
    /// What a pidfd refers to. Wire values are stable; 0 is invalid.
    pub enum Target: u32 {
        /// A live task or zombie of the stream; [`Pidfd::number`] is its TID.
        Task = 1,
        /// A reaped task; [`Pidfd::number`] is its wait status.
        Gone = 2,
        /// A task outside the stream.
        Outside = 3,
    }
}

wire_struct! {
    /// A pidfd. Those with the same [`crate::file::File::inode`] refer to the same task.
    pub struct Pidfd, size = 16 {
        /// ID of its [`crate::file::File`].
        pub file: U32,
        /// [`PIDFD_THREAD`], [`PIDFD_AUTOKILL`], [`PIDFD_CORE_DUMP`], [`PIDFD_NO_STATUS`].
        pub flags: U32,
        /// A [`Target`].
        pub target: U32,
        /// See [`Target`]; 0 for one outside.
        pub number: U32,
    }
}
payload!(Pidfd, Pidfd);

wire_struct! {
    /// The pidfs inode number to restore for a process, which programs use to identify it. Only the destination agent
    /// writes this record, for the module.
    pub struct PidfdInode, size = 16 {
        /// A file descriptor of the process that is being restored.
        pub fd: U32,
        /// The thread whose unshared fd table has the descriptor; 0 otherwise.
        pub tid: U32,
        /// The inode number.
        pub inode: U64,
    }
}
payload!(PidfdInode, PidfdInode);

/// How a task exited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// It exited with this code.
    Code(u32),
    /// This signal killed it.
    Signal(u32),
}

impl Pidfd {
    /// Decodes the wait status of a reaped task; `None` if it is impossible. [`PIDFD_CORE_DUMP`] indicates a core dump.
    pub fn end(&self) -> Option<End> {
        /// Signals that do not terminate by default: CHLD, CONT, STOP, TSTP, TTIN, TTOU, URG, WINCH.
        const NON_FATAL: u64 = 1 << 17 | 0x1f << 18 | 1 << 23 | 1 << 28;
        let status = self.number.get();
        let signal = status & 0x7f;
        match (status >> 8, signal) {
            (code @ 0..=0xff, 0) if status & 0xff == 0 => Some(End::Code(code)),
            (0, 1..=64) if NON_FATAL.wrapping_shr(signal) & 1 == 0 => Some(End::Signal(signal)),
            _ => None,
        }
    }
}
