// SPDX-License-Identifier: GPL-2.0
//! What a deputy and its proxy tell each other. Each message arrives once, and all in order.

use crate::spec::ChannelId;
use crate::spec::ChannelSpec;
use pmig_sys::terminal::Termios;
use pmig_sys::terminal::Window;
use serde::Deserialize;
use serde::Serialize;

/// A message between the two ends of a relay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// Something has happened to a channel.
    Channel(ChannelId, Event),
    /// From the deputy: a listener has accepted this connection.
    Accepted(ChannelSpec),
    /// From the deputy: whether its process group is the foreground process group of its terminal.
    Foreground(bool),
    /// From the deputy: it has received a signal.
    Signal {
        /// Its number.
        number: i32,
        /// The value of a signal from sigqueue(3).
        value: Option<u64>,
        /// Where it was sent.
        scope: Scope,
    },
    /// From the proxy: the process has stopped.
    Stopped {
        /// By this signal.
        signal: i32,
        /// How many `SIGCONT`s the proxy had got from the deputy by then.
        continues: u64,
    },
    /// From the proxy: the process has continued.
    Continued,
    /// From the proxy: the process has ended.
    Exited {
        /// Its wait status.
        status: i32,
        /// Whether [`Message::Finished`] holds as well.
        is_last: bool,
    },
    /// From the proxy: its descendants have ended too, and all their output has been sent.
    Finished,
    /// A request or an answer of homefs, in the bytes that follow the message.
    File,
}

/// The addressee of a signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Scope {
    /// The process alone.
    Process,
    /// Its process group.
    Group,
    /// The foreground process group, by a key of the terminal.
    Terminal,
}

/// An event of one channel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    /// The bytes that follow the message were read: a part of a stream, or one datagram.
    Data,
    /// Data of this total [cost](crate::channel) has been written.
    Credit(u64),
    /// End of file: no more data follows.
    End,
    /// The connection was reset: no more data follows.
    Reset,
    /// No more data can be written.
    Closed,
    /// From the deputy: a shared file has input, which it leaves there until it is wanted.
    Readable,
    /// From the proxy: a task waits for at most this many bytes of that input.
    Want(u64),
    /// The terminal has these settings now.
    Termios(Termios),
    /// From the deputy: the terminal has this size now.
    Window(Window),
    /// The next data comes with this file descriptor, or with one that cannot be relayed.
    Passed(Option<ChannelSpec>),
    /// The socket that was last [passed](Event::Passed) has a send buffer of this size.
    PassedSendBuffer(u32),
}
