// SPDX-License-Identifier: GPL-2.0
//! Decodes, encodes and validates the records of copied trees.

use pmig_host::paths::is_plain;
use pmig_image::error::ImageError;
use pmig_image::limits::MAX_FILES;
use pmig_image::records::parse;
use pmig_image::records::push;
use pmig_image::records::Buffer;
use pmig_image::references::invalid;
use pmig_image::trees::CopiedTrees;
use pmig_image::trees::Node;
use pmig_image::trees::Root;
use pmig_image::trees::MAX_ROOTS;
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

#[cfg(test)]
mod tests {
    use crate::codec::tree::TreeCodec;
    use pmig_files::trees::capture;
    use pmig_image::capture_mode::CaptureMode;
    use pmig_image::process::Image;
    use pmig_image::tree::Tree;
    use pmig_image::trees::Root;
    use std::fs;
    use std::os::unix::ffi::OsStrExt;
    use std::os::unix::fs::symlink;

    /// Captures a directory, a file with two names and a symlink that leads out of the tree.
    fn captured() -> Tree {
        let root = tempfile::tempdir().expect("a directory");
        let at = |name: &str| root.path().join(name);
        fs::create_dir(at("empty")).expect("made");
        fs::write(at("file"), "data").expect("written");
        fs::hard_link(at("file"), at("twin")).expect("linked");
        symlink("/etc", at("link")).expect("linked");
        let mut tree = Tree::from(Image::empty(5));
        tree.copied.roots.push(Root {
            path: root.path().as_os_str().as_bytes().to_vec(),
            is_optional: true,
            is_shared: false,
        });
        capture::list(&mut tree, CaptureMode::Running).expect("listed");
        tree
    }

    #[test]
    fn an_inode_is_listed_once_and_symlinks_are_not_followed() {
        let tree = captured();
        assert_eq!((tree.files.len(), tree.copied.nodes.len()), (1, 4));
        assert_eq!(Tree::from_records(&tree.to_records()), Ok(tree));
    }

    #[test]
    fn values_of_a_peer_are_checked() {
        let broken = |change: fn(&mut Tree)| {
            let mut tree = captured();
            change(&mut tree);
            Tree::from_records(&tree.to_records()).is_err()
        };
        assert!(broken(|tree| tree.copied.roots[0].path = b"/".to_vec()));
        assert!(broken(|tree| tree.copied.roots[0].path = b"/other".to_vec()));
        assert!(broken(|tree| tree.copied.nodes.reverse()));
        assert!(broken(|tree| tree.copied.nodes[0].target = b"x".to_vec()));
        assert!(broken(|tree| tree.copied.nodes[0].node.path = 9999.into()));
        assert!(broken(
            |tree| tree.copied.nodes[0].node.mode = libc::S_IFBLK.into()
        ));
    }
}
