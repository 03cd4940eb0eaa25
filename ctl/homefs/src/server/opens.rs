// SPDX-License-Identifier: GPL-2.0
//! Finds out whether processes at home have the regular files open that a client has.
//!
//! The kernel grants a lease only without a conflicting open, so one is taken and released. Keeping it would block those
//! processes. The answer holds until inotify reports an open or a close.

use crate::credentials;
use crate::protocol::Handle;
use crate::protocol::NodeNumber;
use crate::store::paths;
use crate::store::SessionId;
use crate::store::Store;
use nix::unistd::AccessFlags;
use pmig_sys::file;
use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;

#[derive(Debug)]
struct OpenNode {
    /// Each with whether it is writable.
    handles: Vec<(Handle, bool)>,
    is_exclusive: Option<bool>,
    /// Whether another process had it open for writing when that could last be told.
    has_writer: bool,
    /// Keeps the node open.
    _path: Arc<File>,
}

#[derive(Debug, Default)]
pub(super) struct Opens {
    nodes: HashMap<NodeNumber, OpenNode>,
    by_handle: HashMap<Handle, NodeNumber>,
}

/// Returns `None` for a file system without leases.
fn has_conflict(file: &File, is_writable: bool) -> Option<bool> {
    let probe = || file::has_conflicting_open(file.as_fd(), is_writable);
    match probe() {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            credentials::as_root(probe).ok()
        }
        found => found.ok(),
    }
}

impl Opens {
    pub(super) fn node_of(&self, handle: Handle) -> Option<NodeNumber> {
        self.by_handle.get(&handle).copied()
    }

    pub(super) fn is_open(&self, number: NodeNumber) -> bool {
        self.nodes.contains_key(&number)
    }

    /// Before an open: returns whether another process has the file `path` open for writing.
    pub(super) fn has_writer(
        &self,
        store: &Store,
        number: NodeNumber,
        path: &File,
    ) -> io::Result<bool> {
        if let Some(node) = self.nodes.get(&number) {
            // The client's own writers look like any other.
            if node.handles.iter().any(|(_, is_writable)| *is_writable)
                || store.has_lock_holder(path)?
            {
                return Ok(node.has_writer);
            }
        }
        // On NFS no lease says nothing of writers.
        if file::may_be_shared(path.as_fd()) {
            return Ok(false);
        }
        // The user may only be allowed to write or to execute it. Nothing is read.
        let open = || paths::reopen(path, libc::O_RDONLY);
        let probe = open().or_else(|error| {
            paths::check_access(path, AccessFlags::W_OK)
                .or_else(|_| paths::check_access(path, AccessFlags::X_OK))
                .map_err(|_| error)?;
            credentials::as_root(open)
        })?;
        Ok(has_conflict(&probe, false) == Some(true))
    }

    pub(super) fn add(
        &mut self,
        (number, path): (NodeNumber, Arc<File>),
        handle: (Handle, bool),
        has_writer: bool,
    ) {
        self.remove(handle.0);
        let node = self.nodes.entry(number).or_insert_with(|| OpenNode {
            handles: Vec::new(),
            is_exclusive: None,
            has_writer,
            _path: path,
        });
        node.handles.push(handle);
        (node.is_exclusive, node.has_writer) = (None, has_writer);
        self.by_handle.insert(handle.0, number);
    }

    pub(super) fn remove(&mut self, handle: Handle) {
        let Some(number) = self.by_handle.remove(&handle) else {
            return;
        };
        if let Some(node) = self.nodes.get_mut(&number) {
            node.handles.retain(|(own, _)| *own != handle);
            if node.handles.is_empty() {
                self.nodes.remove(&number);
            }
        }
    }

    /// Notes that somebody has opened or closed the file.
    pub(super) fn doubt(&mut self, number: NodeNumber) {
        self.nodes
            .entry(number)
            .and_modify(|node| node.is_exclusive = None);
    }

    /// Returns whether nobody else writes the file and, if the client does, nobody else has it open. It errs towards no.
    pub(super) fn is_exclusive(
        &mut self,
        store: &Store,
        session: SessionId,
        number: NodeNumber,
    ) -> bool {
        let Some(node) = self.nodes.get_mut(&number) else {
            return false;
        };
        *node.is_exclusive.get_or_insert_with(|| {
            node.handles.first().is_some_and(|(handle, is_writable)| {
                let file = store.file(session, *handle);
                file.is_ok_and(|file| has_conflict(file, *is_writable) == Some(false))
            })
        })
    }
}
