// SPDX-License-Identifier: GPL-2.0
//! Pty pairs whose master is inside the tree, and controlling terminals.

use crate::define::wire_enum;
use crate::define::wire_struct;
use crate::record::payload;
use zerocopy::little_endian::U16;
use zerocopy::little_endian::U32;

/// The master of its pair; otherwise its slave. A bit of [`TerminalFile::flags`].
pub const TERMINAL_MASTER: u32 = 1;

wire_struct! {
    /// Links an open file to its pty pair.
    pub struct TerminalFile, size = 12 {
        /// ID of its [`crate::file::File`].
        pub file: U32,
        /// ID of the [`Terminal`].
        pub pair: U32,
        /// [`TERMINAL_MASTER`].
        pub flags: U32,
    }
}
payload!(TerminalFile, TerminalFile);

/// Properties of a pair. Bits of [`Terminal::flags`].
pub mod pair {
    /// The slave is locked (`TIOCSPTLCK`).
    pub const LOCKED: u32 = 1 << 0;
    /// The master is in packet mode (`TIOCPKT`).
    pub const PACKET: u32 = 1 << 1;
    /// Exclusive mode: only root can open the slave again (`TIOCEXCL`).
    pub const EXCLUSIVE: u32 = 1 << 2;
    /// The slave was opened and closed: reads of the master fail once the queue is empty.
    pub const CLOSED: u32 = 1 << 3;
    /// A process outside the stream has an end open.
    pub const OUTSIDE: u32 = 1 << 4;
    /// Output is stopped (`Ctrl-S`, `TCOOFF`), or the master's is.
    pub const STOPPED: u32 = 1 << 5;
    /// It has transient state that cannot be restored: a pending echo, a packet mode status, an unfinished `VLNEXT`.
    pub const PENDING: u32 = 1 << 6;
    /// The line discipline is not `N_TTY`.
    pub const DISCIPLINE: u32 = 1 << 7;
    /// All of them.
    pub const ALL: u32 = (1 << 8) - 1;
}

wire_struct! {
    /// One pty pair. All settings are the slave's; the master has none.
    #[doc(alias = "pty")]
    pub struct Terminal, size = 84 {
        /// ID within the stream; never 0.
        pub pair: U32,
        /// Its number in `/dev/pts`.
        pub index: U32,
        /// See [`pair`].
        pub flags: U32,
        /// The session whose controlling terminal it is, 0 for none.
        pub session: U32,
        /// The foreground process group, 0 for none.
        pub foreground: U32,
        /// Owner of the file in `/dev/pts`.
        pub uid: U32,
        /// Its group.
        pub gid: U32,
        /// Its permissions.
        pub mode: U32,
        /// As `termios2.c_iflag`, and so on.
        pub input: U32,
        /// `c_oflag`
        pub output: U32,
        /// `c_cflag`
        pub control: U32,
        /// `c_lflag`
        pub local: U32,
        /// `c_ispeed`
        pub input_speed: U32,
        /// `c_ospeed`
        pub output_speed: U32,
        /// As `winsize`.
        pub rows: U16,
        /// `ws_col`
        pub columns: U16,
        /// `ws_xpixel`
        pub width: U16,
        /// `ws_ypixel`
        pub height: U16,
        /// `c_cc`
        pub characters: [u8; 19],
        /// `c_line`
        pub discipline: u8,
    }
}
payload!(Terminal, Terminal);

wire_enum! {
    /// The kind of data in a [`TerminalData`]. Wire values are stable; 0 is invalid.
    pub enum Waiting: u32 {
        /// Written to the slave, or echoed, and not yet read from the master.
        Output = 1,
        /// A complete input line; its last byte is the delimiter.
        Line = 2,
        /// A line, which may be empty, that was ended by the end-of-file character.
        End = 3,
        /// An incomplete input line or, in non-canonical mode, all input.
        Rest = 4,
        /// Written to the master, and not yet processed because the line discipline's buffer is full.
        Unseen = 5,
    }
}

wire_struct! {
    /// A chunk of the data queued in a pty pair. The tail is the data; the records of one pair are in order.
    pub struct TerminalData, size = 8 {
        /// ID of the [`Terminal`].
        pub pair: U32,
        /// A [`Waiting`].
        pub kind: U32,
    }
}
payload!(TerminalData, TerminalData, tail = true);

wire_struct! {
    /// The controlling terminal of a process.
    pub struct ControllingTerminal, size = 8 {
        /// PID of the process.
        pub pid: U32,
        /// ID of the [`Terminal`].
        pub pair: U32,
    }
}
payload!(ControllingTerminal, ControllingTerminal);
