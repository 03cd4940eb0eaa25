// SPDX-License-Identifier: GPL-2.0
//! Decodes, encodes and validates the records of copied trees.

use crate::image::error::ImageError;
use crate::image::limits::MAX_FILES;
use crate::image::records::parse;
use crate::image::records::push;
use crate::image::records::Buffer;
use crate::image::references::invalid;
use crate::image::trees::CopiedTrees;
use crate::image::trees::Node;
use crate::image::trees::Root;
use crate::image::trees::MAX_ROOTS;
use pmig_host::paths::is_plain;
use pmig_wire::filesync::CopiedNode;
use pmig_wire::filesync::CopiedRoot;
use pmig_wire::filesync::ROOT_OPTIONAL;
use pmig_wire::filesync::ROOT_SHARED;
use pmig_wire::ghost_files::CONTENTS_REPLACES;
use pmig_wire::ghost_files::CONTENTS_YIELDS;
use pmig_wire::record::DecodeError;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;

pub(crate) fn take(trees: &mut CopiedTrees, record: &Record<'_>) -> Result<(), ImageError> {
    let kind = record.kind;
    if kind == Kind::CopiedRoot {
        let (root, path) = parse::<CopiedRoot>(record)?;
        if root.flags.get() & !(ROOT_OPTIONAL | ROOT_SHARED) != 0 {
            return invalid(kind, 0, "unknown flags");
        }
        let root = Root {
            path: path.to_vec(),
            is_optional: root.flags.get() & ROOT_OPTIONAL != 0,
            is_shared: root.flags.get() & ROOT_SHARED != 0,
        };
        return push(&mut trees.roots, kind, MAX_ROOTS, root);
    }
    let (node, tail) = parse::<CopiedNode>(record)?;
    let (path, target) = tail
        .split_at_checked(node.path.get() as usize)
        .ok_or(ImageError::Decode(DecodeError::Size(kind as u16)))?;
    let node = Node {
        node: *node,
        path: path.to_vec(),
        target: target.to_vec(),
    };
    push(&mut trees.nodes, kind, MAX_FILES, node)
}

pub(crate) fn encode(trees: &CopiedTrees, out: &mut Buffer) {
    for root in &trees.roots {
        let flags = if root.is_optional { ROOT_OPTIONAL } else { 0 };
        let flags = (flags | if root.is_shared { ROOT_SHARED } else { 0 }).into();
        out.record(&CopiedRoot { flags }, &root.path);
    }
    for one in &trees.nodes {
        out.record(&one.node, &[one.path.as_slice(), &one.target].concat());
    }
}

pub(crate) fn validate(trees: &CopiedTrees) -> Result<(), ImageError> {
    if !trees.roots.iter().all(|root| is_plain(&root.path)) {
        return invalid(Kind::CopiedRoot, 0, "invalid directory path");
    }
    let wrong = |reason| invalid(Kind::CopiedNode, 0, reason);
    if !trees.nodes.is_sorted_by(|one, next| one.path < next.path) {
        return wrong("the paths are not in ascending order");
    }
    for one in &trees.nodes {
        let node = &one.node;
        if !is_plain(&one.path) || !trees.contains(&one.path) {
            return wrong("the path is in no copied tree");
        }
        let has_good_target = match one.kind() {
            libc::S_IFDIR => one.target.is_empty(),
            libc::S_IFLNK => !one.target.is_empty() && !one.target.contains(&0),
            libc::S_IFREG => is_plain(&one.target),
            _ => false,
        };
        if !has_good_target {
            return wrong("invalid file type or link target");
        }
        if node.flags.get() & !(CONTENTS_REPLACES | CONTENTS_YIELDS) != 0 {
            return wrong("unknown flags");
        }
        // `-1` means "unchanged" to `chown`.
        if node.uid.get() == u32::MAX || node.gid.get() == u32::MAX {
            return wrong("invalid UID or GID");
        }
        if node.mtime_nanoseconds.get() >= 1_000_000_000 {
            return wrong("nanoseconds out of range");
        }
    }
    Ok(())
}
