// SPDX-License-Identifier: GPL-2.0
//! Replicates directory trees while they are written.
//!
//! A [`Sender`] and a [`Receiver`] share a duplex byte stream. The caller runs [`Sender::round`] until a round is short,
//! freezes the writers, and runs [`Sender::last_round`]. Then each replica equals its tree in names, hard links, contents,
//! holes, owners, modes, mtimes, extended attributes (and so ACLs) and the chattr flags `aAdDiS`.
//!
//! # Design
//!
//! The sender keeps a *model* of each replica: its inodes, their names, and digests of their attributes and of each block of
//! 8 KiB. The model starts as the receiver's inventory of what it has already, and then records exactly what has been sent.
//! So a read that races with a write does no harm, provided that the write is reported. No timestamp decides anything.
//! The receiver only executes requests. A round has these steps:
//!
//! 1. Collect the reported changes.
//! 2. Compare the changed directory entries. Inodes are identified by file handle, so a known one is moved or linked, and not
//!    sent again. What has lost its name waits in an *orphan directory* of the replica until the end of this step.
//! 3. Check the destination's free space.
//! 4. Compare the changed inodes, and send the blocks and attributes that differ.
//! 5. Sync the replicas.
//!
//! The last round omits steps 3 and 5. It repeats the others until nothing differs, and fails if that does not happen.
//! Before it commits, the caller runs [`Receiver::sync`] and [`Sender::verify`].
//!
//! # Why no change is lost
//!
//! An inode is watched before it is first read, fanotify reports a change after it was made, and a report is taken before the
//! read that it causes. So a read follows every reported change. Marks are on the file system, or on every inode where that
//! fails (btrfs subvolumes), so it does not matter through which hard link or mount a change is made.
//!
//! fanotify does not report stores to a mapping, Linux AIO, or chattr. Each needs an open file. At the freeze, either that has
//! been released, which is reported, or the caller names it, or its release is deferred; for that, the last round also compares
//! what was open in the round before or has been opened since. The ranges that have changed within a large file come from
//! tracepoints; `tracking/ranges.rs` has that argument. Where either kind of tracking is unavailable or has lost events,
//! more is compared, and the round reports a [`Fallback`].
//!
//! The receiver watches the replicas likewise, writes only to inodes that it has listed or created, and reports what other
//! processes touch. The sender sets those attributes again, has those contents checked, and fails for a changed name.
//!
//! # Protocol
//!
//! A frame has two little-endian `u32` lengths, a postcard message, and a payload; together at most 4 MiB. `wire.rs` describes
//! each message. `Hello`, `Welcome` and `Failed` keep their encoding in all versions.
//!
//! | sender | receiver | when |
//! |---|---|---|
//! | `Hello` | `Welcome` | once |
//! | `Start` | for each tree: `Entry` and `Digests` …, `Done` | once |
//! | `Enter`, `Create`, `Link`, `Move`, `Remove` | | step 2 |
//! | `CheckSpace` | `Changed` …, `Done` | step 3 |
//! | `Enter`, `Select`, `Resize`, `Write`, `WriteZeros`, `Punch`, `SetAttributes` | | step 4 |
//! | `Poll` | `Done`, which is read at the next `Poll` | every 64 MiB |
//! | `End` | `Changed` …, `Done` | step 5 |
//! | `Enter`, `Check` | | after `Changed`; the last round is then repeated once |
//!
//! That is two round trips a round, and one in the last, for any number of trees. A receiver that fails sends `Failed` at once,
//! and discards requests up to the `Abort` with which the sender ends after any error. The replica is then a valid start for
//! another attempt, even after a crash, because the inventory reads it all.
//!
//! # Limits
//!
//! - The model takes about 260 bytes an inode, and 0.2 % of the data. Inode marks also keep their inodes cached.
//! - Reading a file breaks a write lease on it, and fails for that in the last round. Rounds write back large files.
//! - Where a direct write has failed with `EAGAIN` or `EFAULT` and is not retried, the replica may keep the old bytes.
//!   write(2) leaves that range undefined.
//! - An earlier copy is matched by path, and blocks by offset. Hard links between two trees become separate files.
//! - Inode numbers, ctimes, project IDs, shared extents and unwritten preallocation are not replicated. An atime travels only
//!   with another change, and `chattr +C` only to btrfs. Encrypted, case-folding and fs-verity inodes are refused.
//! - An empty directory or a special file that another process adds to a replica during the freeze stays, as if it were added
//!   just afterwards.
#![forbid(unsafe_code)]

// Each paragraph is a floor, which imports only from those before it.
mod digest;
mod error;
mod report;

mod control;
mod range_set;
mod wire;

mod inode;

mod attributes;

mod tracking;
mod tree_digest;

mod receiver;
mod sender;

#[cfg(test)]
mod tests;

pub use attributes::copy_attributes;
pub use control::Control;
pub use control::Progress;
pub use error::Error;
pub use receiver::Account;
pub use receiver::Receiver;
pub use report::Fallback;
pub use report::Round;
pub use sender::Sender;
pub use sender::Source;
pub use tree_digest::digest;
pub use tree_digest::digest_with;
pub use tree_digest::inode_digest;
pub use tree_digest::inode_digests;

const _: () = {
    const fn assert_send<T: Send>() {}
    assert_send::<(Sender<'static>, Receiver)>();
};
