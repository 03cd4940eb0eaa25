// SPDX-License-Identifier: GPL-2.0
//! Decides whether a root file system can be replicated.
//!
//! A replica is staged before its instance exists, and is renamed into it. That fails if the pool gives each instance a file
//! system, a subvolume or a project quota.

use crate::container::json;
use crate::container::json::text;
use crate::incus::api;
use crate::incus::instance::CONTAINERS;
use pmig_host::paths::path_of;
use pmig_sys::mount;
use pmig_sys::procfs::mountinfo;
use pmig_sys::setns;
use serde_json::Value;
use std::fs;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::path::PathBuf;

const POOLS: &str = "/var/lib/incus/storage-pools";

/// Returns the directory of each of the `pools`, unless one has another driver than `dir`.
fn directories(pools: &Value) -> Option<Vec<PathBuf>> {
    json::list(pools, "")
        .iter()
        .map(|pool| (pool["driver"] == "dir").then(|| Path::new(POOLS).join(text(pool, "/name"))))
        .collect()
}

/// Returns whether all pools of this host are plain directories beside [`CONTAINERS`]. A profile may choose any of them.
pub(crate) fn are_plain() -> io::Result<bool> {
    let Some(pools) = directories(&api::call("GET /1.0/storage-pools?recursion=1", None)?) else {
        return Ok(false);
    };
    setns::outside(|| {
        let (containers, mounts) = (File::open(CONTAINERS)?, mountinfo::of("self")?);
        for pool in &pools {
            let pool = fs::canonicalize(pool)?;
            // Incus binds a `source` elsewhere onto it.
            let is_mounted = mounts.iter().any(|mount| {
                pool.ancestors()
                    .take(2)
                    .any(|path| path == path_of(&mount.point))
            });
            if is_mounted || pool.metadata()?.dev() != containers.metadata()?.dev() {
                return Ok(false);
            }
        }
        Ok(!mount::has_project_quota(containers.as_fd())?)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_pool_of_another_driver_rules_a_replica_out() {
        let with = |driver: &str| {
            directories(
                &serde_json::json!([{ "name": "a", "driver": "dir" }, { "name": "b", "driver": driver }]),
            )
        };
        assert_eq!(
            with("dir"),
            Some(["a", "b"].map(|name| Path::new(POOLS).join(name)).to_vec())
        );
        assert_eq!(with("btrfs"), None);
    }
}
