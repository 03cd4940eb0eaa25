// SPDX-License-Identifier: GPL-2.0
//! The `ioctl`s of a lease set, the file that [`crate::netlink::Command::TrackShmem`] returns for [`KIND`].
//!
//! A set *breaks* when one of its inodes is opened for writing, truncated, renamed or unlinked, or gets other attributes. It
//! is readable from then on. The system call that made the change does not return until the set is closed or its term has
//! ended, unless the process that created the set made it.

/// The `Kind` attribute that asks for a lease set.
pub const KIND: u32 = 1;

/// Adds the inode of the file descriptor in its argument. Fails with `ETXTBSY` if that is open for writing, and with `ENOSPC`
/// if the set is full.
pub const ADD: u32 = 0xe721;
/// Like [`ADD`] for the entries of a directory: the set breaks when one is created, removed or renamed.
pub const ADD_ENTRIES: u32 = 0xe724;
/// Begins a new term. Fails with `ESTALE` if the set is broken.
pub const RENEW: u32 = 0xe722;
/// Makes changes by the process that created the set wait too.
pub const DISOWN: u32 = 0xe723;

/// The length of a term in milliseconds.
pub const TERM_MS: u32 = 2000;
