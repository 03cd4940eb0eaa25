// SPDX-License-Identifier: GPL-2.0
//! Checks the limits on the memory that a user may tie up with one object. They do not bind root, who restores the
//! objects.

use pmig_resources::engine::demands::Quotas;
use pmig_sys::procfs;
use std::io;

/// Reads a numeric sysctl.
fn sysctl(name: &str) -> io::Result<u64> {
    let text = procfs::read_to_string(procfs::path::sysctl(name))?;
    text.trim().parse().map_err(io::Error::other)
}

/// Names the objects that exceed the limits of a user whose `RLIMIT_MEMLOCK` is `lockable` bytes.
pub(crate) fn violations(quotas: Quotas, lockable: u64) -> io::Result<Vec<String>> {
    let mut found = Vec::new();
    for (name, size) in quotas.sysctls {
        if size > sysctl(name)? {
            found.push(format!("a buffer above {}", name.replace('/', ".")));
        }
    }
    if quotas.locked > lockable {
        found.push(format!("locked memory above {lockable} bytes"));
    }
    Ok(found)
}
