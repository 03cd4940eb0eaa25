// SPDX-License-Identifier: GPL-2.0
//! The destination's check for data on network and FUSE file systems, which is not replicated.

use crate::host::Host;
use pmig_core::obstacle::destination::DATA_UNPLACEABLE;
use pmig_host::found::Found;
use std::io;
use std::path::PathBuf;

pub(crate) fn missing(host: &Host, points: &[PathBuf]) -> io::Result<Vec<Found>> {
    let mut found = Vec::new();
    for point in points {
        if host.remote_mount(point)?.is_none() {
            let object = format!(
                "{0} (its network or FUSE file system is not mounted; mount it, or add --leave-dir {0})",
                point.display()
            );
            found.push(Found::new(&DATA_UNPLACEABLE, object));
        }
    }
    Ok(found)
}
