// SPDX-License-Identifier: GPL-2.0
//! System V shared memory, semaphores and message queues. The queries change nothing, not even a timestamp.

use crate::check_errno;
use serde::Deserialize;
use serde::Serialize;
use std::ffi::c_long;
use std::io;

const IPC_RMID: c_long = libc::IPC_RMID as c_long;
const IPC_STAT: c_long = libc::IPC_STAT as c_long;
const GETPID: c_long = libc::GETPID as c_long;
const GETALL: c_long = libc::GETALL as c_long;
const GETNCNT: c_long = libc::GETNCNT as c_long;
const GETZCNT: c_long = libc::GETZCNT as c_long;
const MSG_COPY: c_long = libc::MSG_COPY as c_long;

/// An upper bound on the 64-bit words of `struct shmid64_ds`, `semid64_ds` and `msqid64_ds`.
const WORDS: usize = 16;
/// Index of the first word after `struct ipc64_perm`.
const REST: usize = 6;

/// The kinds of objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// Shared memory segments.
    SharedMemory,
    /// Semaphore sets.
    Semaphores,
    /// Message queues.
    Messages,
}

impl Kind {
    /// Returns the `*get` and `*ctl` system calls, and the command that queries by index (`SHM_STAT`, `SEM_STAT`,
    /// `MSG_STAT`).
    fn calls(self) -> (c_long, c_long, c_long) {
        match self {
            Self::SharedMemory => (libc::SYS_shmget, libc::SYS_shmctl, 13),
            Self::Semaphores => (libc::SYS_semget, libc::SYS_semctl, 18),
            Self::Messages => (libc::SYS_msgget, libc::SYS_msgctl, 11),
        }
    }
}

/// `struct ipc64_perm`
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Permissions {
    /// The key; 0 for `IPC_PRIVATE`.
    pub key: u32,
    /// UID of the owner.
    pub uid: u32,
    /// GID of the owner.
    pub gid: u32,
    /// UID of the creator.
    pub creator_uid: u32,
    /// GID of the creator.
    pub creator_gid: u32,
    /// Permission bits, and flags such as `SHM_DEST`.
    pub mode: u32,
}

/// A shared memory segment. Times are in seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Segment {
    /// Key, ownership and mode.
    pub permissions: Permissions,
    /// Size in bytes.
    pub size: u64,
    /// When it was last attached.
    pub attached: i64,
    /// When it was last detached.
    pub detached: i64,
    /// When it was created or changed.
    pub changed: i64,
    /// PID of the creator.
    pub creator_pid: u32,
    /// PID of the last process to attach or detach it.
    pub last_pid: u32,
    /// Number of attachments.
    pub attachments: u64,
}

/// A semaphore set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Set {
    /// Key, ownership and mode.
    pub permissions: Permissions,
    /// Time of the last `semop`.
    pub operated: i64,
    /// When it was created or changed.
    pub changed: i64,
    /// Number of semaphores.
    pub count: usize,
}

/// A semaphore of a set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Semaphore {
    /// Its value.
    pub value: u16,
    /// PID of the last process to change it.
    pub pid: u32,
    /// Number of waiting threads.
    pub waiters: usize,
}

/// A message queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Queue {
    /// Key, ownership and mode.
    pub permissions: Permissions,
    /// When a message was last sent.
    pub sent: i64,
    /// When one was last received.
    pub received: i64,
    /// When it was created or changed.
    pub changed: i64,
    /// Queued bytes.
    pub bytes: u64,
    /// Queued messages.
    pub count: u64,
    /// Capacity in bytes (`msg_qbytes`).
    pub most: u64,
    /// PID of the last sender.
    pub sender_pid: u32,
    /// PID of the last receiver.
    pub receiver_pid: u32,
}

fn halves(word: u64) -> (u32, u32) {
    (word as u32, (word >> 32) as u32)
}

/// Calls `shmctl`, `semctl` or `msgctl`. Returns the result and the structure that the kernel wrote.
fn control(kind: Kind, id: u32, command: c_long) -> io::Result<(c_long, [u64; WORDS])> {
    let mut words = [0u64; WORDS];
    let (_, call, _) = kind.calls();
    let buffer = words.as_mut_ptr();
    // SAFETY: the structure that the kernel writes is smaller than `words`, which outlives the call.
    let result = unsafe {
        match kind {
            Kind::Semaphores => libc::syscall(call, id, 0, command, buffer),
            _ => libc::syscall(call, id, command, buffer),
        }
    };
    Ok((check_errno(result)?, words))
}

fn permissions(words: &[u64; WORDS]) -> Permissions {
    let (key, uid) = halves(words[0]);
    let (gid, creator_uid) = halves(words[1]);
    let (creator_gid, mode) = halves(words[2]);
    Permissions {
        key,
        uid,
        gid,
        creator_uid,
        creator_gid,
        mode,
    }
}

/// Returns the status of a shared memory segment.
pub fn segment(id: u32) -> io::Result<Segment> {
    let (_, words) = control(Kind::SharedMemory, id, IPC_STAT)?;
    let (creator_pid, last_pid) = halves(words[REST + 4]);
    Ok(Segment {
        permissions: permissions(&words),
        size: words[REST],
        attached: words[REST + 1] as i64,
        detached: words[REST + 2] as i64,
        changed: words[REST + 3] as i64,
        creator_pid,
        last_pid,
        attachments: words[REST + 5],
    })
}

/// Returns the status of a semaphore set.
pub fn set(id: u32) -> io::Result<Set> {
    let (_, words) = control(Kind::Semaphores, id, IPC_STAT)?;
    Ok(Set {
        permissions: permissions(&words),
        operated: words[REST] as i64,
        changed: words[REST + 2] as i64,
        count: words[REST + 4] as usize,
    })
}

/// Returns the `count` semaphores of a set.
pub fn semaphores(id: u32, count: usize) -> io::Result<Vec<Semaphore>> {
    // A set never changes its size, but its ID may have been reused by a larger one.
    let mut values = vec![0u16; count.max(1 << 16)];
    let buffer = values.as_mut_ptr();
    // SAFETY: `values` has room for the largest set (`SEMMSL`, at most 65536 values of 16 bits), and outlives the call.
    check_errno(unsafe { libc::syscall(libc::SYS_semctl, id, 0, GETALL, buffer) })?;
    let query = |index: usize, command: c_long| {
        // SAFETY: no pointer is passed.
        check_errno(unsafe { libc::syscall(libc::SYS_semctl, id, index, command, 0) })
    };
    let one = |(index, value): (usize, &u16)| {
        let waiters = query(index, GETNCNT)?.saturating_add(query(index, GETZCNT)?);
        Ok(Semaphore {
            value: *value,
            pid: query(index, GETPID)? as u32,
            waiters: waiters as usize,
        })
    };
    values.iter().take(count).enumerate().map(one).collect()
}

/// Returns the status of a message queue.
pub fn queue(id: u32) -> io::Result<Queue> {
    let (_, words) = control(Kind::Messages, id, IPC_STAT)?;
    let (sender_pid, receiver_pid) = halves(words[REST + 6]);
    Ok(Queue {
        permissions: permissions(&words),
        sent: words[REST] as i64,
        received: words[REST + 1] as i64,
        changed: words[REST + 2] as i64,
        bytes: words[REST + 3],
        count: words[REST + 4],
        most: words[REST + 5],
        sender_pid,
        receiver_pid,
    })
}

/// Returns the type and text of the message at `index` without dequeuing it, or `None` past the end of the queue.
/// `size` is the maximum length of the text.
pub fn message(id: u32, index: u64, size: usize) -> io::Result<Option<(i64, Vec<u8>)>> {
    let mut bytes = vec![0u8; size.saturating_add(size_of::<i64>())];
    let how = MSG_COPY | c_long::from(libc::IPC_NOWAIT);
    let buffer = bytes.as_mut_ptr();
    // SAFETY: the kernel writes the type and at most `size` bytes; `bytes` has room for both, and outlives the call.
    let result = unsafe { libc::syscall(libc::SYS_msgrcv, id, buffer, size, index, how) };
    match check_errno(result) {
        Ok(length) => {
            let text = bytes.split_off(size_of::<i64>());
            let kind = bytes
                .first_chunk()
                .map_or(0, |kind| i64::from_ne_bytes(*kind));
            let text = text.get(..length as usize).unwrap_or_default().to_vec();
            Ok(Some((kind, text)))
        }
        Err(error) if error.raw_os_error() == Some(libc::ENOMSG) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns whether an object occupies the index of `id`, regardless of the sequence number.
pub fn is_taken(kind: Kind, id: u32) -> bool {
    let (_, _, query) = kind.calls();
    match control(kind, id, query) {
        Ok(_) => true,
        Err(error) => error.raw_os_error() == Some(libc::EACCES),
    }
}

/// Returns whether an object has this key.
pub fn has_key(kind: Kind, key: u32) -> bool {
    let (get, ..) = kind.calls();
    // SAFETY: no pointer is passed.
    let result = unsafe {
        match kind {
            Kind::Messages => libc::syscall(get, key, 0),
            _ => libc::syscall(get, key, 0, 0),
        }
    };
    match check_errno(result) {
        Ok(_) => true,
        Err(error) => error.raw_os_error() != Some(libc::ENOENT),
    }
}

/// Removes an object.
pub fn remove(kind: Kind, id: u32) -> io::Result<()> {
    control(kind, id, IPC_RMID).map(|_| ())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_objects_are_not_found() {
        const NOWHERE: u32 = 0x7fff_7ffe;
        assert!(segment(NOWHERE).is_err());
        assert!(set(NOWHERE).is_err());
        assert!(queue(NOWHERE).is_err());
        for kind in [Kind::SharedMemory, Kind::Semaphores, Kind::Messages] {
            assert!(remove(kind, NOWHERE).is_err());
            assert!(!has_key(kind, 0x706d_6967));
        }
    }
}
