// SPDX-License-Identifier: GPL-2.0
//! Invalidates the kernel's caches.
//!
//! The kernel locks the directory of an entry and each page for that, which a task may hold while it waits for the client.
//! So each kind has a thread.

use crate::client::nodes::Entry;
use crate::client::nodes::NodeId;
use crate::client::queue::Sender;
use crate::client::queue::Work;
use crate::client::Client;
use fuser::INodeNo;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::sync::mpsc;
use std::thread;

/// Its calls fail only for what the kernel has forgotten, or after the unmount.
pub(super) struct Notifier {
    kernel: fuser::Notifier,
    entries: mpsc::Sender<Entry>,
    pages: mpsc::Sender<(NodeId, Option<Work>)>,
}

impl Notifier {
    pub(super) fn start(kernel: fuser::Notifier, client: &Sender) -> io::Result<Self> {
        let ((entries, expired), own) = (mpsc::channel(), kernel.clone());
        thread::Builder::new().spawn(move || {
            for Entry { parent, name } in expired {
                // An invalidated dentry would show as deleted in `/proc/PID/fd`, even if its name is still right.
                let _ = own.expire_entry(INodeNo(parent), OsStr::from_bytes(&name));
            }
        })?;
        let ((pages, stale), own, client) = (
            mpsc::channel::<(NodeId, Option<Work>)>(),
            kernel.clone(),
            client.clone(),
        );
        thread::Builder::new().spawn(move || {
            for (node, then) in stale {
                let _ = own.inval_inode(INodeNo(node), 0, 0);
                then.into_iter().for_each(|work| client.push(work));
            }
        })?;
        Ok(Self {
            kernel,
            entries,
            pages,
        })
    }

    pub(super) fn invalidate_attributes(&self, node: NodeId) {
        let _ = self.kernel.inval_inode(INodeNo(node), -1, 0);
    }

    pub(super) fn expire_entry(&self, entry: Entry) {
        let _ = self.entries.send(entry);
    }

    /// Writes back the dirty pages of a file, and drops them all.
    pub(super) fn invalidate_pages(&self, node: NodeId) {
        let _ = self.pages.send((node, None));
    }

    /// Like [`Self::invalidate_pages`], and runs `then` afterwards.
    pub(super) fn after_invalidating_pages(
        &self,
        node: NodeId,
        then: impl FnOnce(&mut Client) + Send + 'static,
    ) {
        let _ = self.pages.send((node, Some(Box::new(then))));
    }
}
