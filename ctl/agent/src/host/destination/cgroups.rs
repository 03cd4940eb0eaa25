// SPDX-License-Identifier: GPL-2.0
//! Creates the cgroups of incoming processes and of their proxy. Under systemd neither is left in the agent's.

use crate::policy::Allowance;
use pmig_image::tree::Tree;
use pmig_proto::system_error;
use pmig_proto::Failure;
use pmig_resources::cgroup::prepare::PreparedCgroup;
use pmig_vessels::spawn_options::SpawnOptions;

/// Creates the tree's own cgroup, or returns a note on why that failed.
pub(super) fn prepare_group(
    tree: &Tree,
    allowance: &Allowance,
) -> Result<(Option<PreparedCgroup>, Option<String>), Failure> {
    let Some(place) = &tree.group_place else {
        return Ok((None, None));
    };
    match PreparedCgroup::make(place, &tree.groups) {
        Ok(group) => Ok((Some(group), None)),
        // In any other cgroup they would escape the limits of the user's slice.
        Err(error) if allowance.unprivileged.is_some() => Err(system_error(
            "cannot create a scope in the user's slice",
        )(error)),
        Err(error) => {
            let note = format!("cannot create the cgroup {} here: {error}", place.path);
            Ok((None, Some(note)))
        }
    }
}

/// Creates the scope for what has no cgroup yet: the processes with their proxy, or else only the proxy.
pub(super) fn prepare_scope(
    tree: &Tree,
    options: &mut SpawnOptions,
) -> Result<Option<PreparedCgroup>, Failure> {
    if options.cgroup.is_some() || tree.container.is_some() {
        return proxy_scope(tree, options);
    }
    let scope = PreparedCgroup::for_arrival(tree);
    let scope = scope.map_err(system_error("cannot create a scope for the processes"))?;
    options.cgroup = scope.as_ref().map(|own| own.directory().to_owned());
    Ok(scope)
}

/// Creates a scope for the proxy, if the tree has one.
pub(super) fn proxy_scope(
    tree: &Tree,
    options: &mut SpawnOptions,
) -> Result<Option<PreparedCgroup>, Failure> {
    if tree.ties.of_job().is_none() {
        return Ok(None);
    }
    let scope = PreparedCgroup::for_proxy();
    let scope = scope.map_err(system_error("cannot create a scope for the proxy"))?;
    options.proxy_cgroup = scope.as_ref().map(|own| own.directory().to_owned());
    Ok(scope)
}
