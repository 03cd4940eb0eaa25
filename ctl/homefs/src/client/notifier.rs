// SPDX-License-Identifier: GPL-2.0
//! Invalidates the kernel's caches.
//!
//! The kernel locks the directory of an entry and each page for that, which a task may hold while it waits for the client.
//! So entries have a thread, and inodes another, which also waits for the server to take dirty pages. The listings of directories
//! must not, and have a third. The client's own never notifies: an unmount makes it wait for those.

use crate::client::nodes::Entry;
use crate::client::nodes::NodeId;
use crate::client::queue::Sender;
use crate::client::queue::Served;
use crate::client::queue::Work;
use fuser::INodeNo;
use pmig_sys::gone::is_shortage;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

/// The pause before a notification is sent again.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// What is out of date in an inode.
#[derive(Clone, Copy, Debug)]
pub(super) enum Stale {
    /// Only what earlier notifications name.
    Nothing,
    Attributes,
    /// The attributes too. Dirty pages are written back first.
    Pages,
    /// The file has grown, and has this last byte at this offset.
    Size(u64, u8),
}

type Inodes<C> = mpsc::Sender<(NodeId, Stale, Option<Work<C>>)>;

/// Its threads end only with it, so sending to them cannot fail.
pub(super) struct Notifier<C> {
    entries: mpsc::Sender<Entry>,
    inodes: Inodes<C>,
    listings: Inodes<C>,
}

/// Sends a notification until the kernel has taken it, or has nothing that it could be about.
fn deliver(mut notify: impl FnMut() -> io::Result<()>) -> io::Result<()> {
    loop {
        let Err(error) = notify() else {
            return Ok(());
        };
        match error.raw_os_error() {
            // The node is forgotten, its ID is that of a file by now, or the file system is unmounted.
            Some(libc::ENOENT | libc::ENOTDIR | libc::ENODEV | libc::EINVAL) => return Ok(()),
            _ if is_shortage(&error) => thread::sleep(RETRY_PAUSE),
            _ => return Err(error),
        }
    }
}

fn report<C: Served>(client: &Sender<C>, result: io::Result<()>) {
    if let Err(error) = result {
        let text =
            format!("a change at home may not be seen: cannot invalidate the cache: {error}");
        client.push(move |client| client.report(&text));
    }
}

impl<C: Served> Notifier<C> {
    pub(super) fn start(kernel: fuser::Notifier, client: &Sender<C>) -> io::Result<Self> {
        let ((entries, expired), own) = (mpsc::channel(), kernel.clone());
        let sender = client.clone();
        thread::Builder::new().spawn(move || {
            for Entry { parent, name } in expired {
                // An invalidated dentry would show as deleted in `/proc/PID/fd`, even if its name is still right.
                let expire = || own.expire_entry(INodeNo(parent), OsStr::from_bytes(&name));
                report(&sender, deliver(expire));
            }
        })?;
        Ok(Self {
            entries,
            inodes: Self::start_queue(kernel.clone(), client.clone())?,
            listings: Self::start_queue(kernel, client.clone())?,
        })
    }

    fn start_queue(kernel: fuser::Notifier, client: Sender<C>) -> io::Result<Inodes<C>> {
        let (queue, all): (Inodes<C>, _) = mpsc::channel();
        thread::Builder::new().spawn(move || {
            for (node, stale, then) in all {
                let notify = || match stale {
                    Stale::Nothing => Ok(()),
                    Stale::Attributes => kernel.inval_inode(INodeNo(node), -1, 0),
                    Stale::Pages => kernel.inval_inode(INodeNo(node), 0, 0),
                    Stale::Size(offset, byte) => kernel.store(INodeNo(node), offset, &[byte]),
                };
                report(&client, deliver(notify));
                then.into_iter().for_each(|work| client.push(work));
            }
        })?;
        Ok(queue)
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
        then: impl FnOnce(&mut C) + Send + 'static,
    ) {
        let _ = self.inodes.send((node, stale, Some(Box::new(then))));
    }

    /// The same for a directory whose listing the kernel may repeat. It keeps the order of these calls only.
    pub(super) fn after_invalidating_listed(
        &self,
        node: NodeId,
        stale: Stale,
        then: impl FnOnce(&mut C) + Send + 'static,
    ) {
        let _ = self.listings.send((node, stale, Some(Box::new(then))));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_notification_is_repeated_after_a_shortage_and_fails_for_an_unknown_error() {
        for (last, expected) in [(libc::ENOENT, None), (libc::EIO, Some(libc::EIO))] {
            let mut errors = [libc::ENOMEM, last]
                .into_iter()
                .map(io::Error::from_raw_os_error);
            let result = deliver(|| errors.next().map_or(Ok(()), Err));
            assert_eq!(
                (
                    result.err().and_then(|error| error.raw_os_error()),
                    errors.len()
                ),
                (expected, 0)
            );
        }
    }
}
