// SPDX-License-Identifier: GPL-2.0
//! Creates the IPC, network and mount namespaces that must exist before the processes.

use crate::mounts;
use crate::namespaces::users;
use crate::netns::configuration;
use crate::netns::prepare::make_tuns;
use crate::netns::prepare::network;
use crate::netns::prepare::populate_with_engines_veths;
use crate::netns::prepare::HostVethMode;
use crate::sysctls::fresh;
use crate::sysctls::settle;
use nix::sched::setns;
use nix::sched::CloneFlags;
use pmig_host::error::VesselError;
use pmig_host::namespaces::HostNamespaces;
use pmig_host::view::Namespace;
use pmig_host::view::NamespaceView;
use pmig_image::namespaces::NamespaceImage;
use pmig_image::tree::Tree;
use pmig_vessels::spawn_options::PreparedNamespaces;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

/// Creates the tree's private namespaces, as far as they can exist before the processes. `group` is the directory of
/// the cgroup that the processes will be in.
pub fn make(
    tree: &Tree,
    group: &Path,
    plugs: HostVethMode,
) -> Result<Option<PreparedNamespaces>, VesselError> {
    let mut others = Vec::new();
    if let Some(image) = &tree.ipc_namespace {
        let made = fresh(CloneFlags::CLONE_NEWIPC, image, || Ok(()));
        others.push(made.map_err(VesselError::agent("create an IPC namespace"))?);
    }
    if let Some(image) = &tree.network {
        others
            .push(network(image, plugs).map_err(VesselError::agent("create a network namespace"))?);
    }
    let mounts = mounts::restore::make(tree, group, &others)?;
    if others.is_empty() && mounts.is_none() {
        return Ok(None);
    }
    let memory = mounts::restore::in_memory(tree);
    let own = mounts.as_ref().map(|own| (own, &memory[..]));
    let view = NamespaceView::new(own, others).map_err(VesselError::agent("enter namespaces"))?;
    Ok(Some(PreparedNamespaces {
        mounts,
        view: Arc::new(view),
        client: None,
    }))
}

/// Like [`make`], for a container that its engine has created. The process `pid` is in it.
pub fn of_container(tree: &Tree, pid: u32) -> Result<PreparedNamespaces, VesselError> {
    users::require_same_maps(tree, pid).map_err(VesselError::agent(
        "take over the user namespace of a container",
    ))?;
    let of = |kind, image: &NamespaceImage| -> io::Result<Namespace> {
        let own = pmig_sys::setns::file(&pid.to_string(), kind)?;
        users::require_owner(tree, own.as_fd())?;
        pmig_sys::setns::aside(|| {
            setns(&own, kind)?;
            if kind == CloneFlags::CLONE_NEWNET && !tree.has_engines_network() {
                return populate_with_engines_veths(image).and_then(|()| settle(&image.settings));
            }
            let _tuns = make_tuns(image)?;
            // The engine has configured most of it. If something fails here, the namespace differs from the source's and is
            // refused later.
            if let Err(error) = configuration::complete(&image.setup) {
                tracing::debug!(%error, "the network namespace of a container is incomplete");
            }
            settle(&image.settings)
        })?;
        Ok((kind, own.into()))
    };
    let wanted = [
        (CloneFlags::CLONE_NEWIPC, &tree.ipc_namespace),
        // It has inherited some sysctls from this host.
        (CloneFlags::CLONE_NEWNET, &tree.network),
    ];
    let wanted = wanted.into_iter();
    let found = wanted.filter_map(|(kind, image)| Some(of(kind, image.as_ref()?)));
    let others: io::Result<Vec<Namespace>> = found.collect();
    let others = others.map_err(VesselError::agent("enter the namespaces of a container"))?;
    let mounts = mounts::container::take_over(tree, pid, &others)?;
    let memory = mounts::restore::in_memory(tree);
    let view = NamespaceView::new(Some((&mounts, &memory[..])), others);
    Ok(PreparedNamespaces {
        mounts: Some(mounts),
        client: None,
        view: Arc::new(view.map_err(VesselError::agent("enter a container"))?),
    })
}

/// Returns the mount namespace of the thread `tid`, if it is [inherited](mounts::capture::is_inherited).
pub fn inherited(tid: u32) -> io::Result<Option<PreparedNamespaces>> {
    let mounts = pmig_sys::setns::file(&tid.to_string(), CloneFlags::CLONE_NEWNS)?;
    // The thread may have left it for one that is not.
    let owner = File::from(pmig_sys::namespace::users(mounts.as_fd())?).metadata()?;
    if owner.ino() != u64::from(HostNamespaces::own().user) || !mounts::capture::is_inherited(tid) {
        return Ok(None);
    }
    Ok(Some(PreparedNamespaces {
        view: Arc::new(NamespaceView::new(Some((&mounts, &[][..])), Vec::new())?),
        mounts: Some(mounts.into()),
        client: None,
    }))
}
