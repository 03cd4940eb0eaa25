// SPDX-License-Identifier: GPL-2.0
//! The source's side of the protocol: the steps of a round.

mod blocks;
mod contents;
mod entries;
mod model;
mod open_files;
mod repair;
mod session;
mod tree;

pub use tree::Source;

use crate::control::Control;
use crate::digest::HashKey;
use crate::error::Error;
use crate::error::Result;
use crate::inode;
use crate::report::Round;
use crate::tracking::fanotify::SharedWatcher;
use crate::tracking::fanotify::Watcher;
use crate::tracking::fanotify::Writers;
use crate::tracking::polled::Polled;
use crate::tracking::ranges;
use crate::tracking::ranges::Tracer;
use crate::wire;
use crate::wire::Channel;
use crate::wire::Reply;
use crate::wire::Request;
use pmig_sys::procfs::mountinfo;
use pmig_sys::procfs::path::THREAD_SELF;
use session::Session;
use std::io;
use std::io::Read;
use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;
use tree::Tree;

/// The last round fails if each of so many passes finds a difference.
const MAX_PASSES: usize = 4;

/// Sends trees to a [`Receiver`](crate::Receiver). Dropping it waits for RCU grace periods, so do that after the freeze.
pub struct Sender<'a> {
    session: Session<'a>,
    trees: Vec<Tree>,
    watcher: SharedWatcher,
    pub(crate) tracer: Polled<Tracer>,
    has_ended: bool,
    /// Whether the last round fails if writers are left.
    is_strict: bool,
}

impl<'a> Sender<'a> {
    /// Starts to track `sources`, which needs `CAP_SYS_ADMIN`, and waits while the receiver reads what it has of them.
    pub fn start(
        stream: impl Read + Write + Send + 'a,
        sources: Vec<Source>,
        control: Arc<Control>,
    ) -> Result<Self> {
        let mut key = [0; 32];
        getrandom::fill(&mut key).map_err(|error| Error::Stream(io::Error::other(error)))?;
        let mut sender = Self {
            session: Session::new(Channel::new(stream), control, HashKey(key)),
            trees: Vec::new(),
            watcher: Watcher::start(Writers::All).map_err(Error::Stream)?,
            tracer: Tracer::start().map_err(Error::Stream)?,
            has_ended: false,
            is_strict: true,
        };
        sender
            .handshake(sources)
            .map_err(|error| sender.session.abort(error))?;
        Ok(sender)
    }

    /// Sends what has changed while the writers run, and waits until it is on the destination's disk.
    ///
    /// `open_files` are as for [`Self::last_round`], but may be stale. List them anew for each round, file descriptors first.
    pub fn round(&mut self, open_files: &[PathBuf]) -> Result<Round> {
        self.run(open_files, false)
    }

    /// Completes the replicas. The writers must be frozen, with no I/O in flight.
    ///
    /// `open_files` must lead to every open file and directory, since chattr needs no write access, and to every shared mapping. Symlinks are
    /// followed, so `/proc/PID/fd/N` and `/proc/PID/map_files/*` do, and files outside the trees are ignored. So are those on
    /// an overlay, except by a [`Source::upper_layer`].
    pub fn last_round(&mut self, open_files: &[PathBuf]) -> Result<Round> {
        self.run(open_files, true)
    }

    /// Completes the replicas of all that has been written and closed before. What others write meanwhile may be incomplete.
    pub fn final_round(&mut self) -> Result<Round> {
        self.is_strict = false;
        self.run(&[], true)
    }

    /// Adds a relative `path` to the tree at `index`, if that is [`Source::only_wanted`].
    pub fn want(&mut self, index: usize, mut path: &[u8]) {
        if let Some(wanted) = &mut self.trees[index].wanted {
            // The next pass looks again at each entry that it has left out.
            while !path.is_empty() && wanted.insert(path.to_vec()) {
                path = inode::split(path).0;
            }
        }
    }

    /// Fails if a process that is not frozen has changed a tree since the last round. Call it just before the commit.
    ///
    /// It does not use the stream, and misses mmap, AIO and chattr through a file that is still open.
    pub fn verify(&mut self) -> Result<()> {
        if !self.session.is_complete {
            return Err(Error::protocol("the replicas are incomplete"));
        }
        let result = self
            .pass()
            .and_then(|changed| changed.map(Error::NotFrozen).map_or(Ok(()), Err));
        self.session.is_complete = result.is_ok();
        result
    }

    #[cfg(test)]
    pub(crate) fn lose_events(&self) {
        let mut watcher = self.watcher.lock();
        watcher.poll();
        for tree in &mut watcher.trees {
            (tree.changes, tree.lost) = (Default::default(), Some("overflow".into()));
        }
    }

    fn handshake(&mut self, sources: Vec<Source>) -> Result<()> {
        let (session, version) = (&mut self.session, wire::VERSION);
        session.send_now(&Request::Hello {
            magic: wire::MAGIC,
            oldest: version,
            newest: version,
        })?;
        if session.receive()?.0 != (Reply::Welcome { version }) {
            return Err(Error::Version);
        }
        for source in sources {
            self.trees
                .push(Tree::new(source, Arc::clone(&self.watcher))?);
        }
        let trees = self.trees.iter().map(|tree| tree.header.clone()).collect();
        session.send_now(&Request::Start {
            key: session.key.0,
            trees,
        })?;
        self.trees.iter_mut().try_for_each(|tree| loop {
            match session.receive()? {
                (Reply::Done, _) => return Ok(()),
                (reply, payload) => tree
                    .model
                    .load(reply, payload)
                    .ok_or_else(|| Error::protocol("invalid inventory"))?,
            }
        })
    }

    fn run(&mut self, open_files: &[PathBuf], is_last: bool) -> Result<Round> {
        if std::mem::replace(&mut self.has_ended, true) {
            return Err(Error::protocol("the replication has ended"));
        }
        let start = Instant::now();
        self.session.is_last_round = is_last;
        self.send_round(open_files, is_last)
            .map_err(|error| self.session.abort(error))?;
        (self.has_ended, self.session.is_complete) = (is_last, is_last);
        self.session.control.add_done(u64::MAX);
        Ok(Round {
            bytes_transferred: std::mem::take(&mut self.session.channel.traffic),
            duration: start.elapsed(),
            ..std::mem::take(&mut self.session.round)
        })
    }

    fn send_round(&mut self, open_files: &[PathBuf], is_last: bool) -> Result<()> {
        for path in open_files {
            match open_files::mark(path, &mut self.trees, &self.watcher) {
                Err(error)
                    if !is_last
                        && matches!(
                            error.raw_os_error(),
                            Some(libc::ENOENT | libc::ESRCH | libc::EACCES)
                        ) => {}
                result => result.map_err(|error| Error::Read(path.clone(), error))?,
            }
        }
        if is_last {
            self.trees.iter_mut().for_each(Tree::mark_recently_open);
            self.settle()?;
            if repair::run(&mut self.trees, &mut self.session)? {
                self.settle()?;
            }
        } else {
            self.pass()?;
            self.session.call(&Request::End { is_last })?;
            repair::run(&mut self.trees, &mut self.session)?;
            self.trees.iter_mut().for_each(Tree::remember_open_files);
        }
        Ok(())
    }

    /// Repeats passes until nothing differs, and ends the last round.
    fn settle(&mut self) -> Result<()> {
        let mut passes = 1;
        while let Some(path) = self.pass()?.filter(|_| self.is_strict) {
            passes += 1;
            if passes > MAX_PASSES {
                return Err(Error::NotFrozen(path));
            }
        }
        self.trees
            .iter()
            .filter(|tree| tree.wanted.is_none())
            .try_for_each(|tree| tree.send_locks(&mut self.session))?;
        self.session.call(&Request::End { is_last: true })
    }

    /// Returns a path that has differed or could not be compared, if any.
    fn pass(&mut self) -> Result<Option<PathBuf>> {
        let session = &mut self.session;
        let mounts =
            mountinfo::of(THREAD_SELF).map_err(|error| Error::Read(THREAD_SELF.into(), error))?;
        let mount_points: Vec<_> = mounts
            .iter()
            .map(|mount| inode::as_path(&mount.point))
            .collect();
        for tree in &mut self.trees {
            tree.check_mounts(&mount_points)?;
            tree.collect_events();
            tree.cover_gap(session);
            tree.send_entries(session)?;
        }
        // After fanotify's events, so that each write that they report has its ranges.
        let changed = self.tracer.lock().take();
        let (mut growth, mut traced) = (Vec::new(), None);
        for tree in &mut self.trees {
            tree.collect_ranges(changed.as_ref(), session);
            let (bytes, is_traced) = tree.plan_contents(&self.tracer, session)?;
            growth.push(bytes);
            traced = traced.or(is_traced.then_some(&*tree));
        }
        if !session.is_last_round {
            if let Some(tree) = traced {
                ranges::grace_period().map_err(|error| tree.locate(error, model::ROOT, b""))?;
            }
            session.call(&Request::CheckSpace(growth))?;
            repair::run(&mut self.trees, session)?;
        }
        let mut unsettled = None;
        for tree in &mut self.trees {
            if !tree.pending.inodes.is_empty() {
                ranges::as_reader(|| tree.send_contents(session))
                    .map_err(|error| tree.locate(error, model::ROOT, b""))??;
            }
            unsettled = tree.take_unsettled().or(unsettled);
        }
        Ok(unsettled)
    }
}
