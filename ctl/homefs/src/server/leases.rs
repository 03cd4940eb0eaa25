// SPDX-License-Identifier: GPL-2.0
//! Lets a client use a read-only open file or directory again, for a later `open` by the same path.
//!
//! It, its entries and the directories of its path are in a [`LeaseSet`] before the open is checked. A change to any of them recalls
//! all leases, and its system call waits until the client has returned them or their term has ended.
//!
//! Until that call returns, a client may still open the old file. Each client with a lease can add such a wait, also to another
//! client's changes. A new mount over a leased path may go unnoticed for a term. A job that is on several hosts gets no leases.

use crate::credentials;
use crate::paths;
use crate::protocol::Dentry;
use crate::protocol::Epoch;
use crate::protocol::NodeNumber;
use crate::protocol::CACHE_TIME;
use crate::server::nodes::Nodes;
use nix::errno::Errno;
use nix::sys::resource::getrlimit;
use nix::sys::resource::Resource;
use pmig_relay::poll;
use pmig_sys::file;
use pmig_sys::gone::is_gone;
use pmig_sys::job;
use pmig_sys::lease_set::LeaseSet;
use pmig_sys::procfs;
use std::collections::HashSet;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::sync::LazyLock;
use std::time::Duration;
use std::time::Instant;
use std::time::SystemTime;

/// A leased file takes two file descriptors, which the job may need.
static MAX_NODES: LazyLock<u64> =
    LazyLock::new(|| getrlimit(Resource::RLIMIT_NOFILE).map_or(0, |(soft, _)| soft / 8));

#[derive(Debug)]
struct Granted {
    set: LeaseSet,
    /// A mount has no event in the set, and so only keeps its term from being renewed.
    mounts: File,
    epoch: Epoch,
    nodes: HashSet<NodeNumber>,
    /// Those of them that may be opened again.
    leased: HashSet<NodeNumber>,
    /// No term has begun later.
    renewed_at: Instant,
    is_recalled: bool,
}

#[derive(Debug, Default)]
pub(super) struct Leases {
    /// Whether the client has asked for them.
    pub(super) are_wanted: bool,
    /// Whether the server has other clients. It could not wait for this one while it makes their changes.
    is_shared: bool,
    granted: Option<Granted>,
    /// When the module last had no set to give.
    refused_at: Option<Instant>,
    /// What the client is yet to be told.
    pub(super) recall: Option<Epoch>,
    pub(super) failure: Option<io::Error>,
}

fn since_1970() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// Returns the type of a local file, unless it has just changed, and so is likely to change again.
fn calm_type(path: &File) -> io::Result<Option<u32>> {
    let own = paths::stat(path)?;
    let age = (since_1970().as_secs() as i64).saturating_sub(own.times[2].0);
    let is_calm = age.unsigned_abs() > LeaseSet::TERM.as_secs();
    Ok((is_calm && !file::may_be_shared(path.as_fd())).then_some(own.mode & libc::S_IFMT))
}

fn is_empty(path: &File) -> io::Result<bool> {
    let directory = credentials::as_root(|| paths::reopen(path, libc::O_DIRECTORY))?;
    let entries = file::entries(directory.as_fd(), 0)?;
    Ok(entries
        .iter()
        .all(|(.., name)| name == b"." || name == b".."))
}

impl Leases {
    /// Before a read-only open of `file` through `dentries`: returns whether they are all in the set.
    pub(super) fn cover(
        &mut self,
        nodes: &mut Nodes,
        file: NodeNumber,
        dentries: &[Dentry],
    ) -> bool {
        if !self.are_wanted || self.is_shared {
            return false;
        }
        self.try_cover(nodes, file, dentries)
            .unwrap_or_else(|error| {
                match error.raw_os_error() {
                    Some(libc::ETXTBSY) => {}
                    _ if is_gone(&error) => {}
                    Some(libc::ENOSPC) => self.begin_recall(),
                    _ => (self.are_wanted, self.failure) = (false, Some(error)),
                }
                false
            })
    }

    fn try_cover(
        &mut self,
        nodes: &mut Nodes,
        file: NodeNumber,
        dentries: &[Dentry],
    ) -> io::Result<bool> {
        let walked = dentries
            .iter()
            .flat_map(|(parent, _, child)| [*parent, *child]);
        let all = Vec::from_iter([file].into_iter().chain(walked));
        let is_remote = |number: &NodeNumber| !nodes.contains(*number) || nodes.is_remote(*number);
        if all.iter().any(is_remote) || self.granted.as_ref().is_some_and(|own| own.is_recalled) {
            return Ok(false);
        }
        let is_known = |own: &Granted| own.leased.contains(&file);
        let mut directory = None;
        if !self.granted.as_ref().is_some_and(is_known) {
            let path = nodes.open(file)?;
            match calm_type(&path)? {
                Some(libc::S_IFREG) => {}
                Some(libc::S_IFDIR) => directory = Some(path),
                _ => return Ok(false),
            }
        }
        let Some(granted) = self.begin()? else {
            return Ok(false);
        };
        for number in all {
            if !granted.nodes.contains(&number) {
                if granted.nodes.len() as u64 >= *MAX_NODES {
                    return Err(Errno::ENOSPC.into());
                }
                granted.set.add(nodes.open(number)?.as_fd())?;
                granted.nodes.insert(number);
            }
        }
        if let Some(directory) = directory {
            granted.set.add_entries(directory.as_fd())?;
            // Only its parent has an event for its removal (`fsnotify_rmdir()`, include/linux/fsnotify.h).
            if is_empty(&directory)? {
                let parent = dentries.iter().find(|(.., child)| *child == file);
                match parent.map(|(parent, ..)| nodes.open(*parent)).transpose()? {
                    Some(parent) if calm_type(&parent)?.is_some() => {
                        granted.set.add_entries(parent.as_fd())?
                    }
                    _ => return Ok(false),
                }
            }
        }
        granted.leased.insert(file);
        Ok(true)
    }

    fn begin(&mut self) -> io::Result<Option<&mut Granted>> {
        if self.granted.is_none() && self.refused_at.is_none_or(|at| at.elapsed() > CACHE_TIME) {
            let mounts = File::open(procfs::path::of(procfs::path::SELF, "mountinfo"))?;
            self.granted = credentials::as_root(LeaseSet::new)?.map(|set| Granted {
                set,
                mounts,
                epoch: since_1970().as_nanos() as Epoch,
                nodes: HashSet::new(),
                leased: HashSet::new(),
                renewed_at: Instant::now(),
                is_recalled: false,
            });
            self.refused_at = self.granted.is_none().then(Instant::now);
        }
        Ok(self.granted.as_mut())
    }

    /// After an open that was [covered](Self::cover): begins a new term, unless something has changed meanwhile.
    pub(super) fn grant(&mut self) -> Option<Epoch> {
        let granted = self.granted.as_mut()?;
        let mut entries = [poll::entry(granted.mounts.as_fd(), libc::POLLPRI)];
        if job::poll(&mut entries, Some(Duration::ZERO)).is_err() || entries[0].revents != 0 {
            self.begin_recall();
            return None;
        }
        granted.set.renew().ok()?;
        granted.renewed_at = Instant::now();
        Some(granted.epoch)
    }

    fn begin_recall(&mut self) {
        if let Some(granted) = self.granted.as_mut().filter(|own| !own.is_recalled) {
            (granted.is_recalled, self.recall) = (true, Some(granted.epoch));
        }
    }

    /// Returns what has an event when [`Self::check`] is due.
    pub(super) fn entry(&self) -> Option<libc::pollfd> {
        let granted = self.granted.as_ref().filter(|own| !own.is_recalled);
        granted.map(|own| own.set.entry())
    }

    /// Recalls the leases if the set is broken.
    pub(super) fn check(&mut self) {
        let granted = self.granted.as_ref().filter(|own| !own.is_recalled);
        if granted.is_some_and(|own| !matches!(own.set.is_broken(), Ok(false))) {
            self.begin_recall();
        }
    }

    /// Lets the changes go on that have waited for the client.
    pub(super) fn take_back(&mut self, epoch: Epoch) {
        self.granted.take_if(|own| own.epoch == epoch);
    }

    pub(super) fn set_shared(&mut self, is_shared: bool) {
        if !std::mem::replace(&mut self.is_shared, is_shared) && is_shared {
            self.begin_recall();
            if self
                .granted
                .as_ref()
                .is_some_and(|own| own.set.disown().is_err())
            {
                self.wait_out();
            }
        }
    }

    /// Waits for the end of the term, after which the client relies on nothing.
    pub(super) fn wait_out(&mut self) {
        self.begin_recall();
        if let Some(granted) = self.granted.take() {
            std::thread::sleep(LeaseSet::TERM.saturating_sub(granted.renewed_at.elapsed()));
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.granted.is_none()
    }

    /// Closes a set that is not in use, since it pins inodes and the module.
    pub(super) fn expire(&mut self) {
        let limit = |own: &Granted| {
            if own.is_recalled {
                LeaseSet::TERM
            } else {
                CACHE_TIME
            }
        };
        if self
            .granted
            .as_ref()
            .is_some_and(|own| own.renewed_at.elapsed() > limit(own))
        {
            self.begin_recall();
            self.granted = None;
        }
    }
}
