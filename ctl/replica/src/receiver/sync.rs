// SPDX-License-Identifier: GPL-2.0
//! Makes a round durable. A short one gets fsync, because syncfs waits for the data of other programs too.

use super::replica::Replica;
use crate::error::Error;
use crate::error::Result;
use crate::inode::Inode;
use crate::tracking::fanotify::NodeId;
use pmig_sys::file_changes;
use rustix::fs::OFlags;
use std::collections::BTreeMap;
use std::collections::HashSet;
use std::io;
use std::os::fd::AsFd;
use std::thread;

const MAX_INODES: usize = 1024;
/// Concurrent calls of fsync share journal commits and cache flushes.
const THREADS: usize = 8;

/// The paths of the changed files and directories; `None` if they are unknown or too many.
#[derive(Default)]
pub(super) struct Unsynced(Option<BTreeMap<NodeId, Vec<u8>>>);

impl Unsynced {
    pub(super) fn add(&mut self, node: NodeId, path: Vec<u8>) {
        match &mut self.0 {
            Some(paths) if paths.len() < MAX_INODES => drop(paths.insert(node, path)),
            paths => *paths = None,
        }
    }

    pub(super) fn clear(&mut self) {
        self.0 = Some(BTreeMap::new());
    }
}

type Changed<'a> = (&'a Replica, NodeId, &'a [u8]);

pub(super) fn run(replicas: &[Replica]) -> Result<()> {
    let mut synced = HashSet::new();
    for replica in replicas {
        if replica.unsynced.0.is_none() && synced.insert(replica.device()) {
            replica.sync_file_system()?;
        }
    }
    let mut changed: Vec<Changed<'_>> = Vec::new();
    for replica in replicas
        .iter()
        .filter(|replica| !synced.contains(&replica.device()))
    {
        let paths = replica.unsynced.0.iter().flatten();
        changed.extend(paths.map(|(&node, path)| (replica, node, &path[..])));
    }
    apply(&changed, |inode| {
        file_changes::start_writeback(inode.file.as_fd())
    })?;
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for part in changed.chunks(changed.len().div_ceil(THREADS).max(1)) {
            let sync = move || apply(part, |inode| inode.file.sync_all());
            match thread::Builder::new().spawn_scoped(scope, sync) {
                Ok(thread) => threads.push(thread),
                Err(_) => sync()?,
            }
        }
        threads.into_iter().try_for_each(|thread| {
            thread
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    })
}

fn apply(changed: &[Changed<'_>], action: fn(&Inode) -> io::Result<()>) -> Result<()> {
    for &(replica, node, path) in changed {
        let at_path = |error| Error::write(replica.source_path(path), error);
        match replica.root.lookup(path) {
            Ok(inode) if replica.members.find(&inode).map_err(at_path)? == Some(node) => {
                inode
                    .open(OFlags::NONBLOCK)
                    .and_then(|inode| action(&inode))
                    .map_err(at_path)?;
            }
            // It has been renamed, or covered by a mount.
            _ => replica.sync_file_system()?,
        }
    }
    Ok(())
}
