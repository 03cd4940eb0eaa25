// SPDX-License-Identifier: GPL-2.0
//! Keeps in the tree why a namespace cannot be captured, since admission sees only that its record is missing.

use pmig_image::cause::Cause;
use pmig_image::tree::Tree;

/// Returns what was `captured` of the namespace with this inode number, or keeps the cause in `tree`.
pub(crate) fn or_record<T>(captured: Result<T, Cause>, tree: &mut Tree, inode: u32) -> Option<T> {
    captured.map_err(|cause| record(cause, tree, inode)).ok()
}

/// Keeps the `cause` for the namespace with this inode number.
pub(crate) fn record(cause: Cause, tree: &mut Tree, inode: u32) {
    tracing::debug!(cause = cause.text, inode, "cannot capture a namespace");
    tree.namespace_causes.insert(inode, cause);
}
