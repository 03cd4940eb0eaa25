// SPDX-License-Identifier: GPL-2.0
//! Decides whether a user may migrate the processes of a tree.

use crate::authz::privileges;
use pmig_core::obstacle::selection;
use pmig_host::found::Found;
use pmig_image::tree::Tree;
use pmig_image::user::User;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::ObstacleReport;
use pmig_resources::codec::tree::TreeCodec;
use pmig_wire::file::open;
use pmig_wire::filesync::Access;

/// Decodes a record stream into a process tree.
pub fn tree_of(records: &[u8]) -> Result<Tree, Failure> {
    let tree = Tree::from_records(records);
    tree.map_err(|error| Failure::new(FailureCode::ProtocolError, error.to_string()))
}

/// Returns the obstacles to migrating these local processes on behalf of this user.
pub fn judge(user: &User, records: &[u8]) -> Result<Vec<ObstacleReport>, Failure> {
    let tree = tree_of(records)?;
    let in_tree = user.for_tree(&tree);
    let files = tree
        .access
        .iter()
        .filter(|one| !may_open(&in_tree, &tree, one));
    let files = files.filter_map(|one| Some(tree.file(one.file.get())?.display()));
    let violating = privileges::violations(user, &tree).into_iter().chain(files);
    let found = violating.map(|object| Found::new(&selection::NOT_OWN, object).report());
    Ok(found.collect())
}

/// Returns whether the user could have opened a file, as opposed to only inheriting it.
fn may_open(user: &User, tree: &Tree, one: &Access) -> bool {
    let Some(of) = tree.file(one.file.get()) else {
        return false;
    };
    let rights = user.rights(one.mode.get(), one.uid.get(), one.gid.get());
    // A running executable or a working directory need not be readable.
    (!of.has(open::WRITE) || rights & 2 != 0) && (!of.has(open::READ) || rights & 5 != 0)
}
