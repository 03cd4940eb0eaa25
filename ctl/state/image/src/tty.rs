// SPDX-License-Identifier: GPL-2.0
//! The data queued in ptys.

use pmig_wire::tty::TerminalData;

/// A chunk of the data queued in a pty pair.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TerminalBytes {
    /// The pair, and the kind of data.
    pub data: TerminalData,
    /// The bytes.
    pub bytes: Vec<u8>,
}
