// SPDX-License-Identifier: GPL-2.0
//! The extended attributes, ACLs among them, of the directories and FIFOs in mounts whose contents migrate.

use crate::engine::prelude::*;
use nix::fcntl::openat2;
use nix::fcntl::OFlag;
use nix::fcntl::OpenHow;
use nix::fcntl::ResolveFlag;
use nix::fcntl::AT_FDCWD;
use pmig_files::xattrs::belongs_to_file;
use pmig_host::paths::path_of;
use pmig_host::view::is_covered;
use pmig_image::error;
use pmig_image::limits::MAX_FILES;
use pmig_image::mounts::Node;
use pmig_image::mounts::Xattr;
use pmig_image::references::invalid;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::selinux;
use pmig_sys::xattr;
use pmig_wire::mount::NodeXattr;
use std::collections::BTreeSet;
use std::ffi::CStr;
use std::ffi::CString;
use std::io;
use std::os::fd::AsRawFd;

/// Returns the paths of the directories and FIFOs, and `with_others` of all nodes. Those have only an SELinux context here.
fn paths(tree: &Tree, with_others: bool) -> BTreeSet<&[u8]> {
    let can_have = |node: &&Node| {
        with_others
            || matches!(
                node.node.mode.get() & libc::S_IFMT,
                libc::S_IFDIR | libc::S_IFIFO
            )
    };
    let paths = tree
        .nodes
        .iter()
        .filter(can_have)
        .map(|node| &node.path[..]);
    paths
        .filter(|path| tree.is_private(path) && !is_covered(path))
        .collect()
}

/// Runs `work` with a name for the node at `path` that no symlink can redirect.
fn with_node<T>(path: &[u8], work: impl FnOnce(&CStr) -> io::Result<T>) -> io::Result<T> {
    let how = OpenHow::new()
        .flags(OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_NO_SYMLINKS);
    let node = openat2(AT_FDCWD, path, how)?;
    work(&CString::new(procfs::path::own_fd(node.as_raw_fd()))?)
}

pub(super) fn capture(tree: &mut Tree) -> Result<(), CaptureError> {
    let (mut found, with_all) = (Vec::new(), paths(tree, false));
    for path in paths(tree, selinux::is_enabled()) {
        let read = with_node(path, |node| {
            let is_wanted = |name: &[u8]| {
                belongs_to_file(name)
                    && (with_all.contains(path) || name == selinux::XATTR.to_bytes())
            };
            for (name, value) in xattr::all(node, is_wanted)? {
                let (path, name) = (path.to_vec(), CString::new(name)?);
                found.push(Xattr { path, name, value });
            }
            Ok(())
        });
        let what = format!(
            "read the extended attributes of {}",
            path_of(path).display()
        );
        read.unless_gone().map_err(error::io(what))?;
    }
    tree.mount_xattrs = found;
    Ok(())
}

/// Removes those of the node at `path` that the source lacks. A directory of an image starts with the image's.
fn remove_others(tree: &Tree, path: &[u8]) -> io::Result<()> {
    let is_kept = |name: &[u8]| {
        tree.mount_xattrs
            .iter()
            .any(|kept| kept.path == path && kept.name.to_bytes() == name)
    };
    let others = with_node(path, |node| {
        xattr::all(node, |name| belongs_to_file(name) && !is_kept(name))
    });
    for name in others.unless_gone()?.unwrap_or_default().keys() {
        tree.confined(|| with_node(path, |node| xattr::change(node, &name[..], None)))?;
    }
    Ok(())
}

/// Must follow the creation of all files, which would inherit a default ACL.
pub(super) fn restore(tree: &Tree) -> Result<(), VesselError> {
    // An old checkpoint lists none for a system container.
    if tree.container.is_some() && tree.system_container().is_none() {
        for path in paths(tree, false) {
            let what = format!(
                "remove an extended attribute of {}",
                path_of(path).display()
            );
            remove_others(tree, path).map_err(VesselError::agent(what))?;
        }
    }
    for Xattr { path, name, value } in &tree.mount_xattrs {
        let what = format!(
            "set {} of {}",
            name.to_string_lossy(),
            path_of(path).display()
        );
        let set = || with_node(path, |node| xattr::change(node, name, Some((value, 0))));
        tree.confined(set).map_err(VesselError::agent(what))?;
    }
    Ok(())
}

/// Returns whether the owner of a node could not set one of them.
pub(super) fn is_any_privileged(tree: &Tree) -> bool {
    let mut names = tree.mount_xattrs.iter().map(|xattr| xattr.name.to_bytes());
    names.any(|name| !name.starts_with(b"user.") && !name.starts_with(b"system.posix_acl_"))
}

pub(super) fn decode(tree: &mut Tree, record: &Record<'_>) -> Result<(), ImageError> {
    let (lengths, tail) = record.parse::<NodeXattr>().map_err(ImageError::Decode)?;
    let split = || {
        let (path, rest) = tail.split_at_checked(lengths.path.get() as usize)?;
        let (name, value) = rest.split_at_checked(lengths.name.get() as usize)?;
        Some(Xattr {
            path: path.to_vec(),
            name: CString::new(name).ok()?,
            value: value.to_vec(),
        })
    };
    let Some(xattr) = split() else {
        return invalid(record.kind, 0, "invalid path or name");
    };
    if tree.mount_xattrs.len() >= MAX_FILES {
        return Err(ImageError::TooMany(record.kind));
    }
    tree.mount_xattrs.push(xattr);
    Ok(())
}

pub(super) fn encode(tree: &Tree, out: &mut Buffer) {
    for Xattr { path, name, value } in &tree.mount_xattrs {
        let lengths = NodeXattr {
            path: (path.len() as u32).into(),
            name: (name.count_bytes() as u32).into(),
        };
        out.record(&lengths, &[path, name.to_bytes(), value].concat());
    }
}

pub(super) fn validate(tree: &Tree) -> Result<(), ImageError> {
    let paths =
        [false, true].map(|with_others| std::cell::LazyCell::new(move || paths(tree, with_others)));
    let paths_for = |xattr: &Xattr| &paths[usize::from(*xattr.name == *selinux::XATTR)];
    match tree
        .mount_xattrs
        .iter()
        .position(|xattr| !paths_for(xattr).contains(&xattr.path[..]))
    {
        Some(index) => invalid(
            Kind::NodeXattr,
            index as u64,
            "it belongs to no directory or FIFO",
        ),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::ffi::OsStrExt;

    #[test]
    fn an_attribute_that_the_source_lacks_is_removed() -> io::Result<()> {
        let (directory, mut tree) = (tempfile::tempdir()?, Tree::default());
        let path = directory.path().as_os_str().as_bytes();
        let node = CString::new(path)?;
        for name in [c"user.kept", c"user.removed"] {
            xattr::change(&node, name, Some((&b"1"[..], 0)))?;
        }
        tree.mount_xattrs.push(Xattr {
            path: path.to_vec(),
            name: c"user.kept".into(),
            value: b"1".to_vec(),
        });
        remove_others(&tree, path)?;
        assert_eq!(xattr::value(&node, c"user.kept")?, Some(b"1".to_vec()));
        assert_eq!(xattr::value(&node, c"user.removed")?, None);
        Ok(())
    }
}
