// SPDX-License-Identifier: GPL-2.0
//! AppArmor labels of threads, open files and sockets. Anything without a record is unconfined.

use crate::define::wire_enum;
use crate::define::wire_struct;
use crate::record::payload;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;

/// Separator between the profiles of a stacked label.
pub const STACKED: &str = "//&";

/// Maximum number of labels in one tree.
pub const MAX_LABELS: usize = 1024;
/// Maximum length of a label name: AppArmor reads it from one page, after a command word.
pub const MAX_NAME: usize = 4000;

/// The socket's peer label is unchanged since AppArmor last checked the pair. A bit of [`FileLabel::flags`].
pub const PEER_SEEN: u32 = 1;

wire_struct! {
    /// A label. The tail is its name: one profile name, or several joined by [`STACKED`]. A hat is named `profile//hat`.
    #[doc(alias = "apparmor")]
    pub struct Label, size = 4 {
        /// ID within the stream, counting from 1.
        pub id: U32,
    }
}
payload!(Label, Label, tail = true);

wire_struct! {
    /// The confinement of a thread. Label ID 0 means none.
    pub struct ThreadLabel, size = 32 {
        /// TID of the thread.
        pub tid: U32,
        /// Its label; 0 if it is unconfined.
        pub label: U32,
        /// The label to return to when it leaves its hat.
        pub previous: U32,
        /// The label for the next `execve` (`onexec`).
        pub next: U32,
        /// The label recorded under `no_new_privs` (`nnp`): later labels must be at least as restrictive.
        pub bound: U32,
        /// Zero.
        pub reserved: U32,
        /// The `change_hat` token; or 1 if [`ThreadLabel::next`] is stacked on its label, and 0 if it replaces it.
        pub token: U64,
    }
}
payload!(ThreadLabel, ThreadLabel, reserved = reserved);

wire_struct! {
    /// The label cached in an open file. AppArmor revalidates when another label uses the file, or needs another
    /// permission.
    pub struct FileLabel, size = 28 {
        /// ID of its [`crate::file::File`].
        pub file: U32,
        /// For the module: its file descriptor in the agent. 0 otherwise.
        pub fd: U32,
        /// The label that opened it; 0 for unconfined.
        pub label: U32,
        /// The granted permissions, as AppArmor permission bits.
        pub allowed: U32,
        /// For a socket: the label of its creator; 0 for unconfined.
        pub socket: U32,
        /// For a socket: the label that `SO_PEERSEC` returns; 0 for none or unconfined.
        pub peer: U32,
        /// [`PEER_SEEN`]
        pub flags: U32,
    }
}
payload!(FileLabel, FileLabel);

wire_struct! {
    /// A profile as the source has it, for comparison; the tail is its name.
    pub struct Profile, size = 36 {
        /// A [`Mode`].
        pub mode: U32,
        /// SHA-256 of the compiled policy; zeros if unknown.
        pub hash: [u8; 32],
    }
}
payload!(Profile, Profile, tail = true);

wire_enum! {
    /// The mode of a profile. Wire values are stable; 0 is invalid.
    pub enum Mode: u32 {
        /// Denies violations.
        Enforce = 1,
        /// Only logs violations.
        Complain = 2,
        /// Kills the task on a violation.
        Kill = 3,
        /// Allows everything.
        Unconfined = 4,
        /// Prompts a user-space agent.
        User = 5,
    }
}

impl Mode {
    const NAMES: [(Self, &'static str); 5] = [
        (Self::Enforce, "enforce"),
        (Self::Complain, "complain"),
        (Self::Kill, "kill"),
        (Self::Unconfined, "unconfined"),
        (Self::User, "user"),
    ];

    /// Returns the mode that AppArmor calls `name`.
    pub fn from_name(name: &str) -> Option<Self> {
        let found = Self::NAMES.into_iter().find(|(_, own)| *own == name);
        found.map(|(mode, _)| mode)
    }

    /// Returns AppArmor's name for the mode.
    pub fn name(self) -> &'static str {
        let found = Self::NAMES.into_iter().find(|(mode, _)| *mode == self);
        found.map_or("", |(_, name)| name)
    }
}
