// SPDX-License-Identifier: GPL-2.0
//! Handles what other processes on the destination have done to a replica.

use super::model::Body;
use super::model::ROOT;
use super::session::Session;
use super::tree::Tree;
use crate::digest::UNKNOWN;
use crate::error::Error;
use crate::error::Result;
use crate::report::Fallback;
use crate::tracking::fanotify::NodeId;
use crate::tracking::fanotify::Scope;
use crate::wire::Change;
use crate::wire::Request;
use std::io;

/// Takes the changes that the receiver has reported. Returns whether there were any.
pub(super) fn run(trees: &mut [Tree], session: &mut Session<'_>) -> Result<bool> {
    let changes = std::mem::take(&mut session.replica_changes);
    let mut writers = "";
    for (tree, node, change) in &changes {
        if let Change::Writers(named) = change {
            writers = named;
            continue;
        }
        trees
            .get_mut(*tree as usize)
            .filter(|tree| *node < tree.model.end())
            .ok_or_else(|| Error::protocol("no such inode"))?
            .repair(*node, (change, writers), session)?;
    }
    Ok(!changes.is_empty())
}

impl Tree {
    fn repair(
        &mut self,
        node: NodeId,
        (change, writers): (&Change, &str),
        session: &mut Session<'_>,
    ) -> Result<()> {
        match (change, &self.model[node].body) {
            (Change::Unknown(cause), _) => {
                return Err(Error::Write(
                    self.source_path(node, b""),
                    io::Error::other(cause.clone()),
                ))
            }
            // Even in a directory that has been deleted since: the entry may have been moved out of it.
            (Change::Entry(name), _) if !self.is_excluded(node, name) => {
                return Err(Error::ReplicaChanged(
                    self.source_path(node, name),
                    writers.to_owned(),
                ))
            }
            (Change::Contents, Body::File(blocks)) => {
                let (parent, name) = self.model[node].links.first().cloned().unwrap_or_default();
                let (name, digest) = (name.to_vec(), blocks.digest(&session.key));
                self.send_in(parent, &Request::Check { name, digest }, session)?;
                session
                    .round
                    .fallbacks
                    .insert(Fallback::OpenedOnDestination(self.source_path(ROOT, b"")));
            }
            _ => {}
        }
        if self.model[node].source.is_some() {
            self.pending.add_inode(node, Scope::Attributes);
        }
        self.model[node].attributes = UNKNOWN;
        Ok(())
    }
}
