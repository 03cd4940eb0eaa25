// SPDX-License-Identifier: GPL-2.0
//! Replicates directory entries: creations, hard links, renames and deletions.
//!
//! Events are not replayed. Each changed name is looked up, and the replica's entry is made to lead to the same inode, so their
//! order does not matter. A directory that is not at the model's path waits until the entries above it have been compared.

use super::model::Body;
use super::model::ROOT;
use super::session::Session;
use super::tree::Tree;
use crate::digest::UNKNOWN;
use crate::error::FileError;
use crate::error::Result;
use crate::inode;
use crate::inode::Inode;
use crate::tracking::fanotify::Changes;
use crate::tracking::fanotify::Identity;
use crate::tracking::fanotify::NodeId;
use crate::tracking::fanotify::Scope;
use crate::wire::Kind;
use crate::wire::Request;
use std::collections::BTreeSet;
use std::collections::HashSet;
use std::io;

/// How often the events are collected again in search of the new names of orphans.
const SEARCHES: usize = 3;

impl Tree {
    pub(super) fn send_entries(&mut self, session: &mut Session<'_>) -> Result<()> {
        for search in 0..=SEARCHES {
            if search > 0 {
                self.collect_events();
            }
            let orphans = self.orphan_count;
            while self.compare_directories(session)? {}
            self.recheck_exclusions();
            while self.compare_directories(session)? {}
            if self.orphan_count == orphans {
                break;
            }
        }
        self.delete_orphans(session)?;
        self.pending
            .entries
            .retain(|&node, _| self.model[node].source.is_some());
        Ok(())
    }

    /// Returns whether any of the pending directories was found.
    fn compare_directories(&mut self, session: &mut Session<'_>) -> Result<bool> {
        let (mut deferred, mut has_found) = (Changes::default(), false);
        while let Some((node, names)) = self.pending.entries.pop_first() {
            let Some(directory) = self
                .find_directory(node)
                .map_err(|error| self.locate(error, node, b""))?
            else {
                deferred.entries.insert(node, names);
                continue;
            };
            has_found = true;
            for name in self
                .list(node, &directory, names)
                .map_err(|error| self.locate(error, node, b""))?
            {
                session.control.check()?;
                self.compare_entry(node, &directory, &name, session)
                    .map_err(|error| self.locate(error, node, &name))?;
            }
        }
        self.pending.merge(deferred);
        Ok(has_found)
    }

    /// Returns the `changed` names, or else all that either side has.
    fn list(
        &self,
        node: NodeId,
        directory: &Inode,
        changed: Option<BTreeSet<Vec<u8>>>,
    ) -> io::Result<Vec<Vec<u8>>> {
        if let Some(names) = changed {
            return Ok(names.into_iter().collect());
        }
        let mut names = match &self.only_entry {
            Some(name) => vec![name.clone()],
            None => directory.names()?,
        };
        let present: HashSet<_> = names.iter().map(Vec::as_slice).collect();
        let gone: Vec<_> = self
            .model
            .entries(node)
            .into_iter()
            .flatten()
            .filter(|&(name, &child)| {
                !present.contains(&name[..]) && Some(child) != self.orphan_directory
            })
            .map(|(name, _)| name.to_vec())
            .collect();
        names.extend(gone);
        Ok(names)
    }

    fn compare_entry(
        &mut self,
        parent: NodeId,
        directory: &Inode,
        name: &[u8],
        session: &mut Session<'_>,
    ) -> Result<(), FileError> {
        let current = self.model.child(parent, name);
        if self.is_excluded(parent, name) {
            self.skipped.add_entry(parent, name);
            let replicated =
                current.filter(|&node| !matches!(self.model[node].body, Body::Unknown));
            return Ok(self.orphan(parent, name, replicated, session)?);
        }
        let found = match &self.only_entry {
            Some(only) if only != name => None,
            _ => directory.find(name)?,
        };
        let Some(inode) = found else {
            return Ok(self.orphan(parent, name, current, session)?);
        };
        let (identity, kind) = (Identity::of(&inode)?, inode.kind()?);
        if self.only_entry.is_some() && kind == Kind::Directory {
            return Err(rustix::io::Errno::ISDIR.into());
        }
        let known = self
            .node_of(identity)
            .filter(|&node| self.model[node].body.is(&kind));
        match (known, current) {
            (Some(_), _) if known == current => {}
            // It has been moved below its former descendant since `directory` was found.
            (Some(node), _) if self.model.is_within(parent, node) => self.watcher.lock().trees
                [self.index]
                .changes
                .add_entry(parent, name),
            (Some(node), _) => {
                self.orphan(parent, name, current, session)?;
                self.attach(parent, name, node, session)?;
            }
            (None, Some(node))
                if self.model[node].source.is_none() && self.model[node].body.is(&kind) =>
            {
                self.bind(node, &inode, identity)
            }
            (None, _) => {
                self.orphan(parent, name, current, session)?;
                let node = self.create(parent, name, kind, session)?;
                self.bind(node, &inode, identity);
            }
        }
        Ok(())
    }

    pub(super) fn is_excluded(&self, parent: NodeId, name: &[u8]) -> bool {
        let mut excluded = self.header.excluded.iter().map(|path| inode::split(path));
        let is_unwanted =
            |wanted: &HashSet<_>| !wanted.contains(&inode::join(&self.model.path(parent), name));
        self.wanted.as_ref().is_some_and(is_unwanted)
            || excluded.any(|(directory, last)| {
                last == name && self.model.resolve(directory) == Some(parent)
            })
    }

    /// The rename of a directory moves entries to and from excluded paths, without an event for them.
    fn recheck_exclusions(&mut self) {
        self.pending.merge(std::mem::take(&mut self.skipped));
        for (directory, name) in self.header.excluded.iter().map(|path| inode::split(path)) {
            if let Some(parent) = self
                .model
                .resolve(directory)
                .filter(|&parent| self.model.child(parent, name).is_some())
            {
                self.pending.add_entry(parent, name);
            }
        }
    }

    /// Notes that a request changes the mtime of a directory in the replica.
    fn touch(&mut self, directory: NodeId) {
        self.model[directory].attributes = UNKNOWN;
        self.pending.add_inode(directory, Scope::Attributes);
    }

    fn add_entry(
        &mut self,
        parent: NodeId,
        name: &[u8],
        node: NodeId,
        request: &Request,
        session: &mut Session<'_>,
    ) -> Result<()> {
        self.send_in(parent, request, session)?;
        self.model.link(parent, name, node);
        self.touch(parent);
        Ok(())
    }

    fn create(
        &mut self,
        parent: NodeId,
        name: &[u8],
        kind: Kind,
        session: &mut Session<'_>,
    ) -> Result<NodeId> {
        let node = self.model.add(Body::new(&kind));
        self.add_entry(
            parent,
            name,
            node,
            &Request::Create {
                name: name.to_vec(),
                kind,
            },
            session,
        )?;
        Ok(node)
    }

    fn rename(
        &mut self,
        node: NodeId,
        old: (NodeId, &[u8]),
        new: (NodeId, &[u8]),
        session: &mut Session<'_>,
    ) -> Result<()> {
        let from = inode::join(&self.model.path(old.0), old.1);
        self.model.unlink(old.0, old.1, node);
        self.touch(old.0);
        self.add_entry(
            new.0,
            new.1,
            node,
            &Request::Move {
                from,
                name: new.1.to_vec(),
            },
            session,
        )
    }

    /// Gives a known node a new name.
    fn attach(
        &mut self,
        parent: NodeId,
        name: &[u8],
        node: NodeId,
        session: &mut Session<'_>,
    ) -> Result<()> {
        if self.model.entries(node).is_none() {
            let request = Request::Link {
                from: self.model.path(node),
                name: name.to_vec(),
            };
            return self.add_entry(parent, name, node, &request, session);
        }
        let (old_parent, old_name) = self.model[node].links[0].clone();
        // Should two directories have one file handle, the last round fails instead of losing one.
        self.watcher.lock().trees[self.index]
            .changes
            .add_entry(old_parent, &old_name);
        self.rename(node, (old_parent, &old_name), (parent, name), session)
    }

    /// Moves the entry of `node`, if any, into the orphan directory.
    fn orphan(
        &mut self,
        parent: NodeId,
        name: &[u8],
        node: Option<NodeId>,
        session: &mut Session<'_>,
    ) -> Result<()> {
        let Some(node) = node else { return Ok(()) };
        let directory = match self.orphan_directory {
            Some(directory) => directory,
            None => self.create(
                ROOT,
                &orphan_directory_name(session),
                Kind::Directory,
                session,
            )?,
        };
        self.orphan_directory = Some(directory);
        self.orphan_count += 1;
        self.rename(
            node,
            (parent, name),
            (directory, self.orphan_count.to_string().as_bytes()),
            session,
        )
    }

    fn delete_orphans(&mut self, session: &mut Session<'_>) -> Result<()> {
        let Some(directory) = self.orphan_directory.take() else {
            return Ok(());
        };
        let name = orphan_directory_name(session);
        self.model.unlink(ROOT, &name, directory);
        for (node, identity) in self.model.delete(directory) {
            self.locked.remove(&node);
            if self.node_of(identity) == Some(node) {
                self.watcher.lock().trees[self.index]
                    .nodes
                    .remove(&identity);
            }
        }
        if !session.is_last_round {
            self.traced
                .retain(|&(_, node), _| self.model[node].source.is_some());
        }
        self.send_in(ROOT, &Request::Remove { name }, session)
    }
}

/// Returns a name that neither the source nor an earlier attempt has.
fn orphan_directory_name(session: &Session<'_>) -> Vec<u8> {
    format!(
        ".pmig-orphans-{:x}",
        u128::from_le_bytes(session.key.digest(b"orphans"))
    )
    .into_bytes()
}
