// SPDX-License-Identifier: GPL-2.0
//! Replicates the data and the attributes of inodes.

use super::blocks::Blocks;
use super::model::Body;
use super::model::ROOT;
use super::session::Session;
use super::tree::Tree;
use crate::attributes;
use crate::attributes::LOCKING_FLAGS;
use crate::digest;
use crate::digest::Extent;
use crate::digest::BLOCK;
use crate::error::FileError;
use crate::error::Result;
use crate::inode::Inode;
use crate::range_set::RangeSet;
use crate::tracking::fanotify::NodeId;
use crate::tracking::fanotify::Scope;
use crate::tracking::polled::Polled;
use crate::tracking::ranges;
use crate::tracking::ranges::Tracer;
use crate::wire::Request;
use rustix::fs::IFlags;
use rustix::fs::OFlags;
use std::io;

/// Hashing a smaller file takes less time than its writeback.
const MIN_TRACED_SIZE: u64 = 256 << 10;

impl Tree {
    /// Starts to trace the large pending files, and adds all to the progress. Returns the bytes by which the replica grows,
    /// and whether a grace period must pass before they are read.
    pub(super) fn plan_contents(
        &mut self,
        tracer: &Polled<Tracer>,
        session: &mut Session<'_>,
    ) -> Result<(u64, bool)> {
        self.pending
            .inodes
            .retain(|&node, _| self.model[node].source.is_some());
        let (mut total, mut growth, mut has_traced) = (0, 0, false);
        for (node, scope) in self.pending.inodes.clone() {
            session.control.check()?;
            let (Body::File(blocks), Scope::Everything) = (&self.model[node].body, scope) else {
                continue;
            };
            let replicated = blocks.allocated();
            let Some(inode) = self
                .find(node)
                .map_err(|error| self.locate(error, node, b""))?
            else {
                // It may be back in time to be read.
                has_traced |= !self.traced.is_empty();
                continue;
            };
            let key = (inode.status.st_ino, node);
            if inode.size() >= MIN_TRACED_SIZE {
                let result = match session.is_last_round {
                    true => tracer.lock().check(&inode),
                    false => tracer.lock().watch(&inode),
                };
                match result {
                    Ok(()) if self.traced.contains_key(&key) => {}
                    Ok(()) => {
                        // ext4 traces the eviction of an inode like a truncation.
                        self.watcher.lock().pin(&inode);
                        self.traced.insert(key, RangeSet::all());
                    }
                    Err(cause) => self.report_whole_files(&cause, session),
                }
            }
            let allocated =
                (inode.status.st_blocks as u64 * 512).min(inode.size().next_multiple_of(BLOCK));
            let ranges = self
                .traced
                .get(&key)
                .map(|ranges| ranges.below(inode.size()));
            has_traced |= ranges.is_some();
            total += allocated.min(ranges.map_or(inode.size(), |ranges| {
                ranges.map(|range| range.end - range.start).sum()
            }));
            growth += allocated.saturating_sub(replicated);
        }
        session.control.add_total(total);
        Ok((growth, has_traced))
    }

    pub(super) fn send_contents(&mut self, session: &mut Session<'_>) -> Result<()> {
        for (node, scope) in std::mem::take(&mut self.pending.inodes) {
            session.control.check()?;
            self.compare_inode(node, scope, session)
                .map_err(|error| self.locate(error, node, b""))?;
        }
        Ok(())
    }

    /// Sets the flags that would have been in the way of other requests.
    pub(super) fn send_locks(&self, session: &mut Session<'_>) -> Result<()> {
        self.locked
            .iter()
            .try_for_each(|(&node, &flags)| self.select(node, flags, session))
    }

    fn select(&self, node: NodeId, flags: IFlags, session: &mut Session<'_>) -> Result<()> {
        let (parent, name) = self.model[node].links.first().cloned().unwrap_or_default();
        let flags = (flags & attributes::REPLICATED_FLAGS).bits();
        self.send_in(
            parent,
            &Request::Select {
                name: name.to_vec(),
                flags,
            },
            session,
        )
    }

    fn compare_inode(
        &mut self,
        node: NodeId,
        scope: Scope,
        session: &mut Session<'_>,
    ) -> Result<(), FileError> {
        if node == ROOT && self.only_entry.is_some() {
            return Ok(());
        }
        let Some(inode) = self.find(node)? else {
            self.pending.add_inode(node, scope);
            return Ok(());
        };
        // A frozen process cannot give up a write lease.
        let inode = inode.open(if session.is_last_round {
            OFlags::NONBLOCK
        } else {
            OFlags::RDONLY
        })?;
        session.round.inodes_compared += 1;
        let flags = attributes::flags(&inode)?;
        attributes::check_flags(flags)?;
        let locked = flags.intersects(LOCKING_FLAGS).then_some(flags);
        if self.locked.remove(&node) != locked {
            self.differing = Some(node);
        }
        self.locked.extend(locked.map(|flags| (node, flags)));

        let mut is_selected = false;
        let mut send =
            |tree: &Self, session: &mut Session<'_>, request: &Request, payload: &[u8]| {
                if !std::mem::replace(&mut is_selected, true) {
                    tree.select(node, flags.difference(LOCKING_FLAGS), session)?;
                }
                session.send(request, payload)
            };
        let traffic = session.channel.traffic;
        if let (Body::File(blocks), Scope::Everything) = (&mut self.model[node].body, scope) {
            let (mut blocks, mut buffer) =
                (std::mem::take(blocks), std::mem::take(&mut self.buffer));
            let ranges = self.take_ranges(node, &inode, flags, session)?;
            send_delta(
                &inode,
                ranges,
                &mut blocks,
                &mut buffer,
                session,
                |session, request, payload| send(self, session, request, payload),
            )?;
            (self.model[node].body, self.buffer) = (Body::File(blocks), buffer);
        }
        let mut attributes = attributes::capture(&inode)?;
        if let Some(id) = attributes::translate(&mut attributes, &self.ids) {
            let text = format!(
                "its {id} is another account's on the destination: see `pmigctl doctor --peer`"
            );
            return Err(std::io::Error::other(text).into());
        }
        let digest = attributes::digest(&attributes, flags, &session.key)?;
        // A write to the replica changes its mtime, and removes its capabilities.
        if digest != self.model[node].attributes || session.channel.traffic != traffic {
            send(self, session, &Request::SetAttributes(attributes), &[])?;
            (self.model[node].attributes, self.differing) = (digest, Some(node));
        }
        Ok(())
    }

    /// Returns where a file may differ from the replica.
    fn take_ranges(
        &mut self,
        node: NodeId,
        inode: &Inode,
        flags: IFlags,
        session: &mut Session<'_>,
    ) -> io::Result<RangeSet> {
        let Some(changed) = self.traced.get_mut(&(inode.status.st_ino, node)) else {
            return Ok(RangeSet::all());
        };
        if !ranges::is_traceable(inode, flags)? {
            *changed = RangeSet::all();
            self.report_whole_files("a file uses DAX or data journaling", session);
            return Ok(RangeSet::all());
        }
        // The freeze does not wait for writeback, so these folios can change again without an event.
        if session.is_last_round {
            return Ok(changed.clone());
        }
        ranges::rearm(inode)?;
        Ok(std::mem::take(changed))
    }
}

/// Sends the size and the blocks in `ranges` that differ from `blocks`, and updates those.
fn send_delta(
    inode: &Inode,
    mut ranges: RangeSet,
    blocks: &mut Blocks,
    buffer: &mut Vec<u8>,
    session: &mut Session<'_>,
    mut send: impl FnMut(&mut Session<'_>, &Request, &[u8]) -> Result<()>,
) -> Result<(), FileError> {
    let size = inode.size();
    // An empty file that one write fills needs no `Resize`. The first extent shows that.
    let mut is_resize_deferred = blocks.size() == 0;
    if size != blocks.size() {
        ranges.insert(blocks.resize(size));
        if !is_resize_deferred {
            send(session, &Request::Resize { size }, &[])?;
        }
    }
    for range in ranges.below(size) {
        digest::read_extents::<FileError>(&inode.file, range, buffer, |extent| {
            session.control.check()?;
            if std::mem::take(&mut is_resize_deferred)
                && !matches!(extent, Extent::Data(_, data) if data.len() as u64 == size)
            {
                send(session, &Request::Resize { size }, &[])?;
            }
            match extent {
                Extent::Hole(hole) if blocks.punch(&hole) => {
                    let length = (hole.end - hole.start).next_multiple_of(BLOCK);
                    send(
                        session,
                        &Request::Punch {
                            offset: hole.start,
                            length,
                        },
                        &[],
                    )?;
                }
                Extent::Hole(_) => {}
                Extent::Data(mut offset, mut data) => {
                    session.round.bytes_compared += data.len() as u64;
                    let numbered = (offset / BLOCK..).zip(data.chunks(BLOCK as usize));
                    // For each block that differs, whether it is zero.
                    let differences = Vec::from_iter(numbered.map(|(block, bytes)| {
                        let differs = blocks.replace(block, session.key.digest(bytes));
                        differs.then(|| digest::ZEROS.starts_with(bytes))
                    }));
                    for run in differences.chunk_by(Option::eq) {
                        let (bytes, rest) =
                            data.split_at(data.len().min(run.len() * BLOCK as usize));
                        let end = offset + bytes.len() as u64;
                        let length = bytes.len() as u32;
                        match run[0] {
                            Some(true) => {
                                send(session, &Request::WriteZeros { offset, length }, &[])?
                            }
                            Some(false) => send(session, &Request::Write { offset }, bytes)?,
                            None => {}
                        }
                        session.control.add_done(end - offset);
                        (offset, data) = (end, rest);
                    }
                }
            }
            Ok(())
        })?;
    }
    Ok(())
}
