// SPDX-License-Identifier: GPL-2.0
//! Finds the network file systems that two hosts mount alike. A visitor uses those directly.

use crate::image::homefs::is_system;
use crate::image::homefs::NetworkMount;
use crate::resources::shares::witnesses::KINDS;
use pmig_host::paths::is_plain;
use pmig_sys::procfs::mountinfo;
use pmig_sys::procfs::mountinfo::MountInfo;
use pmig_sys::procfs::path::SELF;
use std::io;

fn of(one: MountInfo) -> Option<NetworkMount> {
    // A direct map may mount a local disk, as systemd's automount units do.
    let is_map =
        one.kind == "autofs" && one.file_system_options.iter().any(|own| own == "indirect");
    let is_loopback = one.source.starts_with(b"localhost:") || one.source.starts_with(b"127.");
    let is_network = (is_map || KINDS.contains(&one.kind.as_str())) && !is_loopback;
    (is_network && is_plain(&one.point) && !is_system(&one.point)).then_some(NetworkMount {
        point: one.point,
        kind: one.kind,
        source: one.source,
        root: one.root,
    })
}

/// Returns those of this host.
pub(super) fn mounts() -> io::Result<Vec<NetworkMount>> {
    Ok(mountinfo::of(SELF)?.into_iter().filter_map(of).collect())
}

/// Returns the mount points of those among `theirs` that this host has too. A confined view gets no later mounts, and
/// so no automounter.
pub(super) fn common(theirs: &[NetworkMount], is_confined: bool) -> io::Result<Vec<Vec<u8>>> {
    let own = mounts()?.into_iter();
    let own = own.filter(|one| theirs.contains(one) && !(is_confined && one.kind == "autofs"));
    Ok(own.map(|one| one.point).collect())
}
