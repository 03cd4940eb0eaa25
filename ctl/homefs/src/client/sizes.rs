// SPDX-License-Identifier: GPL-2.0
//! Gives the kernel the size of a file that has grown at home, before a lock on it is granted.
//!
//! An invalidation does not do that. `splice` never asks for the size, and `lseek` goes on with the old one if another
//! invalidation overtakes its `GETATTR` (`fuse_change_attributes()`). Storing the last byte sets it in any case.

use crate::client::calls::sequel;
use crate::client::nodes::NodeId;
use crate::client::notifier::Stale;
use crate::client::state::Answered;
use crate::client::state::Client;
use crate::client::Caller;
use crate::protocol::Context;
use crate::protocol::Handle;
use crate::protocol::Request;
use crate::protocol::Target;
use fuser::ReplyEmpty;

impl Client {
    /// Replies to a lock that the server has granted, once the kernel has nothing older of the file.
    pub(super) fn grant(&mut self, caller: Caller, id: NodeId, handle: Handle, reply: ReplyEmpty) {
        if !self
            .nodes
            .get(id)
            .is_some_and(|own| own.cached.may_have_grown)
        {
            return self.fetch_end(caller, id, reply);
        }
        let then = move |client: &mut Self, answer: Answered, reply| {
            if let Some(status) = answer.outcome.status() {
                client.refresh(id, &status, &answer);
                client
                    .nodes
                    .get_mut(id)
                    .into_iter()
                    .for_each(|node| node.cached.may_have_grown = false);
                client.fetch_end(caller, id, reply);
            }
        };
        let stat = (Request::Stat(Target::Open(handle)), Context::default());
        self.call(caller, stat, &[], sequel(reply, then));
    }

    fn fetch_end(&mut self, caller: Caller, id: NodeId, reply: ReplyEmpty) {
        let grown = self
            .nodes
            .get(id)
            .filter(|own| own.cached.size < own.attributes.size);
        let Some(node) = grown else {
            return self.drop_pages(id, reply);
        };
        let last = node.attributes.size - 1;
        let is_readable = |own: &&Handle| {
            self.files
                .get(own)
                .is_some_and(|file| file.is_readable && file.side == self.side())
        };
        let Some(handle) = node.handles.iter().find(is_readable) else {
            // No open file can read this byte before its page is dropped.
            return self.store_end(id, (last, Some(0)), reply);
        };
        let then = move |client: &mut Self, answer: Answered, reply| {
            client.store_end(id, (last, answer.data.first().copied()), reply);
        };
        let read = (Request::Read(*handle, last, 1), Context::default());
        self.call(caller, read, &[], sequel(reply, then));
    }

    fn store_end(&mut self, id: NodeId, (last, byte): (u64, Option<u8>), reply: ReplyEmpty) {
        // A task that has learned the size meanwhile may have changed that byte in a mapping.
        let node = self
            .nodes
            .get_mut(id)
            .filter(|own| own.cached.size <= last && last < own.attributes.size);
        if let Some((node, byte)) = node.zip(byte) {
            node.cached.size = last + 1;
            // The page of the old end has zeros after that.
            self.notifier.invalidate(id, Stale::Pages);
            self.notifier.invalidate(id, Stale::Size(last, byte));
        }
        self.drop_pages(id, reply);
    }

    fn drop_pages(&mut self, id: NodeId, reply: ReplyEmpty) {
        if let Some(node) = self.nodes.get_mut(id) {
            (node.cached.has_attributes, node.cached.has_pages) = (false, false);
        }
        self.notifier
            .after_invalidating(id, Stale::Pages, |_| reply.ok());
    }
}
