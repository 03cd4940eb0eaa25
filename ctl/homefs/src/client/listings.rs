// SPDX-License-Identifier: GPL-2.0
//! Lists directories, and repeats the listing of one that has not changed.
//!
//! The server reports each change that precedes an open before it answers that. So only the first pass after an open is repeated.
//!
//! With `FOPEN_CACHE_DIR` the kernel repeats it, also after a rewind (`fuse_readdir_cached()`, fs/fuse/readdir.c). So only a
//! leased directory gets that flag, and its pages are dropped before the lease ends. All open files with the flag fill one
//! cache, where the entries of two listings could mix. So only one at a time has it. After a pass that has stopped early, the
//! kernel may never complete that cache, and then asks for each listing.
//!
//! This program or its notifier may be late for the end of a term. But the kernel renews expired attributes before each pass. So
//! those of such a directory expire with the term, and their renewal waits until the pages are dropped.

use crate::client::cached::Listing;
use crate::client::calls::sequel;
use crate::client::calls::Requests;
use crate::client::nodes::NodeId;
use crate::client::nodes::Side;
use crate::client::notifier::Stale;
use crate::client::replies::file_type;
use crate::client::state::Client;
use crate::client::state::Pass;
use crate::protocol::Context;
use crate::protocol::Handle;
use crate::protocol::Outcome;
use crate::protocol::Request as Call;
use fuser::FileHandle;
use fuser::FopenFlags;
use fuser::INodeNo;
use fuser::ReplyDirectory;
use fuser::ReplyOpen;
use fuser::Request;
use pmig_sys::file::DirectoryEntry;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::time::Duration;

/// A larger listing is not kept.
const MAX_ENTRIES: usize = 16_384;

fn fill(mut reply: ReplyDirectory, entries: &[DirectoryEntry]) {
    for (inode, next, kind, name) in entries {
        let kind = file_type(u32::from(*kind) << 12);
        if reply.add(INodeNo(*inode), *next, kind, OsStr::from_bytes(name)) {
            break;
        }
    }
    reply.ok();
}

/// Returns the index of the entry that a read at `offset` begins with.
fn index_of(entries: &[DirectoryEntry], offset: u64) -> Option<usize> {
    match offset {
        0 => Some(0),
        _ => Some(entries.iter().position(|(_, next, ..)| *next == offset)? + 1),
    }
}

impl Client {
    /// Answers an open of a file or a directory with its leased `handle`.
    pub(super) fn reply_leased(&mut self, id: NodeId, handle: Handle, reply: ReplyOpen) {
        let Some(flags) = self.cache_listing(id, handle) else {
            return reply.opened(FileHandle(handle), FopenFlags::FOPEN_KEEP_CACHE);
        };
        let was_within_term = self
            .nodes
            .get_mut(id)
            .is_some_and(|node| std::mem::replace(&mut node.cached.is_within_term, true));
        let answer = move |_: &mut Self| reply.opened(FileHandle(handle), flags);
        match was_within_term {
            true => answer(self),
            false => self
                .notifier
                .after_invalidating_listed(id, Stale::Attributes, answer),
        }
    }

    /// Returns how long the kernel may keep the attributes of a node that it is about to get.
    pub(super) fn kernel_attributes_time(&mut self, id: NodeId) -> Duration {
        let is_within_term = self
            .nodes
            .get(id)
            .is_some_and(|node| node.cached.is_within_term);
        let term = is_within_term.then(|| self.listing_term()).flatten();
        match self.nodes.get_mut(id).map(|node| &mut node.cached) {
            Some(cached) if cached.listing_drops == 0 => {
                cached.is_within_term = term.is_some();
                cached.attributes_time().min(term.unwrap_or(Duration::MAX))
            }
            _ => Duration::ZERO,
        }
    }

    /// Returns the flags of a leased open, if the kernel may repeat its listing.
    fn cache_listing(&mut self, id: NodeId, handle: Handle) -> Option<FopenFlags> {
        // The attributes of a pinned directory may outlast a term.
        let node = self.nodes.get(id).filter(|node| node.pin.is_none())?;
        let Listing::Known(entries, is_in_kernel) = &node.cached.listing else {
            return None;
        };
        let is_cached = |own| self.files.get(own).is_some_and(|file| file.is_cached);
        if node.cached.attributes_time().is_zero() || node.handles.iter().any(is_cached) {
            return None;
        }
        let mut flags = FopenFlags::FOPEN_CACHE_DIR;
        flags.set(FopenFlags::FOPEN_KEEP_CACHE, *is_in_kernel);
        let file = self.files.get_mut(&handle)?;
        (file.is_cached, file.pass) = (true, Pass::Leased(entries.clone()));
        self.leases.has_listings = true;
        self.note_listing(id);
        Some(flags)
    }

    /// Makes the kernel ask for the listings that it has repeated. Returns the last node that the notifier has got.
    pub(super) fn end_listings(&mut self) -> Option<NodeId> {
        self.leases.has_listings = false;
        let mut last = None;
        for file in self.files.values_mut() {
            if let Pass::Leased(entries) = &file.pass {
                file.pass = Pass::Repeated(entries.clone());
            }
            let id = file.node;
            if file.is_cached
                && file.is_directory()
                && let Some(node) = self.nodes.get_mut(id)
            {
                node.cached.listing_drops += 1;
                let dropped = move |client: &mut Self| {
                    if let Some(node) = client.nodes.get_mut(id) {
                        node.cached.listing_drops = node.cached.listing_drops.saturating_sub(1);
                    }
                };
                self.notifier
                    .after_invalidating_listed(id, Stale::Pages, dropped);
                last = Some(id);
            }
        }
        last
    }

    /// Returns the listing that `handle` repeats. It keeps that for its whole pass, since the offsets of some file systems hold
    /// only for one open file.
    fn repeated(&mut self, handle: Handle, offset: u64) -> Option<Arc<[DirectoryEntry]>> {
        let file = self.files.get_mut(&handle)?;
        let cached = &mut self.nodes.get_mut(file.node)?.cached;
        if let Pass::Leased(entries) = &file.pass {
            if let Listing::Known(known, is_in_kernel) = &mut cached.listing
                && Arc::ptr_eq(known, entries)
                && index_of(entries, offset).is_some()
            {
                // Not before: the kernel drops the old pages only after the reply to the open.
                *is_in_kernel = true;
                return Some(entries.clone());
            }
            file.pass = Pass::Repeated(entries.clone());
        }
        let is_first = matches!(file.pass, Pass::Unread) && offset == 0;
        if is_first && file.side == Side::Home && !cached.attributes_time().is_zero() {
            file.pass = match &cached.listing {
                Listing::Known(entries, _) => Pass::Repeated(entries.clone()),
                _ => {
                    cached.listing = Listing::Reading(handle, Vec::new());
                    Pass::Asked
                }
            };
        } else if offset == 0 || matches!(file.pass, Pass::Unread) {
            file.pass = Pass::Asked;
        }
        match &file.pass {
            Pass::Repeated(entries) => Some(entries.clone()),
            _ => None,
        }
    }

    fn reply_entries(
        &mut self,
        (id, handle): (NodeId, Handle),
        entries: &[DirectoryEntry],
        reply: ReplyDirectory,
    ) {
        self.note_listing(id);
        // An open file still fills the kernel's cache after the end of its lease.
        let file = self.files.get(&handle);
        if file.is_some_and(|own| own.is_cached && !matches!(own.pass, Pass::Leased(_))) {
            if let Some(node) = self.nodes.get_mut(id)
                && let Listing::Known(_, is_in_kernel) = &mut node.cached.listing
            {
                *is_in_kernel = false;
            }
            // This reply would complete it (`fuse_readdir_cache_end()`).
            if entries.is_empty() {
                return self
                    .notifier
                    .after_invalidating_listed(id, Stale::Pages, |_| reply.ok());
            }
        }
        fill(reply, entries);
    }

    /// Adds the answer to a read of `handle` at `offset` to the listing that it is reading.
    fn record(&mut self, (node, handle): (u64, Handle), offset: u64, read: Vec<DirectoryEntry>) {
        let Some(node) = self.nodes.get_mut(node) else {
            return;
        };
        let listing = &mut node.cached.listing;
        if let Listing::Reading(reader, entries) = listing
            && *reader == handle
        {
            // The kernel may have taken only a part of the last answer.
            match index_of(entries, offset).filter(|index| index + read.len() <= MAX_ENTRIES) {
                Some(index) if !read.is_empty() => drop(entries.splice(index.., read)),
                Some(index) if index == entries.len() => {
                    *listing = Listing::Known(std::mem::take(entries).into(), false)
                }
                _ => *listing = Listing::Unknown,
            }
        }
    }
}

impl Requests {
    pub(super) fn list(
        &self,
        request: &Request,
        (node, handle): (INodeNo, FileHandle),
        offset: u64,
        reply: ReplyDirectory,
    ) {
        self.with(request, move |client, caller| {
            if let Some(entries) = client.repeated(handle.0, offset)
                && let Some(index) = index_of(&entries, offset)
            {
                return client.reply_entries((node.0, handle.0), &entries[index..], reply);
            }
            let call = (Call::List(handle.0, offset), Context::default());
            let then = sequel(reply, move |client, answer, reply| {
                if let Outcome::Entries(read) = answer.outcome {
                    client.reply_entries((node.0, handle.0), &read, reply);
                    client.record((node.0, handle.0), offset, read);
                }
            });
            client.call(caller, call, &[], then);
        });
    }
}
