// SPDX-License-Identifier: GPL-2.0
//! The inodes that the kernel knows, with the path under which each was last seen.
//!
//! The server keeps nothing about them, so they can as well be looked up in this host's own directories.

use crate::protocol::Attributes;
use crate::protocol::Handle;
use pmig_relay::files::Place;
use std::collections::HashMap;

/// A FUSE node ID. It is the file's inode number where that is free, since `/proc/PID/maps` shows it.
pub(super) type NodeId = u64;

/// The first ID that is no inode number.
const FIRST_SPARE: NodeId = 1 << 63;

/// Whose directories have answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Side {
    Home,
    Local,
}

/// The device, the inode number and the file type.
type Identity = (Side, u64, u64, u32);

#[derive(Debug, Default)]
pub(super) struct Node {
    /// `None` once it is unlinked.
    pub(super) place: Option<Place>,
    pub(super) handles: Vec<Handle>,
    /// As last seen.
    pub(super) attributes: Attributes,
    /// `None` for a directory, which is known by its path: a working directory must outlive a change of sides.
    identity: Option<Identity>,
    lookups: u64,
}

#[derive(Debug, Default)]
pub(super) struct Nodes {
    all: HashMap<NodeId, Node>,
    by_place: HashMap<Place, NodeId>,
    by_identity: HashMap<Identity, NodeId>,
    spares: u64,
}

/// Returns the rest of `place` if it is `top` or below it.
fn below<'a>(place: &'a Place, top: &Place) -> Option<&'a [u8]> {
    let rest = place.path.strip_prefix(top.path.as_slice())?;
    (place.root == top.root && rest.first().is_none_or(|byte| *byte == b'/')).then_some(rest)
}

impl Nodes {
    pub(super) fn get(&self, id: NodeId) -> Option<&Node> {
        self.all.get(&id)
    }

    pub(super) fn get_mut(&mut self, id: NodeId) -> Option<&mut Node> {
        self.all.get_mut(&id)
    }

    pub(super) fn at(&self, place: &Place) -> Option<&Node> {
        self.get(*self.by_place.get(place)?)
    }

    /// Returns the place of an entry of a directory.
    pub(super) fn child(&self, parent: NodeId, name: &[u8]) -> Option<Place> {
        let mut place = self.get(parent)?.place.clone()?;
        place.path.extend((!place.path.is_empty()).then_some(b'/'));
        place.path.extend(name);
        Some(place)
    }

    /// Counts a lookup that has found a file, and returns its node.
    pub(super) fn found(&mut self, place: Option<Place>, side: Side, own: &Attributes) -> NodeId {
        let identity = (side, own.device, own.inode, own.mode & libc::S_IFMT);
        let identity = (!own.is_directory()).then_some(identity);
        let known = match identity {
            Some(identity) => self.by_identity.get(&identity),
            None => place.as_ref().and_then(|place| self.by_place.get(place)),
        };
        let is_same = |id: &NodeId| self.get(*id).is_some_and(|node| node.identity == identity);
        let id = match known.copied().filter(is_same) {
            Some(id) => id,
            None if (2..FIRST_SPARE).contains(&own.inode) && self.get(own.inode).is_none() => {
                own.inode
            }
            None => {
                self.spares += 1;
                FIRST_SPARE + self.spares
            }
        };
        let node = self.all.entry(id).or_default();
        node.lookups += 1;
        node.identity = identity;
        node.attributes = *own;
        self.by_identity.extend(identity.map(|own| (own, id)));
        if let Some(place) = place {
            self.name(id, place);
        }
        id
    }

    fn name(&mut self, id: NodeId, place: Place) {
        self.removed(&place);
        let Some(node) = self.all.get_mut(&id) else {
            return;
        };
        if let Some(old) = node.place.replace(place.clone()) {
            self.by_place.remove(&old);
        }
        self.by_place.insert(place, id);
    }

    /// Notes that nothing has this name any more.
    pub(super) fn removed(&mut self, place: &Place) {
        let id = self.by_place.remove(place);
        if let Some(node) = id.and_then(|id| self.all.get_mut(&id)) {
            node.place = None;
        }
    }

    pub(super) fn renamed(&mut self, from: &Place, to: &Place, is_exchange: bool) {
        let mut moved = self.moved(from, to);
        match is_exchange {
            true => moved.extend(self.moved(to, from)),
            false => self.removed(to),
        }
        for (id, place) in moved {
            self.name(id, place);
        }
    }

    /// Returns the nodes at and below `from`, with their places at `to`.
    fn moved(&self, from: &Place, to: &Place) -> Vec<(NodeId, Place)> {
        let is_file = |id: &&NodeId| self.get(**id).is_some_and(|node| node.identity.is_some());
        if let Some(id) = self.by_place.get(from).filter(is_file) {
            return vec![(*id, to.clone())];
        }
        let new = |(place, id): (&Place, &NodeId)| {
            let path = [&to.path, below(place, from)?].concat();
            Some((*id, Place { path, ..*to }))
        };
        self.by_place.iter().filter_map(new).collect()
    }

    pub(super) fn forget(&mut self, id: NodeId, lookups: u64) {
        let Some(node) = self.all.get_mut(&id) else {
            return;
        };
        node.lookups = node.lookups.saturating_sub(lookups);
        if node.lookups == 0 {
            node.place.as_ref().map(|place| self.by_place.remove(place));
            node.identity.map(|own| self.by_identity.remove(&own));
            self.all.remove(&id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(path: &str) -> Place {
        let path = path.into();
        Place { root: 0, path }
    }

    fn find(nodes: &mut Nodes, path: &str, side: Side, inode: u64, mode: u32) -> NodeId {
        let own = Attributes {
            inode,
            mode,
            ..Attributes::default()
        };
        nodes.found(Some(place(path)), side, &own)
    }

    fn path(nodes: &Nodes, id: NodeId) -> Option<Place> {
        nodes.get(id).expect("a node").place.clone()
    }

    #[test]
    fn a_rename_takes_along_what_is_below_and_nothing_else() {
        let mut nodes = Nodes::default();
        let top = find(&mut nodes, "a", Side::Home, 10, libc::S_IFDIR);
        let inner = find(&mut nodes, "a/file", Side::Home, 11, libc::S_IFREG);
        let other = find(&mut nodes, "ab", Side::Home, 12, libc::S_IFREG);
        let replaced = find(&mut nodes, "c", Side::Home, 13, libc::S_IFDIR);
        nodes.renamed(&place("a"), &place("c"), false);
        let all = [top, inner, other, replaced].map(|id| path(&nodes, id));
        let names = [Some("c"), Some("c/file"), Some("ab"), None];
        assert_eq!(all, names.map(|name| name.map(place)));
        nodes.renamed(&place("ab"), &place("c"), true);
        let all = [top, inner, other].map(|id| path(&nodes, id));
        assert_eq!(all, ["ab", "ab/file", "c"].map(|name| Some(place(name))));
    }

    #[test]
    fn only_a_directory_stays_the_same_node_on_the_other_side() {
        let mut nodes = Nodes::default();
        let mut both = |path, inode, mode| {
            [Side::Home, Side::Local].map(|side| find(&mut nodes, path, side, inode, mode))
        };
        assert_eq!(both("directory", 10, libc::S_IFDIR), [10, 10]);
        assert_eq!(both("file", 11, libc::S_IFREG), [11, FIRST_SPARE + 1]);
        nodes.forget(10, 1);
        assert!(nodes.get(10).is_some());
        nodes.forget(10, 1);
        assert!(nodes.get(10).is_none() && !nodes.by_place.contains_key(&place("directory")));
    }
}
