// SPDX-License-Identifier: GPL-2.0
//! What the kernel has cached of a node, and until when.

use crate::protocol::Attributes;
use crate::protocol::Handle;
use crate::protocol::Time;
use pmig_sys::file::DirectoryEntry;
use std::sync::Arc;
use std::time::Duration;
use std::time::Instant;

/// A task may have used a dentry this long before its request arrives.
const WALK_TIME: Duration = Duration::from_secs(2);

/// The size, mtime and ctime.
pub(super) type Stamp = (u64, Time, Time);

pub(super) fn stamp(own: &Attributes) -> Stamp {
    (own.size, own.times[1], own.times[2])
}

/// The entries of a directory. They are valid for as long as its attributes stay so without a gap.
#[derive(Debug, Default)]
pub(super) enum Listing {
    #[default]
    Unknown,
    /// Those that an open file has read so far.
    Reading(Handle, Vec<DirectoryEntry>),
    /// With whether the kernel's cache of the directory has no other entries.
    Known(Arc<[DirectoryEntry]>, bool),
}

/// What is cached of a node.
#[derive(Debug, Default)]
pub(super) struct Cached {
    /// Until when the kernel may use its dentry, and its attributes, without asking.
    pub(super) entry_until: Option<Instant>,
    pub(super) attributes_until: Option<Instant>,
    /// When those attributes were asked for.
    pub(super) asked_at: Option<Instant>,
    /// Whether they have changed since.
    pub(super) is_stale: bool,
    /// Whether its next lookup needs no request.
    pub(super) is_prefetched: bool,
    /// For a directory that was listed: the lookups since.
    pub(super) lookups: Option<u8>,
    pub(super) listing: Listing,
    /// For a directory: whether the kernel's attributes expire with the term of the leases, or earlier.
    pub(super) is_within_term: bool,
    /// How many notifications to drop the kernel's listing are queued.
    pub(super) listing_drops: u32,
    /// The version of the file that the page cache has.
    pub(super) pages: Option<Stamp>,
    /// The version whose attributes the kernel was last given.
    pub(super) given: Option<Stamp>,
    /// Whether the kernel may still use attributes without asking, once the queued notifications are delivered.
    pub(super) has_attributes: bool,
    /// The same for pages. Each comes from a read or a write.
    pub(super) has_pages: bool,
    /// Whether home has written to it since its size was asked for a lock.
    pub(super) may_have_grown: bool,
    /// The kernel's `i_size`.
    pub(super) size: u64,
    /// The data that has come with an open, until the kernel has read it.
    pub(super) content: Option<Vec<u8>>,
    /// See [`Status::is_exclusive`].
    pub(super) is_exclusive: bool,
    /// How many requests to write it are not answered yet.
    pub(super) writes: u32,
}

fn left(until: Option<Instant>) -> Duration {
    until.map_or(Duration::ZERO, |end| {
        end.saturating_duration_since(Instant::now())
    })
}

impl Cached {
    /// Returns whether a request may have come through a dentry that the server was not asked about.
    pub(super) fn may_have_dentry(&self) -> bool {
        !left(self.entry_until.map(|end| end + WALK_TIME)).is_zero()
    }

    pub(super) fn entry_time(&self) -> Duration {
        left(self.entry_until)
    }

    pub(super) fn attributes_time(&self) -> Duration {
        left(self.attributes_until.filter(|_| !self.is_stale))
    }

    /// Notes that the kernel gets these attributes.
    pub(super) fn give(&mut self, own: &Attributes) {
        (self.given, self.size) = (Some(stamp(own)), own.size);
    }

    /// Notes that the file has changed, or is about to.
    pub(super) fn outdate(&mut self) {
        (self.is_stale, self.is_prefetched, self.content) = (true, false, None);
        self.listing = Listing::Unknown;
    }
}
