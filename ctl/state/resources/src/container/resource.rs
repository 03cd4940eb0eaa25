// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for containers.

use crate::container;
use crate::container::etc_files;
use crate::container::streams;
use crate::engine::obstacles::withdraw;
use crate::engine::prelude::*;
use crate::inet;
use crate::namespaces;
use pmig_core::obstacle::source;
use pmig_host::paths::is_below;
use pmig_image::error;
use pmig_image::file::OpenFile;
use pmig_image::inet::InetSocketImage;
use pmig_image::namespaces::NamespaceImage;
use pmig_image::user::User;
use pmig_runtime::container::image::ContainerImage;
use pmig_runtime::created::CreatedContainer;
use pmig_wire::inet::MovedAddress;
use pmig_wire::namespace::DEVICE_CLOSED;
use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::Arc;

pub(crate) struct ContainerResource;

impl Resource for ContainerResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[
                Kind::Container,
                Kind::Console,
                Kind::ContainerOutput,
                Kind::EtcFile,
            ],
            decode: |tree, counts, record| match record.kind {
                Kind::Container => container::codec::take(tree, record),
                Kind::EtcFile => etc_files::decode(tree, counts, record),
                _ => streams::decode(tree, record),
            },
            encode: |tree, out| {
                container::codec::encode(tree, out);
                etc_files::encode(tree, out);
                streams::encode(tree, out)
            },
            validate: |tree| {
                container::codec::validate(tree).and_then(|()| streams::validate(tree))
            },
            ..Codec::NONE
        }
    }

    fn authorize(&self, user: &User, tree: &Tree, found: &mut Demands) {
        let Some(one) = &tree.container else { return };
        found.add_if("a container", !user.is_in_container() || one.unit.is_some());
        found.add_if("the cgroups of a container", !tree.groups.is_empty());
    }

    fn stages(&self) -> &'static [Stage] {
        &[
            CaptureMounts(|tree, own| {
                tree.container = own.map(|own| own.image.clone());
                streams::watch(tree, own);
                // Its files are inspected with the rights that it has in there.
                if tree.container_user().is_some() {
                    namespaces::capture::describe_users(tree);
                }
            }),
            CaptureFileList(|tree, capture| {
                streams::capture(tree, capture.mode)
                    .map_err(error::io("read the terminal or the log of the container"))
            }),
            CaptureFileList(|tree, _| {
                etc_files::capture(tree).map_err(error::io("read the container's files in /etc"))
            }),
            CaptureEnvironment(|tree, _| {
                inet::capture::share_orphans(tree).map_err(error::io("list the sockets of the pod"))
            }),
            RestoreSpawned(|_, restore, options, _| {
                restore
                    .store
                    .states
                    .get_mut::<Option<Arc<CreatedContainer>>>()
                    .clone_from(&options.hull);
                Ok(())
            }),
            RestorePrebuild(|tree, restore| match tree.container {
                Some(_) => streams::leave_terminal(restore),
                None => Ok(()),
            }),
            RestoreInherited(|tree, restore, _| streams::restore(tree, restore)),
            RestoreSessionLeader(streams::control),
            RestoreSessions(streams::set_foreground),
            AdmitTree(|tree, _, found| {
                if let Some(one) = &tree.container {
                    withdraw(found, &[&source::CGROUP_CHANGES, &source::PARENT_CHANGES]);
                    found.push(of_container(tree, one));
                }
            }),
        ]
    }
}

/// Returns the note that a container moves, or the reason why it cannot.
fn of_container(tree: &Tree, one: &ContainerImage) -> Found {
    // The engine connects it to the network at once, and both hosts would answer for its address.
    let mut devices = tree.network.iter().flat_map(NamespaceImage::plugged);
    let leads_out =
        tree.has_engines_network() && devices.any(|own| own.flags.get() & DEVICE_CLOSED == 0);
    let odd = leads_out.then(|| "other hosts reach its network directly".to_owned());
    let comes = |port: &SocketAddr| {
        let mut moved = tree.host_addresses();
        let is_it = |own: &MovedAddress| {
            pmig_image::inet::address_of(own.family.get(), own.address) == port.ip()
        };
        port.ip().is_unspecified() || port.ip().is_loopback() || moved.any(is_it)
    };
    let stays = one.ports.iter().find(|port| !comes(port));
    let stays = stays.map(|port| {
        let address = port.ip();
        format!("its port {port} needs the address {address}, which stays here without --address")
    });
    let odd = odd
        .or_else(|| needs_siblings(tree))
        .or(stays)
        .or_else(|| loses_peer(tree, one));
    match one.odd.clone().or(odd) {
        None => Found::new(&source::CONTAINER_MOVES, &one.name),
        Some(odd) => {
            let text = format!("{} ({odd})", one.name);
            Found::new(&source::CONTAINER_KIND, text)
        }
    }
}

/// Returns who would lose a sandbox, a pod or a rootless container, if anybody.
fn loses_peer(tree: &Tree, one: &ContainerImage) -> Option<String> {
    if one.is_attached && (one.engine.is_sandbox() || one.pod.is_some()) {
        return Some(
            "its caller waits for it, and would see it killed: detach it, or accept that with --home=never"
                .to_owned(),
        );
    }
    tree.container_user().filter(|_| tree.network.is_some())?;
    let plain = |end: SocketAddr| (end.ip().to_canonical(), end.port());
    let ends: HashSet<_> = tree
        .inet_sockets
        .iter()
        .map(|end| plain(end.own()))
        .collect();
    let is_siblings = |end: &InetSocketImage| {
        tree.has_siblings() && matches!(inet::capture::has_peer_in_namespace(tree, end), Ok(true))
    };
    let mut connections = tree
        .inet_sockets
        .iter()
        .filter(|end| end.connection.is_some());
    let peer = connections
        .find(|end| !ends.contains(&plain(end.peer())) && !is_siblings(end))?
        .peer();
    Some(format!(
        "its connection with {peer} passes through pasta or rootlessport, which stays here"
    ))
}

/// Returns why a container cannot do without the others of its pod, if so.
fn needs_siblings(tree: &Tree) -> Option<String> {
    let uses_ipc = !(tree.sysv.segments.is_empty()
        && tree.sysv.sets.is_empty()
        && tree.sysv.queues.is_empty()
        && tree.mqueues.is_empty());
    let is_posix = |of: &OpenFile| is_below(&of.path, b"/dev/shm") && !of.is_deleted();
    let is_used = tree.has_siblings()
        && tree.is_ipc_follower()
        && (uses_ipc || tree.files.iter().any(is_posix));
    is_used.then(|| "several containers of its pod use IPC objects or /dev/shm".to_owned())
}
