// SPDX-License-Identifier: GPL-2.0
//! Finds out whether processes at home have the regular files open that a client has.
//!
//! The kernel grants a lease only without a conflicting open, so one is taken and released. Keeping it would block those
//! processes. The answer holds until inotify reports an open or a close.

use crate::credentials;
use crate::paths;
use crate::protocol::Handle;
use crate::protocol::NodeNumber;
use crate::protocol::SessionId;
use crate::server::writers;
use crate::store::Store;
use nix::unistd::AccessFlags;
use pmig_sys::file;
use pmig_sys::gone::UnlessGone;
use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;
use std::time::Instant;

/// The least time between two searches for the writers of a mapped file.
const SEARCH_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Debug)]
struct OpenNode {
    /// Each with whether it is writable.
    handles: Vec<(Handle, bool)>,
    is_exclusive: Option<bool>,
    /// Whether another process had it open for writing when that could last be told.
    has_writer: bool,
    searched_at: Option<Instant>,
    /// Keeps the node open.
    _path: Arc<File>,
}

#[derive(Debug, Default)]
pub(super) struct Opens {
    nodes: HashMap<NodeNumber, OpenNode>,
    /// Each with its access mode.
    by_handle: HashMap<Handle, (NodeNumber, i32)>,
}

/// What is known of the writers of a file, before a further open.
#[derive(Clone, Copy, Debug)]
pub(super) enum Writers {
    /// The client does not have it open.
    Unknown,
    Open {
        is_writable: bool,
        /// See [`OpenNode::has_writer`].
        had_other: bool,
    },
}

/// Returns `None` if a lease cannot tell. A file system may have none, and NFS and SMB refuse one without a delegation.
fn has_conflict(file: &File, is_writable: bool) -> io::Result<Option<bool>> {
    let probe = || file::has_conflicting_open(file.as_fd(), is_writable);
    let found = match probe() {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            credentials::as_root(probe)
        }
        found => found,
    };
    Ok(found
        .unless_unreadable()?
        .filter(|is_refused| !is_refused || !file::may_be_shared(file.as_fd())))
}

/// Before an open with `flags`: returns whether another process has the file `path` open for writing.
pub(super) fn has_writer(
    known: Writers,
    store: &Store,
    path: &File,
    flags: i32,
) -> io::Result<bool> {
    if let Writers::Open {
        is_writable,
        had_other,
    } = known
    {
        // The client's own writers look like any other.
        if is_writable || store.has_lock_holder(path)? {
            return Ok(had_other);
        }
    }
    // Without `O_RDWR` the client cannot store to a mapping, which is not worth a search.
    let search =
        || Ok(flags & libc::O_ACCMODE == libc::O_RDWR && find_rival(store, path)?.is_some());
    // The user may only be allowed to write or to execute it. Nothing is read.
    let open = || paths::reopen(path, libc::O_RDONLY);
    let probe = open().or_else(|error| {
        paths::check_access(path, AccessFlags::W_OK)
            .or_else(|_| paths::check_access(path, AccessFlags::X_OK))
            .map_err(|_| error)?;
        credentials::as_root(open)
    });
    match probe.unless_unreadable()? {
        Some(probe) => has_conflict(&probe, false)?.map_or_else(search, Ok),
        None => search(),
    }
}

/// After a write-back: returns whether a process may write the file too, although the client does not lock it. No open has found
/// one that came later, or that had the file open at a migration.
pub(super) fn may_have_rival(store: &Store, file: &File) -> io::Result<bool> {
    Ok(!store.has_lock_holder(file)? && has_conflict(file, true)? != Some(false))
}

/// Returns a process at home that has a file open for writing.
pub(super) fn find_rival(store: &Store, file: &File) -> io::Result<Option<u32>> {
    writers::find(file, &store.frozen)
}

impl Opens {
    pub(super) fn node_of(&self, handle: Handle) -> Option<NodeNumber> {
        self.by_handle.get(&handle).map(|(number, _)| *number)
    }

    pub(super) fn is_read_write(&self, handle: Handle) -> bool {
        matches!(self.by_handle.get(&handle), Some((_, libc::O_RDWR)))
    }

    /// Returns the node of an open file, if that cannot be mapped and is known to be the only one.
    pub(super) fn sole_writer(&self, handle: Handle) -> Option<NodeNumber> {
        let (number, access) = self.by_handle.get(&handle)?;
        let node = self
            .nodes
            .get(number)
            .filter(|_| *access == libc::O_WRONLY)?;
        (node.handles.len() == 1 && node.is_exclusive == Some(true)).then_some(*number)
    }

    pub(super) fn is_open(&self, number: NodeNumber) -> bool {
        self.nodes.contains_key(&number)
    }

    pub(super) fn writers(&self, number: NodeNumber) -> Writers {
        self.nodes
            .get(&number)
            .map_or(Writers::Unknown, |node| Writers::Open {
                is_writable: node.handles.iter().any(|(_, is_writable)| *is_writable),
                had_other: node.has_writer,
            })
    }

    /// Returns whether a write-back is a reason to [look for a rival](find_rival).
    pub(super) fn is_search_due(&self, number: NodeNumber) -> bool {
        let node = self.nodes.get(&number);
        node.is_some_and(|node| {
            node.searched_at
                .is_none_or(|at| at.elapsed() >= SEARCH_INTERVAL)
        })
    }

    pub(super) fn note_search(&mut self, number: NodeNumber) {
        self.nodes
            .entry(number)
            .and_modify(|node| node.searched_at = Some(Instant::now()));
    }

    pub(super) fn add(
        &mut self,
        (number, path): (NodeNumber, Arc<File>),
        (handle, flags): (Handle, i32),
        has_writer: bool,
    ) {
        let access = flags & libc::O_ACCMODE;
        self.remove(handle);
        let node = self.nodes.entry(number).or_insert_with(|| OpenNode {
            handles: Vec::new(),
            is_exclusive: None,
            has_writer,
            searched_at: None,
            _path: path,
        });
        node.handles.push((handle, access != libc::O_RDONLY));
        (node.is_exclusive, node.has_writer) = (None, has_writer);
        self.by_handle.insert(handle, (number, access));
    }

    pub(super) fn remove(&mut self, handle: Handle) {
        let Some((number, _)) = self.by_handle.remove(&handle) else {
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
                file.is_ok_and(|file| matches!(has_conflict(file, *is_writable), Ok(Some(false))))
            })
        })
    }
}
