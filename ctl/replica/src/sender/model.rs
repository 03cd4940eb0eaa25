// SPDX-License-Identifier: GPL-2.0
//! The sender's model of a replica.

use super::blocks::Blocks;
use crate::digest::Digest;
use crate::digest::BLOCK;
use crate::digest::UNKNOWN;
use crate::inode;
use crate::tracking::fanotify::Identity;
use crate::tracking::fanotify::NodeId;
use crate::wire::Kind;
use crate::wire::Reply;
use crate::wire::Target;
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::ops::Index;
use std::ops::IndexMut;
use std::sync::Arc;

pub(super) const ROOT: NodeId = 0;

pub(super) type Name = Arc<[u8]>;

#[derive(Debug)]
pub(super) enum Body {
    Directory(BTreeMap<Name, NodeId>),
    File(Blocks),
    Special(Box<Kind>),
    /// Excluded or deleted.
    Unknown,
}

impl Body {
    pub(super) fn new(kind: &Kind) -> Self {
        match kind {
            Kind::Directory => Self::Directory(BTreeMap::new()),
            Kind::File => Self::File(Blocks::default()),
            special => Self::Special(Box::new(special.clone())),
        }
    }

    pub(super) fn is(&self, kind: &Kind) -> bool {
        match self {
            Self::Directory(_) => *kind == Kind::Directory,
            Self::File(_) => *kind == Kind::File,
            Self::Special(special) => **special == *kind,
            Self::Unknown => false,
        }
    }
}

/// An inode of the replica.
#[derive(Debug)]
pub(super) struct Node {
    /// The inode that it replicates. What the inventory has listed has none until its name is found in the source.
    pub(super) source: Option<Identity>,
    /// Its directories, and its names there.
    pub(super) links: SmallVec<(NodeId, Name), 1>,
    pub(super) attributes: Digest,
    pub(super) body: Body,
}

#[derive(Debug)]
pub(super) struct Model(Vec<Node>);

impl Index<NodeId> for Model {
    type Output = Node;

    fn index(&self, node: NodeId) -> &Node {
        &self.0[node as usize]
    }
}

impl IndexMut<NodeId> for Model {
    fn index_mut(&mut self, node: NodeId) -> &mut Node {
        &mut self.0[node as usize]
    }
}

impl Model {
    pub(super) fn new() -> Self {
        let mut model = Self(Vec::new());
        model.add(Body::new(&Kind::Directory));
        model
    }

    pub(super) fn add(&mut self, body: Body) -> NodeId {
        self.0.push(Node {
            source: None,
            links: SmallVec::new(),
            attributes: UNKNOWN,
            body,
        });
        self.end() - 1
    }

    /// Returns the next ID.
    pub(super) fn end(&self) -> NodeId {
        self.0.len() as NodeId
    }

    pub(super) fn entries(&self, directory: NodeId) -> Option<&BTreeMap<Name, NodeId>> {
        match &self.0.get(directory as usize)?.body {
            Body::Directory(entries) => Some(entries),
            _ => None,
        }
    }

    pub(super) fn child(&self, directory: NodeId, name: &[u8]) -> Option<NodeId> {
        self.entries(directory)?.get(name).copied()
    }

    pub(super) fn resolve(&self, path: &[u8]) -> Option<NodeId> {
        let mut names = path
            .split(|&byte| byte == b'/')
            .filter(|name| !name.is_empty());
        names.try_fold(ROOT, |directory, name| self.child(directory, name))
    }

    /// Follows the first links up to the root.
    fn ancestry(&self, node: NodeId) -> impl Iterator<Item = &(NodeId, Name)> {
        std::iter::successors(self[node].links.first(), |(parent, _)| {
            self[*parent].links.first()
        })
    }

    pub(super) fn is_within(&self, node: NodeId, top: NodeId) -> bool {
        node == top || self.ancestry(node).any(|(parent, _)| *parent == top)
    }

    pub(super) fn path(&self, node: NodeId) -> Vec<u8> {
        let mut names: Vec<&[u8]> = self.ancestry(node).map(|(_, name)| &name[..]).collect();
        names.reverse();
        names.join(&b'/')
    }

    pub(super) fn link(&mut self, directory: NodeId, name: &[u8], node: NodeId) {
        let name = Name::from(name);
        if let Body::Directory(entries) = &mut self[directory].body {
            entries.insert(name.clone(), node);
            self[node].links.push((directory, name));
        }
    }

    pub(super) fn unlink(&mut self, directory: NodeId, name: &[u8], node: NodeId) {
        if let Body::Directory(entries) = &mut self[directory].body {
            entries.remove(name);
        }
        self[node]
            .links
            .retain(|link| (link.0, &*link.1) != (directory, name));
    }

    /// Deletes an unlinked node, and all that has no other link than below it. Returns those that had a source.
    pub(super) fn delete(&mut self, top: NodeId) -> Vec<(NodeId, Identity)> {
        let (mut unlinked, mut deleted) = (vec![top], Vec::new());
        while let Some(node) = unlinked.pop() {
            deleted.extend(self[node].source.take().map(|identity| (node, identity)));
            if let Body::Directory(entries) = std::mem::replace(&mut self[node].body, Body::Unknown)
            {
                for child in entries.into_values() {
                    self[child].links.retain(|link| link.0 != node);
                    unlinked.extend(self[child].links.is_empty().then_some(child));
                }
            }
        }
        deleted
    }

    /// Adds a message of the inventory. Returns `None` if it is invalid.
    pub(super) fn load(&mut self, reply: Reply, payload: &[u8]) -> Option<()> {
        match reply {
            Reply::Entry {
                parent,
                name,
                target,
            } => {
                if !inode::is_name(&name) || self.entries(parent)?.contains_key(&name[..]) {
                    return None;
                }
                let node = match target {
                    Target::Excluded => self.add(Body::Unknown),
                    Target::HardLink(node) => {
                        (node < self.end() && self.entries(node).is_none()).then_some(node)?
                    }
                    Target::Inode {
                        kind,
                        size,
                        attributes,
                    } => {
                        let node = self.add(Body::new(&kind));
                        self[node].attributes = attributes;
                        if let Body::File(blocks) = &mut self[node].body {
                            blocks.resize(size);
                        }
                        node
                    }
                };
                self.link(parent, &name, node);
            }
            Reply::Digests { first_block } => {
                let (Body::File(blocks), (digests, [])) =
                    (&mut self.0.last_mut()?.body, payload.as_chunks())
                else {
                    return None;
                };
                let mut remaining = first_block..blocks.size().div_ceil(BLOCK);
                for digest in digests {
                    blocks.replace(remaining.next()?, *digest);
                }
            }
            _ => return None,
        }
        Some(())
    }
}
