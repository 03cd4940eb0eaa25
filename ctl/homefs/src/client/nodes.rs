// SPDX-License-Identifier: GPL-2.0
//! The inodes that the kernel knows, with the server's number for each and the entry by which it was last found.
//!
//! Without a number a node is reached by the path of its entries: on a server of 0.3.0, and in this host's own directories.

use crate::client::cached::Cached;
use crate::client::replies::placeholder;
use crate::protocol::Attributes;
use crate::protocol::Handle;
use crate::protocol::NodeNumber;
use crate::protocol::Status;
use fuser::INodeNo;
use pmig_relay::files::Place;
use std::collections::HashMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

/// A FUSE node ID. It is the file's inode number where that is free, since `/proc/PID/maps` shows it.
pub(super) type NodeId = u64;

/// The first ID that is no inode number.
const FIRST_SPARE: NodeId = 1 << 63;
/// Renames at home can make the entries of nodes a cycle.
const MAX_DEPTH: usize = 4096;

/// Whose directories have answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Side {
    Home,
    Local,
}

/// A name in a directory.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Entry {
    pub(super) parent: NodeId,
    pub(super) name: Vec<u8>,
}

impl Entry {
    pub(super) fn new(parent: INodeNo, name: &OsStr) -> Self {
        Self {
            parent: parent.0,
            name: name.as_bytes().to_vec(),
        }
    }
}

/// What a node is [pinned](super::pins) as.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pin {
    MountPoint,
    Ancestor,
}

/// The device, the inode number and the file type.
type Identity = (Side, u64, u64, u32);

#[derive(Debug, Default)]
pub(super) struct Node {
    /// `None` once the processes have unlinked it. Another node may have it by now.
    pub(super) entry: Option<Entry>,
    pub(super) number: Option<NodeNumber>,
    pub(super) handles: Vec<Handle>,
    /// As last seen.
    pub(super) attributes: Attributes,
    pub(super) cached: Cached,
    pub(super) pin: Option<Pin>,
    /// If it is pinned: its ACL as last seen.
    pub(super) acl: Option<Vec<u8>>,
    /// Whether a file of another device had its inode number when it was found.
    has_namesake: bool,
    /// Whether it is a served directory, whose number is its index on either side.
    is_root: bool,
    /// `None` for a directory. Without a number that is known by its entry, since a working directory must outlive a sever.
    identity: Option<Identity>,
    lookups: u64,
}

#[derive(Debug, Default)]
pub(super) struct Nodes {
    all: HashMap<NodeId, Node>,
    by_entry: HashMap<Entry, NodeId>,
    by_identity: HashMap<Identity, NodeId>,
    by_number: HashMap<NodeNumber, NodeId>,
    /// How often the server has named each number, and those that it is yet to be told are free.
    references: HashMap<NodeNumber, u64>,
    released: Vec<(NodeNumber, u64)>,
    spares: u64,
    version: u64,
}

fn join(mut place: Place, name: &[u8]) -> Place {
    place
        .path
        .extend((!place.path.is_empty() && !name.is_empty()).then_some(b'/'));
    place.path.extend(name);
    place
}

impl Nodes {
    pub(super) fn get(&self, id: NodeId) -> Option<&Node> {
        self.all.get(&id)
    }

    pub(super) fn get_mut(&mut self, id: NodeId) -> Option<&mut Node> {
        self.all.get_mut(&id)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (NodeId, &Node)> {
        self.all.iter().map(|(id, node)| (*id, node))
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut Node> {
        self.all.values_mut()
    }

    pub(super) fn with_number(&self, number: NodeNumber) -> Option<NodeId> {
        self.by_number.get(&number).copied()
    }

    pub(super) fn with_entry(&self, entry: &Entry) -> Option<NodeId> {
        self.by_entry.get(entry).copied()
    }

    /// Changes whenever a node may have got an entry, a number or a dentry.
    pub(super) fn version(&self) -> u64 {
        self.version
    }

    pub(super) fn numbered(&self) -> usize {
        self.by_number.len()
    }

    pub(super) fn at(&self, place: &Place) -> Option<&Node> {
        let mut names = place
            .path
            .split(|byte| *byte == b'/')
            .filter(|name| !name.is_empty());
        let child = |parent, name: &[u8]| {
            let name = name.to_vec();
            self.with_entry(&Entry { parent, name })
        };
        self.get(names.try_fold(self.with_number(place.root)?, child)?)
    }

    /// Returns a node and the directories through which it was found.
    pub(super) fn lineage(&self, id: NodeId) -> impl Iterator<Item = (NodeId, &Node)> {
        let with = |id| Some((id, self.get(id)?));
        std::iter::successors(with(id), move |(_, node)| with(node.entry.as_ref()?.parent))
            .take(MAX_DEPTH)
    }

    /// Returns the path of a node from the nearest one with a number that `is_start` accepts.
    fn path_from(&self, id: NodeId, is_start: impl Fn(&Node) -> bool) -> Option<Place> {
        let mut names = Vec::new();
        for (id, node) in self.lineage(id) {
            if let Some(root) = node.number.filter(|_| is_start(node)) {
                let path = Vec::new();
                return Some(names.into_iter().rev().fold(Place { root, path }, join));
            }
            let entry = node
                .entry
                .as_ref()
                .filter(|entry| self.with_entry(entry) == Some(id))?;
            names.push(entry.name.as_slice());
        }
        None
    }

    /// Returns how requests name a node.
    pub(super) fn place(&self, id: NodeId) -> Option<Place> {
        self.path_from(id, |_| true)
    }

    pub(super) fn place_of(&self, entry: &Entry) -> Option<Place> {
        Some(join(self.place(entry.parent)?, &entry.name))
    }

    /// Returns the path of a node below its served directory.
    pub(super) fn path(&self, id: NodeId) -> Option<Place> {
        self.path_from(id, |node| node.is_root)
    }

    pub(super) fn path_of(&self, place: &Place) -> Option<Place> {
        Some(join(self.path(self.with_number(place.root)?)?, &place.path))
    }

    fn spare(&mut self) -> NodeId {
        self.spares += 1;
        FIRST_SPARE + self.spares
    }

    /// Counts a lookup of a served directory, and returns its node.
    pub(super) fn found_root(&mut self, index: u32) -> NodeId {
        self.version += 1;
        let id = self.with_number(index).unwrap_or_else(|| self.spare());
        self.by_number.insert(index, id);
        let node = self.all.entry(id).or_default();
        (node.number, node.is_root) = (Some(index), true);
        node.attributes.mode = node.attributes.mode.max(libc::S_IFDIR);
        node.lookups += 1;
        id
    }

    /// Returns the node of the root directory of a view.
    pub(super) fn pin_root(&mut self) -> NodeId {
        let id = self.found_root(0);
        self.all.entry(id).and_modify(|node| {
            (node.pin, node.attributes) = (Some(Pin::Ancestor), placeholder());
        });
        id
    }

    /// Returns the node of an entry, which is never forgotten.
    pub(super) fn pin(&mut self, entry: Entry, pin: Pin, is_directory: bool) -> NodeId {
        if let Some(id) = self.pinned(&entry) {
            return id;
        }
        let (id, mut attributes) = (self.spare(), placeholder());
        if !is_directory {
            (attributes.mode, attributes.links) = (libc::S_IFREG, 1);
        }
        let node = Node {
            attributes,
            pin: Some(pin),
            lookups: 1,
            ..Node::default()
        };
        self.all.insert(id, node);
        self.name(id, entry);
        id
    }

    pub(super) fn pinned(&self, entry: &Entry) -> Option<NodeId> {
        let id = self.with_entry(entry)?;
        self.get(id)?.pin.map(|_| id)
    }

    /// Gives a pinned directory the number that the server has for it.
    pub(super) fn adopt(&mut self, id: NodeId, number: Option<NodeNumber>) {
        self.version += 1;
        let number = number.filter(|number| !self.by_number.contains_key(number));
        if let Some((node, number)) = self
            .all
            .get_mut(&id)
            .filter(|node| node.number.is_none())
            .zip(number)
        {
            node.number = Some(number);
            self.by_number.insert(number, id);
        }
    }

    /// Returns the `st_ino` of a node. All have one `st_dev`, so those of other devices at home may have to differ: `find`
    /// would see a loop, and `cp` the same file. A regular file keeps its own if it can, since SQLite compares it.
    pub(super) fn inode_number(&self, id: NodeId) -> u64 {
        let Some(node) = self.get(id) else {
            return id;
        };
        let own = &node.attributes;
        let root = self.with_number(0).and_then(|root| self.get(root));
        let is_apart = root.is_some_and(|root| {
            root.pin.is_some() && own.is_directory() && root.attributes.device != own.device
        });
        match is_apart || node.has_namesake {
            true => own.inode ^ (own.device % 0x3f_ffff + 1) << 40,
            false => own.inode,
        }
    }

    /// Returns the node of a file that has been found by `entry`. The kernel knows it only after [`Self::count_lookup`].
    pub(super) fn found(&mut self, entry: Option<&Entry>, side: Side, status: &Status) -> NodeId {
        self.version += 1;
        let own = &status.attributes;
        let identity = (side, own.device, own.inode, own.mode & libc::S_IFMT);
        let identity = (!own.is_directory()).then_some(identity);
        let id = match self.known(entry, identity, status.number) {
            Some(id) => id,
            None if (2..FIRST_SPARE).contains(&own.inode) && self.get(own.inode).is_none() => {
                own.inode
            }
            None => self.spare(),
        };
        let has_namesake = self.get(own.inode).and_then(|other| other.identity);
        let has_namesake =
            has_namesake.is_some_and(|other| other.0 == side && other.1 != own.device);
        let node = self.all.entry(id).or_insert_with(|| Node {
            has_namesake,
            ..Node::default()
        });
        node.identity = identity;
        self.by_identity.extend(identity.map(|own| (own, id)));
        if let Some(number) = status.number.filter(|number| node.number != Some(*number)) {
            self.drop_number(id);
            self.by_number.insert(number, id);
            self.all
                .entry(id)
                .and_modify(|node| node.number = Some(number));
        }
        // A prefetch also finds the file under a mount point.
        if let Some(entry) = entry.filter(|entry| self.pinned(entry).is_none()) {
            self.name(id, entry.clone());
        }
        id
    }

    fn known(
        &self,
        entry: Option<&Entry>,
        identity: Option<Identity>,
        number: Option<NodeNumber>,
    ) -> Option<NodeId> {
        if let Some(id) = number.and_then(|number| self.with_number(number)) {
            return Some(id);
        }
        let id = match identity {
            Some(identity) => self.by_identity.get(&identity).copied(),
            None => self.with_entry(entry?).filter(|_| number.is_none()),
        };
        let node = self.get(id?).filter(|node| node.identity == identity)?;
        // A new file with the inode number of a removed one gets its ID, unless the kernel could take it for that one.
        let is_free = node.handles.is_empty()
            && (node.entry.as_ref() == entry || !node.cached.may_have_dentry());
        id.filter(|_| number.is_none() || is_free)
    }

    pub(super) fn count_lookup(&mut self, id: NodeId) {
        self.all.entry(id).and_modify(|node| node.lookups += 1);
    }

    fn name(&mut self, id: NodeId, entry: Entry) {
        self.version += 1;
        self.unname(id);
        if let Some(node) = self.all.get_mut(&id).filter(|node| !node.is_root) {
            node.entry = Some(entry.clone());
            self.by_entry.insert(entry, id);
        }
    }

    fn unname(&mut self, id: NodeId) {
        let old = self.all.get_mut(&id).and_then(|node| node.entry.take());
        if let Some(old) = old.filter(|old| self.with_entry(old) == Some(id)) {
            self.by_entry.remove(&old);
        }
    }

    /// Notes that an entry is gone. Returns whether a node had it.
    pub(super) fn removed(&mut self, entry: &Entry) -> bool {
        self.with_entry(entry).map(|id| self.unname(id)).is_some()
    }

    pub(super) fn renamed(&mut self, from: &Entry, to: &Entry, is_exchange: bool) {
        let (moved, replaced) = (self.with_entry(from), self.with_entry(to));
        self.removed(to);
        if let Some(id) = moved {
            self.name(id, to.clone());
        }
        if let Some(id) = replaced.filter(|_| is_exchange) {
            self.name(id, from.clone());
        }
    }

    pub(super) fn forget(&mut self, id: NodeId, lookups: u64) {
        let Some(node) = self.all.get_mut(&id) else {
            return;
        };
        node.lookups = node.lookups.saturating_sub(lookups);
        if node.lookups != 0 {
            return;
        }
        if let Some(own) = node
            .identity
            .filter(|own| self.by_identity.get(own) == Some(&id))
        {
            self.by_identity.remove(&own);
        }
        self.unname(id);
        self.drop_number(id);
        self.all.remove(&id);
    }

    /// Gives the number of a node back to the server.
    pub(super) fn drop_number(&mut self, id: NodeId) {
        let Some(node) = self.all.get_mut(&id).filter(|node| !node.is_root) else {
            return;
        };
        if let Some(number) = node.number.take() {
            node.cached = Cached::default();
            self.by_number.remove(&number);
            self.release_unused(number);
        }
    }

    pub(super) fn drop_numbers(&mut self) {
        let all: Vec<NodeId> = self.by_number.values().copied().collect();
        all.into_iter().for_each(|id| self.drop_number(id));
    }

    pub(super) fn count_references(&mut self, numbers: &[NodeNumber]) {
        for number in numbers {
            *self.references.entry(*number).or_default() += 1;
        }
    }

    /// Gives a number back to the server, unless a node has it.
    pub(super) fn release_unused(&mut self, number: NodeNumber) {
        if !self.by_number.contains_key(&number) {
            self.released.extend(self.references.remove_entry(&number));
        }
    }

    pub(super) fn take_released(&mut self) -> Vec<(NodeNumber, u64)> {
        std::mem::take(&mut self.released)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(parent: NodeId, name: &str) -> Entry {
        Entry::new(INodeNo(parent), name.as_ref())
    }

    fn find(nodes: &mut Nodes, entry: &Entry, side: Side, inode: u64, mode: u32) -> NodeId {
        let mut status = Status::default();
        (status.attributes.inode, status.attributes.mode) = (inode, mode);
        let id = nodes.found(Some(entry), side, &status);
        nodes.count_lookup(id);
        id
    }

    fn path(nodes: &Nodes, id: NodeId) -> Option<String> {
        String::from_utf8(nodes.path(id)?.path).ok()
    }

    #[test]
    fn a_rename_takes_along_what_is_below_and_nothing_else() {
        let mut nodes = Nodes::default();
        let root = nodes.found_root(0);
        let [a, ab, c] = ["a", "ab", "c"].map(|name| entry(root, name));
        let top = find(&mut nodes, &a, Side::Home, 10, libc::S_IFDIR);
        let inner = find(
            &mut nodes,
            &entry(top, "file"),
            Side::Home,
            11,
            libc::S_IFREG,
        );
        let other = find(&mut nodes, &ab, Side::Home, 12, libc::S_IFREG);
        let replaced = find(&mut nodes, &c, Side::Home, 13, libc::S_IFDIR);
        nodes.renamed(&a, &c, false);
        let all = [top, inner, other, replaced].map(|id| path(&nodes, id));
        let names = [Some("c"), Some("c/file"), Some("ab"), None];
        assert_eq!(all, names.map(|name| name.map(str::to_owned)));
        nodes.renamed(&ab, &c, true);
        let all = [top, inner, other].map(|id| path(&nodes, id));
        assert_eq!(
            all,
            ["ab", "ab/file", "c"].map(|name| Some(name.to_owned()))
        );
    }

    #[test]
    fn only_a_directory_stays_the_same_node_on_the_other_side() {
        let mut nodes = Nodes::default();
        let root = nodes.found_root(0);
        let mut both = |name, inode, mode| {
            [Side::Home, Side::Local]
                .map(|side| find(&mut nodes, &entry(root, name), side, inode, mode))
        };
        assert_eq!(both("directory", 10, libc::S_IFDIR), [10, 10]);
        assert_eq!(both("file", 11, libc::S_IFREG), [11, FIRST_SPARE + 2]);
        nodes.forget(10, 1);
        assert!(nodes.get(10).is_some());
        nodes.forget(10, 1);
        assert!(nodes.get(10).is_none() && nodes.with_entry(&entry(root, "directory")).is_none());
    }

    #[test]
    fn every_reference_goes_back_when_the_kernel_forgets_its_node() {
        let mut nodes = Nodes::default();
        let (root, mut status) = (nodes.found_root(0), Status::default());
        (status.number, status.attributes.inode) = (Some(70_000), 10);
        for _ in 0..3 {
            nodes.count_references(&[70_000]);
            let id = nodes.found(Some(&entry(root, "file")), Side::Home, &status);
            nodes.count_lookup(id);
            nodes.release_unused(70_000);
        }
        nodes.forget(10, 2);
        assert_eq!(nodes.take_released(), []);
        nodes.forget(10, 1);
        assert_eq!(nodes.take_released(), [(70_000, 3)]);
    }
}
