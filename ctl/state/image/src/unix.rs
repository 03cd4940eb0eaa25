// SPDX-License-Identifier: GPL-2.0
//! The image of unix sockets.

use pmig_wire::unix::UnixFile;
use pmig_wire::unix::UnixMessage;
use pmig_wire::unix::UnixSocket;
use pmig_wire::unix::PATH_GONE;

/// A unix socket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnixSocketImage {
    /// The fixed part.
    pub socket: UnixSocket,
    /// Its name as in [`UnixSocket`].
    pub name: Vec<u8>,
    /// Its socket file, if it is bound to a path.
    pub file: Option<UnixFile>,
}

impl UnixSocketImage {
    /// Returns the ID of its open file.
    pub fn id(&self) -> u32 {
        self.socket.file.get()
    }

    /// Returns the ID of its peer, or 0.
    pub fn peer(&self) -> u32 {
        self.socket.peer.get()
    }

    /// Returns whether its socket file has been unlinked.
    pub fn is_gone(&self) -> bool {
        self.file
            .is_some_and(|file| file.flags.get() & PATH_GONE != 0)
    }

    /// Returns whether all of these [`unix`] bits are set.
    pub fn has(&self, flags: u32) -> bool {
        self.socket.flags.get() & flags == flags
    }
}

/// Data queued in a unix socket: a message, or a chunk of a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnixQueuedMessage {
    /// The fixed part.
    pub message: UnixMessage,
    /// IDs of the open files attached as `SCM_RIGHTS`.
    pub rights: Vec<u32>,
    /// The bytes.
    pub bytes: Vec<u8>,
}
