// SPDX-License-Identifier: GPL-2.0
//! Finds deadlocks of POSIX locks. The kernel cannot: here they are OFD locks, and nobody waits for them in it.

use crate::paths::Inode;
use crate::protocol::Lock;
use crate::protocol::SessionId;
use crate::store::locks::held;
use crate::store::locks::Locks;
use crate::store::locks::END;
use pmig_relay::files::LockRange;
use pmig_sys::procfs;
use std::collections::HashSet;
use std::io;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Owner {
    Away(SessionId, u64),
    /// A process of this host.
    Home(u32),
}

/// A lock that an owner waits for, or holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::store) struct Waiter {
    owner: Owner,
    /// Without the device, which on btrfs is another in `/proc/locks` than in `stat`.
    inode: u64,
    range: LockRange,
}

impl Waiter {
    pub(in crate::store) fn new(session: SessionId, (_, inode): Inode, lock: &Lock) -> Self {
        Self {
            owner: Owner::Away(session, lock.owner),
            inode,
            range: lock.range,
        }
    }

    fn is_blocked_by(&self, other: &Self) -> bool {
        let (own, theirs) = (self.range, other.range);
        self.owner != other.owner
            && self.inode == other.inode
            && (own.is_exclusive || theirs.is_exclusive)
            && own.start <= theirs.last
            && theirs.start <= own.last
    }
}

/// Parses a line of `/proc/locks`. Returns a POSIX lock, and whether it is only waited for.
fn parse(line: &str) -> Option<(Waiter, bool)> {
    let words: Vec<&str> = line.split_ascii_whitespace().collect();
    let [ref before @ .., "POSIX", _, how, pid, file, start, last] = words[..] else {
        return None;
    };
    let lock = Waiter {
        owner: Owner::Home(pid.parse().ok()?),
        inode: file.rsplit(':').next()?.parse().ok()?,
        range: LockRange {
            start: start.parse().ok()?,
            last: last.parse().unwrap_or(END),
            is_exclusive: how == "WRITE",
        },
    };
    Some((lock, before.contains(&"->")))
}

/// Returns whether `first` waits, through other waits, for a lock of its own owner.
fn is_in_cycle(first: &Waiter, waiters: &[Waiter], holders: &[Waiter]) -> bool {
    let (mut rest, mut seen) = (vec![first], HashSet::new());
    while let Some(waiter) = rest.pop() {
        for holder in holders.iter().filter(|holder| waiter.is_blocked_by(holder)) {
            if holder.owner == first.owner {
                return true;
            }
            if seen.insert(holder.owner) {
                rest.extend(waiters.iter().filter(|next| next.owner == holder.owner));
            }
        }
    }
    false
}

impl Locks {
    /// Returns the index of the last of `own` that is in a deadlock.
    pub(in crate::store) fn deadlocked(&self, own: &[Waiter]) -> io::Result<Option<usize>> {
        let mut holders = Vec::new();
        for (key, holder) in self.holders.iter().filter(|(key, _)| !key.is_whole) {
            holders.extend(held(&holder.file, false)?.into_iter().map(|range| Waiter {
                owner: Owner::Away(key.session, key.owner),
                inode: key.inode.1,
                range,
            }));
        }
        // Reading the list stops all locking on this host for a moment.
        if !holders
            .iter()
            .any(|holder| own.iter().any(|waiter| waiter.owner == holder.owner))
        {
            return Ok(None);
        }
        let mut waiters = own.to_vec();
        for (lock, waits) in procfs::read_to_string("/proc/locks")?
            .lines()
            .filter_map(parse)
        {
            match waits {
                true => waiters.push(lock),
                false => holders.push(lock),
            }
        }
        Ok(own
            .iter()
            .rposition(|first| is_in_cycle(first, &waiters, &holders)))
    }
}
