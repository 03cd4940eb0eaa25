// SPDX-License-Identifier: GPL-2.0
//! The destination's side of the protocol.

mod account;
mod inventory;
mod replica;

pub use account::Account;

use crate::digest::HashKey;
use crate::error::Error;
use crate::error::Result;
use crate::wire;
use crate::wire::Channel;
use crate::wire::Reply;
use crate::wire::Request;
use replica::Replica;
use std::io::Read;
use std::io::Write;
use std::os::fd::OwnedFd;

/// The replicas on the destination.
#[derive(Debug)]
pub struct Receiver {
    replicas: Vec<Replica>,
}

impl Receiver {
    /// Makes `directories` equal to the sender's trees, in the same order, and returns after the last round.
    ///
    /// What they contain is reused, **overwritten or deleted**. They get the owners and modes of the trees, so their parents
    /// must keep other users out. `account` restricts a sender that acts for an unprivileged user; what the directories contain
    /// must then be that user's too.
    pub fn run(
        stream: impl Read + Write + Send,
        directories: Vec<OwnedFd>,
        account: Option<&Account>,
    ) -> Result<Self> {
        let mut channel = Channel::new(stream);
        Self::start(&mut channel, directories)
            .and_then(|receiver| receiver.serve(&mut channel, account))
            .inspect_err(|error| report(&mut channel, error))
    }

    /// Makes the last round durable; the others are already. Call it before the commit, while other work goes on.
    pub fn sync(&self) -> Result<()> {
        self.file_systems().try_for_each(Replica::sync)
    }

    fn start(channel: &mut Channel<'_>, directories: Vec<OwnedFd>) -> Result<Self> {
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
        let mut replicas = Vec::new();
        for (directory, header) in directories.into_iter().zip(trees) {
            let replica = Replica::new(directory, &header)?;
            inventory::send(&replica, &header.excluded, HashKey(key), channel)?;
            answer(channel, &Reply::Done)?;
            replicas.push(replica);
        }
        Ok(Self { replicas })
    }

    fn serve(mut self, channel: &mut Channel<'_>, account: Option<&Account>) -> Result<Self> {
        let mut current = 0;
        loop {
            match channel.receive()? {
                (Request::Abort, _) => return Err(Error::Cancelled),
                (Request::Poll, _) => {}
                (Request::CheckSpace(growth), _) => self.check_space(&growth)?,
                (Request::End { is_last: false }, _) => self.sync()?,
                (Request::End { is_last: true }, _) => break,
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
        answer(channel, &Reply::Done)?;
        Ok(self)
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
            first
                .check_space(needed)
                .or_else(|_| first.sync().and_then(|()| first.check_space(needed)))
        })
    }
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
