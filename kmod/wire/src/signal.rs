// SPDX-License-Identifier: GPL-2.0
//! Signal actions and pending signals.

use crate::define::wire_struct;
use crate::record::payload;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;

/// Number of signals (`_NSIG`).
pub const SIGNAL_COUNT: u32 = 64;

/// Bytes of a `siginfo_t` that the kernel keeps (`sizeof(kernel_siginfo_t)`).
pub const SIGINFO_SIZE: usize = 48;

wire_struct! {
    /// The disposition of a signal. Only non-default actions are sent.
    pub struct Action, size = 40 {
        /// 1 to 64.
        pub signal: U32,
        /// Zero.
        pub reserved: U32,
        /// `SIG_IGN` (1) or the handler's address.
        pub handler: U64,
        /// `SA_*`.
        pub flags: U64,
        /// `sa_restorer`.
        pub restorer: U64,
        /// Signals blocked while the handler runs.
        pub mask: U64,
    }
}
payload!(Action, SignalAction, reserved = reserved);

wire_struct! {
    /// A pending signal, in queue order.
    pub struct Pending, size = 56 {
        /// The thread it is for; 0 for the whole process.
        pub tid: U32,
        /// Zero.
        pub reserved: U32,
        /// The beginning of its `siginfo_t`.
        pub siginfo: [u8; SIGINFO_SIZE],
    }
}
payload!(Pending, PendingSignal, reserved = reserved);
