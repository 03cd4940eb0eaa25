// SPDX-License-Identifier: GPL-2.0
//! Decodes, encodes and validates the records of the mounts in which the tree's mount namespace differs from the
//! host's.

use pmig_host::paths::ancestor_directories;
use pmig_host::paths::is_plain;
use pmig_image::data;
use pmig_image::error::ImageError;
use pmig_image::limits::MAX_FILES;
use pmig_image::mounts::is_harmless_device;
use pmig_image::mounts::is_whiteout;
use pmig_image::mounts::MountPoint;
use pmig_image::mounts::Node;
use pmig_image::records::Buffer;
use pmig_image::references::invalid;
use pmig_image::tree::Tree;
use pmig_wire::mount::property;
use pmig_wire::mount::Mount;
use pmig_wire::mount::MountNode;
use pmig_wire::mount::MountSource;
use pmig_wire::mount::NODE_GONE;
use pmig_wire::record::DecodeError;
use pmig_wire::record::Kind;
use pmig_wire::record::Payload;
use pmig_wire::record::Record;
use std::collections::HashSet;

/// Maximum number of mounts.
const MAX_MOUNTS: usize = 1 << 12;
/// `-1` means "unchanged" to `chown`.
const NOBODY: u32 = u32::MAX;

/// Parses a record and splits its tail into a path of `length` bytes and the rest.
fn parts<'a, T: Payload>(
    record: &Record<'a>,
    length: fn(&T) -> u32,
) -> Result<(&'a T, Vec<u8>, Vec<u8>), ImageError> {
    let (fixed, tail) = record.parse::<T>().map_err(ImageError::Decode)?;
    let damaged = ImageError::Decode(DecodeError::Size(record.kind as u16));
    let parts = tail.split_at_checked(length(fixed) as usize);
    let (path, rest) = parts.ok_or(damaged)?;
    Ok((fixed, path.to_vec(), rest.to_vec()))
}

/// Decodes a `Mount` or `MountNode` record.
pub(crate) fn take(tree: &mut Tree, record: &Record<'_>) -> Result<(), ImageError> {
    let kind = record.kind;
    if kind == Kind::MountNode {
        let (node, path, target) = parts::<MountNode>(record, |node| node.path.get())?;
        let node = *node;
        let nodes = match tree.spaces.last_mut() {
            Some(space) => &mut space.nodes,
            None => &mut tree.nodes,
        };
        nodes.push(Node { node, path, target });
        return match nodes.len() > MAX_FILES {
            true => Err(ImageError::TooMany(kind)),
            false => Ok(()),
        };
    }
    let (mount, path, from) = parts::<Mount>(record, |mount| mount.path.get())?;
    let number = mount.source.get();
    let Some(source) = MountSource::from_wire(number) else {
        return invalid(kind, number.into(), "unknown mount source");
    };
    let mounts = match tree.spaces.last_mut() {
        Some(space) => &mut space.mounts,
        None => &mut tree.mounts,
    };
    mounts.push(MountPoint {
        source,
        flags: mount.flags.get(),
        path,
        from,
    });
    match mounts.len() > MAX_MOUNTS {
        true => Err(ImageError::TooMany(kind)),
        false => Ok(()),
    }
}

fn length(path: &[u8]) -> u32 {
    u32::try_from(path.len()).unwrap_or(u32::MAX)
}

/// Appends the mounts, then their nodes.
pub(crate) fn encode(mounts: &[MountPoint], nodes: &[Node], buffer: &mut Buffer) {
    for one in mounts {
        let mount = Mount {
            source: (one.source as u32).into(),
            flags: one.flags.into(),
            path: length(&one.path).into(),
        };
        buffer.record(&mount, &[&one.path[..], &one.from].concat());
    }
    for one in nodes {
        let mut node = one.node;
        node.path.set(length(&one.path));
        buffer.record(&node, &[&one.path[..], &one.target].concat());
    }
}

/// Checks that the root mount comes first, and that all mounts and nodes are safe to create on a host.
pub(crate) fn validate(tree: &Tree) -> Result<(), ImageError> {
    for (index, one) in tree.mounts.iter().enumerate() {
        let wrong = |reason| invalid(Kind::Mount, index as u64, reason);
        let is_root = one.path == b"/";
        if is_root != (index == 0) || !(is_root || is_plain(&one.path)) {
            return wrong("invalid mount point");
        }
        let can_be_root = matches!(
            one.source,
            MountSource::Host
                | MountSource::Bind
                | MountSource::Memory
                | MountSource::Overlay
                | MountSource::Other
        );
        if is_root && !can_be_root {
            return wrong("this kind of mount cannot be the root");
        }
        if one.flags & !property::ALL != 0 {
            return wrong("unknown flags");
        }
        let is_good = match one.source {
            source if one.flags & property::SAVED_BIND != 0 => {
                source == MountSource::Memory
                    && !is_root
                    && is_plain(&one.from)
                    && tree.container.is_some()
            }
            MountSource::Host
            | MountSource::Nothing
            | MountSource::Queues
            | MountSource::Sys
            | MountSource::Groups => one.from.is_empty(),
            MountSource::Bind | MountSource::Own => one.from == b"/" || is_plain(&one.from),
            MountSource::Overlay => {
                let mut layers = one.host_paths().into_iter();
                layers.all(|path| path == b"/" || is_plain(path))
            }
            MountSource::Processes => {
                one.from.iter().all(u8::is_ascii_graphic) && one.shown_init().is_some()
            }
            MountSource::Memory | MountSource::Proc | MountSource::Terminals => {
                one.from.iter().all(u8::is_ascii_graphic)
            }
            MountSource::Other => true,
        };
        if !is_good {
            return wrong("invalid mount source");
        }
    }
    let is_link = |one: &&Node| one.node.mode.get() & libc::S_IFMT == libc::S_IFLNK;
    let links = tree.nodes.iter().filter(is_link);
    let links: HashSet<&[u8]> = links.map(|one| one.path.as_slice()).collect();
    for (index, one) in tree.nodes.iter().enumerate() {
        let wrong = |reason| invalid(Kind::MountNode, index as u64, reason);
        if ancestor_directories(&one.path)
            .iter()
            .any(|way| links.contains(way))
        {
            return wrong("its path leads through a symbolic link");
        }
        let node = &one.node;
        let mut memory = tree.mounts.iter();
        let is_there =
            memory.any(|mount| mount.source.has_own_files() && tree.has_node(mount, &one.path));
        if !(one.path == b"/" || is_plain(&one.path)) || !is_there {
            return wrong("it is not in a private mount");
        }
        if node.flags.get() & !NODE_GONE != 0 {
            return wrong("unknown flags");
        }
        if node.uid.get() == NOBODY || node.gid.get() == NOBODY {
            return wrong("invalid UID or GID");
        }
        let is_good = match node.mode.get() & libc::S_IFMT {
            _ if one.is_hard_link() => {
                data::root_workload(tree).is_some()
                    && is_plain(&one.target)
                    && tree.is_layered(&one.target)
            }
            libc::S_IFDIR | libc::S_IFREG | libc::S_IFIFO => one.target.is_empty(),
            libc::S_IFLNK => !one.target.is_empty() && !one.target.contains(&0),
            _ if is_whiteout(node) => tree.is_layered(&one.path),
            libc::S_IFCHR => is_harmless_device(node.special.get()),
            libc::S_IFBLK => node.special.get() == 0,
            _ => false,
        };
        if !is_good {
            return wrong("unsupported file type or device");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::tree::TreeCodec;
    use pmig_image::process::Image;
    use zerocopy::FromZeros;

    fn mount(source: MountSource, path: &[u8], from: &[u8]) -> MountPoint {
        MountPoint {
            source,
            flags: property::READ_ONLY,
            path: path.to_vec(),
            from: from.to_vec(),
        }
    }

    fn node(mode: u32, path: &[u8], target: &[u8]) -> Node {
        let mut node = MountNode::new_zeroed();
        node.mode.set(mode);
        // The decoder sets this field too.
        node.path.set(length(path));
        let (path, target) = (path.to_vec(), target.to_vec());
        Node { node, path, target }
    }

    fn tree() -> Tree {
        let mut tree = Tree::from(Image::empty(5));
        tree.mounts = vec![
            mount(MountSource::Host, b"/", b""),
            mount(MountSource::Bind, b"/usr", b"/usr"),
            mount(MountSource::Memory, b"/tmp", b"size=4096k,mode=1777"),
            mount(MountSource::Bind, b"/tmp/data", b"/srv"),
            mount(MountSource::Nothing, b"/mnt", b""),
        ];
        tree.nodes = vec![
            node(libc::S_IFDIR | 0o1777, b"/tmp", b""),
            node(libc::S_IFLNK, b"/tmp/link", b"../usr"),
        ];
        tree
    }

    #[test]
    fn records_round_trip() {
        let tree = tree();
        assert_eq!(Tree::from_records(&tree.to_records()), Ok(tree.clone()));
        let private = [&b"/tmp"[..], b"/tmp/a/b", b"/tmpa", b"/tmp/data/x", b"/usr"];
        let private = private.map(|path| tree.is_private(path));
        assert_eq!(private, [true, true, false, false, false]);
    }

    #[test]
    fn values_of_a_peer_are_checked() {
        let broken = |change: fn(&mut Tree)| {
            let mut tree = tree();
            change(&mut tree);
            Tree::from_records(&tree.to_records()).is_err()
        };
        assert!(!broken(|_| {}));
        assert!(broken(|tree| drop(tree.mounts.remove(0))));
        assert!(broken(|tree| tree.mounts.swap(0, 1)));
        assert!(broken(|tree| tree.mounts[0].source = MountSource::Proc));
        assert!(broken(|tree| tree.mounts[1].from = b"/usr/../etc".to_vec()));
        assert!(broken(|tree| tree.mounts[1].flags = 1 << 20));
        assert!(broken(|tree| tree.mounts[2].from = b"size=1 ,x".to_vec()));
        assert!(broken(|tree| tree.mounts[2].path = b"/tmp/..".to_vec()));
        assert!(broken(|tree| tree.nodes[0].path = b"/usr/x".to_vec()));
        assert!(broken(|tree| tree.nodes[0].node.uid.set(u32::MAX)));
        assert!(broken(|tree| tree.nodes[1].target.clear()));
        assert!(broken(|tree| {
            tree.nodes
                .push(node(libc::S_IFREG, b"/tmp/link/shadow", b""));
        }));
        // /dev/sda
        let disk = |tree: &mut Tree| {
            tree.nodes[0].node.mode.set(libc::S_IFBLK | 0o666);
            tree.nodes[0].node.special.set(libc::makedev(8, 0));
        };
        assert!(broken(disk));
        // /dev/mem
        let memory = |tree: &mut Tree| {
            tree.nodes[0].node.mode.set(libc::S_IFCHR | 0o666);
            tree.nodes[0].node.special.set(libc::makedev(1, 1));
        };
        assert!(broken(memory));
    }
}
