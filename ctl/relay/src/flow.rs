// SPDX-License-Identifier: GPL-2.0
//! The state of a [channel](crate::channel) that outlives the process which serves it.

use pmig_sys::terminal::Termios;
use serde::Deserialize;
use serde::Serialize;
use std::collections::VecDeque;

/// Something received that waits for its turn.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Item {
    /// Data, and the credit for writing it.
    Data(Vec<u8>, u64),
    Termios(Termios),
    End,
    Reset,
}

/// The progress of both directions of a channel.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flow {
    pub(crate) inbox: VecDeque<Item>,
    /// How much of the first item is written.
    pub(crate) written: usize,
    /// The total cost of what was received, written, and credited to the other end.
    pub(crate) received: u64,
    pub(crate) delivered: u64,
    pub(crate) credited: u64,
    /// The total cost of what was sent, and what the other end has credited.
    pub(crate) sent: u64,
    pub(crate) credit: u64,
    /// Whether nothing more is read from the file, and whether nothing more is written to it.
    pub(crate) is_read_out: bool,
    pub(crate) is_written_out: bool,
    /// Whether a write has consumed the `ECONNRESET` that a read would have got.
    pub(crate) is_reset: bool,
    /// Whether input at home is announced and not yet wanted.
    pub(crate) is_offered: bool,
}

impl Flow {
    /// Returns that of a connection which has been reset.
    pub fn reset() -> Self {
        Self {
            is_read_out: true,
            is_written_out: true,
            is_reset: true,
            ..Self::default()
        }
    }
}

pub(crate) fn queued(flow: &Flow) -> impl Iterator<Item = &[u8]> {
    let all = flow.inbox.iter().enumerate();
    all.filter_map(|(index, item)| match item {
        Item::Data(data, _) if index == 0 => data.get(flow.written..),
        Item::Data(data, _) => Some(data),
        _ => None,
    })
}
