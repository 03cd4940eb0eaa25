// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for IPv4 and IPv6 sockets, and the addresses that move with them.

use crate::compat::kernel_features;
use crate::engine::obstacles::of_file;
use crate::engine::prelude::*;
use crate::image;
use crate::image::inet::address_of;
use crate::image::inet::InetSocketImage;
use crate::resources::inet;
use crate::resources::sockopt::capture::is_unprivileged_option;
use pmig_core::obstacle::destination::KERNEL_FEATURE;
use pmig_core::obstacle::source;
use pmig_wire::inet::property;

pub(crate) struct InetResource;

impl Resource for InetResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[
                Kind::InetSocket,
                Kind::TcpConnection,
                Kind::TcpData,
                Kind::Datagram,
                Kind::Group,
                Kind::MovedAddress,
                Kind::Translation,
            ],
            decode,
            sort: |tree| {
                tree.inet_sockets
                    .sort_by_key(image::inet::InetSocketImage::id)
            },
            encode: inet::codec::encode,
            validate: inet::codec::validate,
            ..Codec::NONE
        }
    }

    fn authorize(&self, _: &User, tree: &Tree, found: &mut Demands) {
        let ports = tree
            .inet_sockets
            .iter()
            .filter(|end| !is_unprivileged_inet(end));
        found.extend(ports.map(|end| format!("port {}", end.socket.port)));
        let addresses = tree
            .addresses
            .iter()
            .map(|one| address_of(one.family.get(), one.address));
        found.extend(addresses.map(|address| format!("the address {address}")));
        let with = |flag| tree.inet_sockets.iter().filter(move |end| end.has(flag));
        found.quotas.socket_buffers(
            with(property::SEND_BUFFER).map(|end| end.socket.send_buffer.get()),
            with(property::RECEIVE_BUFFER).map(|end| end.socket.receive_buffer.get()),
        );
    }

    fn obstacles(&self, stage: AdmissionStage<'_>, found: &mut Vec<Found>) {
        let AdmissionStage::Plan(tree, _) = stage else {
            return;
        };
        let stranded = inet::capture::stranded_sockets(tree).into_iter();
        found.extend(stranded.map(|(id, why)| of_file(tree, id, why)));
        let addresses = tree
            .host_addresses()
            .map(|one| address_of(one.family.get(), one.address));
        found.extend(addresses.map(|address| Found::new(&source::ADDRESS_MOVES, address)));
    }

    fn capture(
        &self,
        stage: CaptureStage,
        tree: &mut Tree,
        capture: &mut Capture<'_>,
    ) -> Result<(), CaptureError> {
        match stage {
            CaptureStage::OpenFiles => inet::capture::describe(tree, capture.mode),
            CaptureStage::Environment => inet::capture::translate(tree),
            _ => Ok(()),
        }
    }

    fn check(&self, stage: CheckStage, tree: &Tree, check: &mut Check<'_>) {
        if stage == CheckStage::Host {
            inet::restore::check(tree, &mut check.report);
            let options = tree.inet_sockets.iter().flat_map(|one| &one.options);
            for (name, (level, number)) in kernel_features::SOCKET_OPTIONS {
                let is_used = options.clone().any(|one| one.is(level, number as i32));
                if is_used && !kernel_features::has_option(libc::AF_INET, (level, number)) {
                    check.report.add(&KERNEL_FEATURE, name.to_owned());
                }
            }
        }
    }

    fn open(&self, stage: OpenStage, restorer: &FileRestorer<'_>) -> Result<(), VesselError> {
        match stage {
            OpenStage::Channels => inet::restore::make(restorer),
            _ => Ok(()),
        }
    }

    fn undo(&self, stage: &mut UndoStage<'_>) -> Result<(), VesselError> {
        match stage {
            UndoStage::HandOver(tree, _, log) => {
                log.arriving = inet::restore::arriving(tree)?;
                log.translations = inet::restore::translations(tree);
            }
            UndoStage::Discard(log) => inet::undo::discard(log),
            _ => {}
        }
        Ok(())
    }

    fn needs(&self, tree: &Tree, needs: &mut Needs) {
        needs.fds += tree.inet_sockets.len();
    }
}

/// The first unprivileged port.
const FIRST_UNPRIVILEGED_PORT: u32 = 1024;

fn is_unprivileged_inet(end: &InetSocketImage) -> bool {
    // Any other connection would need its IP address to move.
    let is_inside = [end.own(), end.peer()]
        .iter()
        .all(|one| one.ip().to_canonical().is_loopback());
    !(1..FIRST_UNPRIVILEGED_PORT).contains(&end.socket.port.get())
        && !end.has(property::RAW)
        && (end.connection.is_none() || is_inside)
        && end.translation.is_none()
        && end.options.iter().all(is_unprivileged_option)
}

fn decode(tree: &mut Tree, counts: &mut ByteCounts, record: &Record<'_>) -> Result<(), ImageError> {
    // IP, netlink and packet sockets share one limit.
    inet::codec::take(tree, counts.of(Kind::InetSocket), record)
}
