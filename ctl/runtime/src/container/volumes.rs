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
            .and_then(|path| mount_point(&path, &host, &container))
        {
            Ok(point) => points.push(point),
            Err(reason) => {
                unsupported = Some(format!("its volume {} {reason}", text(volume, "/Name")))
            }
        }
    }
    Ok((points, unsupported))
}

const MISSING: &str = "has no directory on this host";

/// Returns the one mount point at which the container sees all of the host's `directory`.
fn mount_point(
    directory: &Path,
    host: &[MountInfo],
    container: &[MountInfo],
) -> Result<Vec<u8>, &'static str> {
    if host
        .iter()
        .any(|mount| path_of(&mount.point).starts_with(directory))
    {
        return Err("has a mount point of the host in it");
    }
    let above = host
        .iter()
        .filter_map(|mount| Some((mount, directory.strip_prefix(path_of(&mount.point)).ok()?)));
    let (nearest, rest) = above
        .max_by_key(|(mount, _)| mount.point.len())
        .ok_or(MISSING)?;
    let root = path_of(&nearest.root).join(rest);
    let shows_it = |mount: &&MountInfo| {
        mount.device == nearest.device && path_of(&mount.root).starts_with(&root)
    };
    match container.iter().filter(shows_it).collect::<Vec<_>>()[..] {
        [mount] if path_of(&mount.root) == root => Ok(mount.point.clone()),
        [_] => Err("is mounted in part: subpath"),
        [] => Err("is beneath an overlay or another mount"),
        _ => Err("is mounted more than once"),
    }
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
    fn a_volume_must_be_mounted_whole_and_once() {
        let host = mounts("a / /,b /@var /var,c / /var/busy/disk");
        let find = |volume, seen| mount_point(Path::new(volume), &host, &mounts(seen));
        let seen = "a /@var/mail /other,b /@var/mail2 /two,b /@var /host,b /@var/mail /real";
        assert_eq!(find("/var/mail", seen), Ok(b"/real".to_vec()));
        for (volume, seen, reason) in [
            ("/var/mail", "b /@var/mail/sub /x", "in part"),
            ("/var/mail", "overlay / /x", "overlay"),
            (
                "/var/mail",
                "b /@var/mail /x,b /@var/mail/sub /y",
                "more than once",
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
