// SPDX-License-Identifier: GPL-2.0
//! Lists directories, and repeats the listing of one that has not changed.
//!
//! The server reports each change that precedes an open before it answers that. So only the first pass after an open is repeated.

use crate::client::cached::Listing;
use crate::client::calls::sequel;
use crate::client::calls::Requests;
use crate::client::nodes::Side;
use crate::client::replies::file_type;
use crate::client::state::Client;
use crate::client::state::Pass;
use crate::protocol::Context;
use crate::protocol::Handle;
use crate::protocol::Outcome;
use crate::protocol::Request as Call;
use fuser::FileHandle;
use fuser::INodeNo;
use fuser::ReplyDirectory;
use fuser::Request;
use pmig_sys::file::DirectoryEntry;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;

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
    /// Returns the listing that `handle` repeats. It keeps that for its whole pass, since the offsets of some file systems hold
    /// only for one open file.
    fn repeated(&mut self, handle: Handle, offset: u64) -> Option<Arc<[DirectoryEntry]>> {
        let file = self.files.get_mut(&handle)?;
        let cached = &mut self.nodes.get_mut(file.node)?.cached;
        let is_first = matches!(file.pass, Pass::Unread) && offset == 0;
        if is_first && file.side == Side::Home && !cached.attributes_time().is_zero() {
            file.pass = match &cached.listing {
                Listing::Known(entries) => Pass::Repeated(entries.clone()),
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
                    *listing = Listing::Known(std::mem::take(entries).into())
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
                client.note_listing(node.0);
                return fill(reply, &entries[index..]);
            }
            let call = (Call::List(handle.0, offset), Context::default());
            let then = sequel(reply, move |client, answer, reply| {
                if let Outcome::Entries(read) = answer.outcome {
                    client.note_listing(node.0);
                    fill(reply, &read);
                    client.record((node.0, handle.0), offset, read);
                }
            });
            client.call(caller, call, &[], then);
        });
    }
}
