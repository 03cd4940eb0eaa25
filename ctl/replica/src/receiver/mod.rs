// SPDX-License-Identifier: GPL-2.0
//! The destination's side of the protocol.

mod account;
mod inventory;
mod late_writes;
mod members;
mod replica;
mod sync;

pub use account::Account;

use crate::digest::HashKey;
use crate::error::Error;
use crate::error::Result;
use crate::tracking::fanotify::Watcher;
use crate::tracking::fanotify::Writers;
use crate::wire;
use crate::wire::Channel;
use crate::wire::Reply;
use crate::wire::Request;
use members::Members;
use replica::Replica;
use std::fmt;
use std::io;
use std::io::Read;
use std::io::Write;
use std::os::fd::OwnedFd;

/// The replicas on the destination. Dropping it waits for RCU grace periods, so do that after the thaw.
#[derive(Default)]
pub struct Receiver {
    replicas: Vec<Replica>,
}

impl fmt::Debug for Receiver {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Receiver").finish_non_exhaustive()
    }
}

impl Receiver {
    /// Makes `directories` equal to the sender's trees, in the same order, and returns after the last round.
    ///
    /// What they contain is reused, **overwritten or deleted**. They get the owners and modes of the trees. `account` restricts
    /// a sender that acts for an unprivileged user; what the directories contain must then be that user's too.
    ///
    /// They may be renamed, and other processes may reach them once the first round has begun. Attributes that those change are
    /// set again; a changed name or content is [`Error::ReplicaChanged`]. That needs a local file system.
    pub fn run(
        stream: impl Read + Write + Send,
        directories: Vec<OwnedFd>,
        account: Option<&Account>,
    ) -> Result<Self> {
        let mut receiver = Self::default();
        receiver.attempt(stream, directories, account)?;
        Ok(receiver)
    }

    /// Like [`Self::run`], for a new receiver that also watches the replicas after a failure.
    pub fn attempt(
        &mut self,
        stream: impl Read + Write + Send,
        directories: Vec<OwnedFd>,
        account: Option<&Account>,
    ) -> Result<()> {
        let channel = Channel::new(stream);
        self.receive(channel, directories, account, Writers::OtherProcesses)
    }

    /// Like [`Self::run`] on any file system, for directories whose parents keep other processes out.
    pub fn run_private(
        stream: impl Read + Write + Send,
        directories: Vec<OwnedFd>,
        account: Option<&Account>,
    ) -> Result<Self> {
        let mut receiver = Self::default();
        receiver.receive(Channel::new(stream), directories, account, Writers::Nobody)?;
        Ok(receiver)
    }

    /// Makes the last round durable; the others are already. Call it before the commit, while other work goes on.
    ///
    /// It opens the files that the round has changed for reading, which conflicts with write leases.
    pub fn sync(&self) -> Result<()> {
        sync::run(&self.replicas)
    }

    /// Fails if another process has added, written, renamed or deleted a file since the last round. It breaks no lease.
    ///
    /// Opens pass, as do new directories and special files, because a restore causes those too.
    pub fn verify(&self) -> Result<()> {
        self.replicas
            .iter()
            .try_for_each(|replica| match is_changed(replica) {
                Ok(false) => Ok(()),
                Ok(true) => Err(Error::ReplicaChanged(
                    replica.source_path(b""),
                    replica.members.writers(),
                )),
                Err(error) => Err(Error::write(replica.source_path(b""), error)),
            })
    }

    /// Returns whether another process may have written to the replica at `index`, at any time. Another attempt would overwrite that.
    pub fn has_foreign_writes(&self, index: usize) -> io::Result<bool> {
        // Its inventory has not been completed, so the first round has not begun.
        let Some(replica) = self.replicas.get(index) else {
            return Ok(false);
        };
        let (members, all) = (&replica.members, || late_writes::names(&replica.root));
        // The entries of a mount point may have been moved out of it since.
        Ok(is_changed(replica)?
            || members.has_reported_write()
            || !members.changed_names(0, all)?.is_empty())
    }

    fn receive(
        &mut self,
        mut channel: Channel<'_>,
        directories: Vec<OwnedFd>,
        account: Option<&Account>,
        writers: Writers,
    ) -> Result<()> {
        *self = Self::start(&mut channel, directories, writers)
            .inspect_err(|error| report(&mut channel, error))?;
        self.serve(&mut channel, account)
            .inspect_err(|error| report(&mut channel, error))
            .map_err(|error| self.cause_of(error))
    }

    /// The sender gives up when it hears of a changed name.
    fn cause_of(&self, error: Error) -> Error {
        let changed = self
            .replicas
            .iter()
            .find(|replica| replica.members.has_reported_entry());
        match (&error, changed) {
            (Error::Cancelled | Error::Stream(_), Some(replica)) => {
                Error::ReplicaChanged(replica.source_path(b""), replica.members.writers())
            }
            _ => error,
        }
    }

    fn start(
        channel: &mut Channel<'_>,
        directories: Vec<OwnedFd>,
        writers: Writers,
    ) -> Result<Self> {
        let (
            Request::Hello {
                magic: wire::MAGIC,
                oldest,
                newest,
            },
            _,
        ) = channel.receive()?
        else {
            return Err(Error::protocol("expected Hello"));
        };
        if !(oldest..=newest).contains(&wire::VERSION) {
            return Err(Error::Version);
        }
        answer(
            channel,
            &Reply::Welcome {
                version: wire::VERSION,
            },
        )?;
        let (key, trees) = match channel.receive()?.0 {
            Request::Start { key, trees } if trees.len() == directories.len() => (key, trees),
            Request::Abort => return Err(Error::Cancelled),
            _ => {
                return Err(Error::protocol(
                    "expected Start, with a tree for each directory",
                ))
            }
        };
        let watcher = Watcher::start(writers).map_err(Error::Stream)?;
        let mut replicas = Vec::new();
        for (directory, header) in directories.into_iter().zip(trees) {
            let mut replica = Replica::new(
                directory,
                &header,
                HashKey(key),
                Members::new(watcher.clone(), &header.excluded),
            )?;
            inventory::send(&mut replica, &header.excluded, HashKey(key), channel)?;
            answer(channel, &Reply::Done)?;
            replicas.push(replica);
        }
        Ok(Self { replicas })
    }

    fn serve(&mut self, channel: &mut Channel<'_>, account: Option<&Account>) -> Result<()> {
        let (mut current, mut is_repairing) = (0, false);
        loop {
            match channel.receive()? {
                (Request::Abort, _) => return Err(Error::Cancelled),
                (Request::Poll, _) => {}
                (Request::CheckSpace(growth), _) => {
                    self.check_space(&growth)?;
                    self.send_changes(channel, false)?;
                }
                (Request::End { is_last: false }, _) => {
                    self.sync()?;
                    self.replicas
                        .iter_mut()
                        .for_each(|replica| replica.unsynced.clear());
                    self.send_changes(channel, false)?;
                }
                (Request::End { is_last: true }, _) => {
                    if is_repairing || !self.send_changes(channel, true)? {
                        break;
                    }
                    is_repairing = true;
                }
                (request, payload) => {
                    if let Request::Enter { tree, .. } = request {
                        current = tree as usize;
                    }
                    let replica = self
                        .replicas
                        .get_mut(current)
                        .ok_or_else(|| Error::protocol("no such tree"))?;
                    replica.execute(&request, payload, account)?;
                    continue;
                }
            }
            answer(channel, &Reply::Done)?;
        }
        // A file that is open for writing cannot be executed.
        self.replicas.iter_mut().for_each(Replica::deselect);
        answer(channel, &Reply::Done)
    }

    /// Reports what other processes have touched. Returns whether there is any.
    fn send_changes(&self, channel: &mut Channel<'_>, is_last: bool) -> Result<bool> {
        let mut has_sent = false;
        for (tree, replica) in (0..).zip(&self.replicas) {
            for (node, change) in replica.members.take_changes(is_last) {
                channel.send(&Reply::Changed { tree, node, change }, &[])?;
                has_sent = true;
            }
        }
        Ok(has_sent)
    }

    /// Returns the first replica on each file system.
    fn file_systems(&self) -> impl Iterator<Item = &Replica> {
        let mut seen = std::collections::HashSet::new();
        self.replicas
            .iter()
            .filter(move |replica| seen.insert(replica.device()))
    }

    fn check_space(&self, growth: &[u64]) -> Result<()> {
        self.file_systems().try_for_each(|first| {
            let sharing = self
                .replicas
                .iter()
                .zip(growth)
                .filter(|(replica, _)| replica.device() == first.device());
            let needed = sharing.fold(0u64, |sum, (_, &bytes)| sum.saturating_add(bytes));
            // XFS and btrfs free the blocks of deleted files in the background.
            first.check_space(needed).or_else(|_| {
                first
                    .sync_file_system()
                    .and_then(|()| first.check_space(needed))
            })
        })
    }
}

fn is_changed(replica: &Replica) -> io::Result<bool> {
    Ok(replica.members.is_altered()? || late_writes::exist(replica)?)
}

fn answer(channel: &mut Channel<'_>, reply: &Reply) -> Result<()> {
    channel.send(reply, &[])?;
    channel.flush()
}

/// Tells the sender, and keeps reading until it has seen that: it would otherwise block, or see only a broken pipe.
fn report(channel: &mut Channel<'_>, error: &Error) {
    if !matches!(error, Error::Stream(_) | Error::Cancelled)
        && answer(channel, &Reply::Failed(error.into())).is_ok()
    {
        while !matches!(channel.receive(), Ok((Request::Abort, _)) | Err(_)) {}
    }
}
