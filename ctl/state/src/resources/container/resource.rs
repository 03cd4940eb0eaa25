// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for Podman containers.

use crate::engine::obstacles::withdraw;
use crate::engine::prelude::*;
use crate::image;
use crate::image::namespaces::NamespaceImage;
use crate::resources::container;
use pmig_core::obstacle::source;
use pmig_runtime::podman::image::ContainerImage;
use pmig_wire::inet::MovedAddress;
use pmig_wire::namespace::DEVICE_CLOSED;
use std::net::SocketAddr;

pub(crate) struct ContainerResource;

impl Resource for ContainerResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::Container],
            decode: |tree, _, record| container::codec::take(tree, record),
            encode: container::codec::encode,
            validate: container::codec::validate,
            ..Codec::NONE
        }
    }

    fn authorize(&self, _: &User, tree: &Tree, found: &mut Demands) {
        found.add_if("a container", tree.container.is_some());
    }

    fn stages(&self) -> &'static [Stage] {
        &[AdmitTree(|tree, _, found| {
            if let Some(one) = &tree.container {
                withdraw(found, &[&source::CGROUP_CHANGES, &source::PARENT_CHANGES]);
                found.push(of_container(tree, one));
            }
        })]
    }
}

/// Returns the note that a podman container moves, or the reason why it cannot.
fn of_container(tree: &Tree, one: &ContainerImage) -> Found {
    // podman connects it to the network at once, and both hosts would answer for its address.
    let mut devices = tree.network.iter().flat_map(NamespaceImage::plugged);
    let leads_out = devices.any(|own| own.flags.get() & DEVICE_CLOSED == 0);
    let odd = leads_out.then(|| "other hosts reach its network directly".to_owned());
    let comes = |port: &SocketAddr| {
        let mut moved = tree.host_addresses();
        let is_it = |own: &MovedAddress| {
            image::inet::address_of(own.family.get(), own.address) == port.ip()
        };
        port.ip().is_unspecified() || port.ip().is_loopback() || moved.any(is_it)
    };
    let stays = one.ports.iter().find(|port| !comes(port));
    let stays = stays.map(|port| {
        let address = port.ip();
        format!("its port {port} needs the address {address}, which stays here without --address")
    });
    let odd = odd.or(stays);
    match one.odd.clone().or(odd) {
        None => Found::new(&source::CONTAINER_MOVES, &one.name),
        Some(odd) => {
            let text = format!("{} ({odd})", one.name);
            Found::new(&source::CONTAINER_KIND, text)
        }
    }
}
