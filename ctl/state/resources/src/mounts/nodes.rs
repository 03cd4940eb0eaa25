// SPDX-License-Identifier: GPL-2.0
//! Restores directories, symlinks and device nodes in mounts whose contents migrate.

use pmig_files::nodes::make_node;
use pmig_files::nodes::remove_all;
use pmig_host::error::VesselError;
use pmig_host::paths::path_of;
use pmig_host::symlinks::Parent;
use pmig_image::mounts::is_whiteout;
use pmig_image::mounts::Node;
use pmig_image::tree::Tree;
use pmig_sys::credentials;
use std::collections::HashMap;
use std::io;

/// Returns whether one node can be updated to the other in place.
fn is_same(one: &Node, other: &Node) -> bool {
    let kind = |one: &Node| one.node.mode.get() & libc::S_IFMT;
    (kind(one), one.node.special, &one.target) == (kind(other), other.node.special, &other.target)
}

fn remove_node(one: &Node) -> io::Result<()> {
    let parent = Parent::of(&one.path)?;
    let (directory, name) = parent.entry(&one.path);
    Ok(remove_all(directory, name)?)
}

/// Updates the contents of the mounts from the survey `before` to `tree`. The calling thread must be in their
/// namespace.
pub fn refresh<'a>(before: &'a Tree, tree: &'a Tree) -> Result<(), VesselError> {
    // A file that replaces a deleted one has two nodes: a whiteout and itself.
    let by_name = |tree: &'a Tree| -> HashMap<(&'a [u8], bool), &'a Node> {
        let nodes = tree.nodes.iter();
        nodes.map(|one| (name_of(one), one)).collect()
    };
    let (then, now) = (by_name(before), by_name(tree));
    let is_other = |one: &&Node| now.get(&name_of(one)).is_none_or(|new| !is_same(one, new));
    let nodes = before.nodes.iter().filter(|one| !is_whiteout(&one.node));
    for one in nodes.filter(is_other).rev() {
        let what = VesselError::agent(format!("remove {}", path_of(&one.path).display()));
        tree.confined(|| remove_node(one)).map_err(what)?;
    }
    // Whiteouts of the survey are already applied, and staged files may be in their place by now.
    let is_done = |one: &Node| is_whiteout(&one.node) && then.contains_key(&name_of(one));
    make_nodes(tree, is_done).map_err(VesselError::agent("restore the contents of mounts"))
}

fn name_of(one: &Node) -> (&[u8], bool) {
    (&one.path, is_whiteout(&one.node))
}

/// Creates or updates all nodes, except those for which `is_done` holds.
pub(crate) fn make_nodes(tree: &Tree, is_done: impl Fn(&Node) -> bool) -> io::Result<()> {
    let root = tree.rootless_credentials().or_else(|| tree.shifted_root());
    credentials::within(root.as_ref(), || make_visible_nodes(tree, is_done))
}

fn make_visible_nodes(tree: &Tree, is_done: impl Fn(&Node) -> bool) -> io::Result<()> {
    // Skip nodes that another mount covers.
    let is_hidden = |node: &&Node| {
        let mut at = tree.mounts.iter().filter(|one| one.path == node.path);
        at.any(|one| !one.source.has_own_files())
    };
    let nodes = tree.nodes.iter().filter(|one| !is_done(one));
    for one in nodes.filter(|one| !is_hidden(one)) {
        make_node(one).map_err(|error| {
            let text = format!("{}: {error}", path_of(&one.path).display());
            io::Error::new(error.kind(), text)
        })?;
    }
    Ok(())
}
