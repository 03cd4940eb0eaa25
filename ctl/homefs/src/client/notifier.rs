// SPDX-License-Identifier: GPL-2.0
//! Invalidates the kernel's caches.
//!
//! The kernel locks the directory of an entry and each page for that, which a task may hold while it waits for the client.
//! So entries have a thread, and inodes another. The client's own never notifies: an unmount makes it wait for those.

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

/// What is out of date in an inode. Its attributes always are.
#[derive(Clone, Copy, Debug)]
pub(super) enum Stale {
    Attributes,
    /// Dirty pages are written back first.
    Pages,
}

/// Its calls fail only for what the kernel has forgotten, or after the unmount.
pub(super) struct Notifier {
    entries: mpsc::Sender<Entry>,
    inodes: mpsc::Sender<(NodeId, Stale, Option<Work>)>,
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
        let ((inodes, all), client) = (
            mpsc::channel::<(NodeId, Stale, Option<Work>)>(),
            client.clone(),
        );
        thread::Builder::new().spawn(move || {
            for (node, stale, then) in all {
                let start = if matches!(stale, Stale::Pages) { 0 } else { -1 };
                let _ = kernel.inval_inode(INodeNo(node), start, 0);
                then.into_iter().for_each(|work| client.push(work));
            }
        })?;
        Ok(Self { entries, inodes })
    }

    pub(super) fn expire_entry(&self, entry: Entry) {
        let _ = self.entries.send(entry);
    }

    pub(super) fn invalidate(&self, node: NodeId, stale: Stale) {
        let _ = self.inodes.send((node, stale, None));
    }

    pub(super) fn after_invalidating(
        &self,
        node: NodeId,
        stale: Stale,
        then: impl FnOnce(&mut Client) + Send + 'static,
    ) {
        let _ = self.inodes.send((node, stale, Some(Box::new(then))));
    }
}
