// SPDX-License-Identifier: GPL-2.0
//! Finds the volumes of a container among the mounts that the kernel shows. An engine reports their mount points as its
//! user has spelled them, and not where symlinks of the image have led.

use crate::container::json;
use crate::container::json::text;
use pmig_host::paths::path_of;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs::mountinfo;
use pmig_sys::procfs::mountinfo::MountInfo;
use pmig_sys::setns;
use serde_json::Value;
use std::fs;
use std::io;
use std::path::Path;
use std::path::PathBuf;

/// The role of the writable layer among a container's data.
pub(crate) const LAYER_ROLE: &str = "writable layer";

/// Returns the role of the volume `name` among a container's data.
pub(crate) fn role(name: &str) -> String {
    format!("volume {name}")
}

/// The inverse of [`role`], for what a peer has sent.
pub(crate) fn name_in(role: &str) -> io::Result<&str> {
    let name = role.strip_prefix("volume ");
    name.filter(|name| {
        Path::new(name)
            .file_name()
            .is_some_and(|last| last == *name)
    })
    .ok_or_else(|| io::Error::other(format!("{role:?} names no volume")))
}

/// Returns where an engine with this volume `root` keeps the files of the volume `name`.
pub(crate) fn directory(root: &Path, name: &str) -> PathBuf {
    root.join(name).join("_data")
}

/// Returns the mount points of the volumes of an `inspected` container, and why one of them cannot be copied.
pub(crate) fn locate(inspected: &Value) -> io::Result<(Vec<Vec<u8>>, Option<String>)> {
    let init = json::number(inspected, "/State/Pid").to_string();
    let (host, container) = (mountinfo::of("self")?, mountinfo::of(&init)?);
    let (mut points, mut unsupported) = (Vec::new(), None);
    for volume in json::mounts(inspected, "volume") {
        let directory =
            setns::outside(|| fs::canonicalize(text(volume, "/Source"))).unless_gone()?;
        match directory
            .ok_or(MISSING)
            .and_then(|path| mount_points(&path, &host, &container))
        {
            Ok(found) => points.extend(found),
            Err(reason) => {
                unsupported = Some(format!("its volume {} {reason}", text(volume, "/Name")))
            }
        }
    }
    Ok((points, unsupported))
}

const MISSING: &str = "has no directory on this host";

/// Returns the mount points at which the container sees all of the host's `directory`.
fn mount_points(
    directory: &Path,
    host: &[MountInfo],
    container: &[MountInfo],
) -> Result<Vec<Vec<u8>>, &'static str> {
    if host
        .iter()
        .any(|mount| path_of(&mount.point).starts_with(directory))
    {
        return Err("has a mount point of the host in it");
    }
    match showing(directory, host, container) {
        (_, parts) if !parts.is_empty() => Err("is mounted in part: subpath"),
        (whole, _) if whole.is_empty() => Err("is beneath an overlay or another mount"),
        (whole, _) => Ok(whole.iter().map(|mount| mount.point.clone()).collect()),
    }
}

/// Returns the mounts of the container that show all of the host's `path`, and those that show a part of it.
pub(crate) fn showing<'a>(
    path: &Path,
    host: &[MountInfo],
    container: &'a [MountInfo],
) -> (Vec<&'a MountInfo>, Vec<&'a MountInfo>) {
    let Some((nearest, root)) = mountinfo::locate(host, path) else {
        return Default::default();
    };
    container
        .iter()
        .filter(|mount| mount.device == nearest.device && path_of(&mount.root).starts_with(&root))
        .partition(|mount| path_of(&mount.root) == root)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses `DEVICE ROOT POINT,…`.
    fn mounts(text: &str) -> Vec<MountInfo> {
        let template = mountinfo::of("self").expect("mounts").remove(0);
        let parse = |line: &str| {
            let words: Vec<&str> = line.split(' ').collect();
            MountInfo {
                device: words[0].into(),
                root: words[1].into(),
                point: words[2].into(),
                ..template.clone()
            }
        };
        text.split(',').map(parse).collect()
    }

    #[test]
    fn a_role_cannot_lead_out_of_the_volumes() {
        assert_eq!(name_in(&role("db")).ok(), Some("db"));
        for name in ["", ".", "..", "a/b", "/a", "a/"] {
            let error = name_in(&role(name)).map(drop).expect_err("refused");
            assert!(error.to_string().contains("names no volume"), "{error}");
        }
    }

    #[test]
    fn a_volume_must_be_mounted_whole() {
        let host = mounts("a / /,b /@var /var,c / /var/busy/disk");
        let find = |volume, seen| mount_points(Path::new(volume), &host, &mounts(seen));
        let seen = "a /@var/mail /other,b /@var/mail2 /two,b /@var /host,b /@var/mail /real";
        assert_eq!(find("/var/mail", seen), Ok(vec![b"/real".to_vec()]));
        assert_eq!(
            find("/var/mail", "b /@var/mail /x,b /@var/mail /y"),
            Ok(vec![b"/x".to_vec(), b"/y".to_vec()])
        );
        for (volume, seen, reason) in [
            ("/var/mail", "b /@var/mail/sub /x", "in part"),
            ("/var/mail", "overlay / /x", "overlay"),
            (
                "/var/mail",
                "b /@var/mail /x,b /@var/mail/sub /y",
                "in part",
            ),
            ("/var/busy", "b /@var/busy /x", "mount point"),
        ] {
            assert!(
                find(volume, seen).is_err_and(|text| text.contains(reason)),
                "{seen}"
            );
        }
    }
}
