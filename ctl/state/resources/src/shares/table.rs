// SPDX-License-Identifier: GPL-2.0
//! The network file systems in a mount table, and how two hosts' tables differ below one of them.

use pmig_host::paths::is_below;
use pmig_host::paths::is_plain;
use pmig_host::paths::split;
use pmig_image::homefs::is_system;
use pmig_image::homefs::NetworkMount;
use pmig_sys::file;
use pmig_sys::gone::UnlessGone;
use pmig_sys::mount;
use pmig_sys::procfs::mountinfo;
use pmig_sys::procfs::mountinfo::MountInfo;
use pmig_sys::procfs::path::own_fd;
use pmig_sys::procfs::path::SELF;
use std::collections::HashSet;
use std::ffi::CString;
use std::io;
use std::os::fd::AsRawFd;

pub(crate) fn entry(one: &MountInfo) -> NetworkMount {
    NetworkMount {
        point: one.point.clone(),
        kind: one.kind.clone(),
        source: one.source.clone(),
        root: one.root.clone(),
    }
}

pub(super) fn is_read_only(one: &MountInfo) -> bool {
    let mut options = one.options.iter().chain(&one.file_system_options);
    options.any(|own| own == "ro")
}

/// Returns whether `one` is in a key of an autofs map among `all`.
pub(super) fn is_automounted(one: &NetworkMount, all: &[NetworkMount]) -> bool {
    (all.iter()).any(|map| map.kind == "autofs" && is_below(&one.point, &map.point))
}

/// Keeps the shares, whatever is mounted on them, and the indirect autofs maps.
pub(super) fn select(mut all: Vec<MountInfo>) -> Vec<MountInfo> {
    all.retain(|one| is_plain(&one.point) && !is_system(&one.point));
    let shares = all.iter().filter(|one| entry(one).is_share());
    let shares = HashSet::<u64>::from_iter(shares.map(|one| one.id));
    all.retain(|one| {
        let has = |option| one.file_system_options.iter().any(|own| own == option);
        shares.contains(&one.id)
            || shares.contains(&one.parent)
            || one.kind == "autofs" && has("indirect")
    });
    all
}

/// Returns the table of this host.
pub(crate) fn own() -> io::Result<Vec<NetworkMount>> {
    Ok(select(mountinfo::of(SELF)?).iter().map(entry).collect())
}

/// Returns whether the file system around `point` mounts another there by itself, so that all its clients have that.
pub(super) fn is_automount_point(point: &[u8]) -> io::Result<bool> {
    let (directory, name) = split(point).ok_or(io::ErrorKind::InvalidInput)?;
    // A copy has none of the mounts below it. The dot triggers those on the way.
    let look = || {
        let copy = mount::copy(&CString::new([directory, b"/."].concat())?, false)?;
        let path = [own_fd(copy.as_raw_fd()).as_bytes(), b"/", name].concat();
        file::cached_status_of_path(&CString::new(path)?)
    };
    let attributes = look().unless_gone()?.map_or(0, |status| status.attributes);
    Ok(attributes & libc::STATX_ATTR_AUTOMOUNT as u64 != 0)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Takes rows of mount point, type, source and option. Each is mounted on the last before it that is at or above it.
    pub(in super::super) fn table(rows: &str) -> Vec<MountInfo> {
        let mut all: Vec<MountInfo> = Vec::new();
        for (id, row) in (2..).zip(rows.split(", ")) {
            let field = |at| row.split(' ').nth(at).unwrap_or("rw");
            let mut above = all.iter().rev();
            let parent = above.find(|one| is_below(field(0).as_bytes(), &one.point));
            all.push(MountInfo {
                id,
                parent: parent.map_or(1, |one| one.id),
                device: String::new(),
                root: "/".into(),
                point: field(0).into(),
                options: Vec::new(),
                is_shared: false,
                follows: false,
                kind: field(1).into(),
                source: field(2).into(),
                file_system_options: vec![field(3).into()],
            });
        }
        all
    }

    #[test]
    fn a_table_has_the_local_mounts_on_a_share_and_no_others() {
        let all = table(
            "/auto autofs auto.homes indirect, /auto/own ext4 /dev/sda, /disk autofs systemd-1 direct, /disk ext4 /dev/sdb, \
             /data nfs4 nas:/data, /data/scratch xfs /dev/sdc, /loop nfs4 localhost:/, /usr/local nfs4 nas:/local",
        );
        let points = Vec::from_iter(select(all).into_iter().map(|one| one.point));
        assert_eq!(points, ["/auto", "/data", "/data/scratch"].map(Vec::from));
    }
}
