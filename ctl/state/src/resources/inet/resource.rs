// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for IPv4 and IPv6 sockets, and the addresses that move with them.

use crate::authz::demands::Quotas;
use crate::authz::demands::Violations;
use crate::authz::user::User;
use crate::capture::error::CaptureError;
use crate::codec::records::Buffer;
use crate::codec::records::ByteCounts;
use crate::compat::kernel_features;
use crate::image::error::ImageError;
use crate::image::tree::Tree;
use crate::resource::Capture;
use crate::resource::CaptureStage;
use crate::resource::Check;
use crate::resource::CheckStage;
use crate::resource::HandOverStage;
use crate::resource::OpenStage;
use crate::resource::Resource;
use crate::resources::inet;
use crate::resources::inet::image::address_of;
use crate::resources::inet::image::InetSocketImage;
use crate::resources::sockopt::capture::is_unprivileged_option;
use crate::restorer::error::VesselError;
use crate::restorer::fdstore::FdStore;
use crate::restorer::fdstore::FileRestorer;
use crate::restorer::undo_log::UndoLog;
use pmig_core::obstacle::destination::KERNEL_FEATURE;
use pmig_wire::inet::property;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;

pub(crate) struct InetResource;

impl Resource for InetResource {
    fn kinds(&self) -> &'static [Kind] {
        &[
            Kind::InetSocket,
            Kind::TcpConnection,
            Kind::TcpData,
            Kind::Datagram,
            Kind::Group,
            Kind::MovedAddress,
            Kind::Translation,
        ]
    }

    fn decode(
        &self,
        tree: &mut Tree,
        counts: &mut ByteCounts,
        record: &Record<'_>,
    ) -> Result<(), ImageError> {
        // IP, netlink and packet sockets share one limit.
        inet::codec::take(tree, counts.of(Kind::InetSocket), record)
    }

    fn sort(&self, tree: &mut Tree) {
        tree.inet_sockets
            .sort_by_key(inet::image::InetSocketImage::id);
    }

    fn encode(&self, tree: &Tree, out: &mut Buffer) {
        inet::codec::encode(tree, out);
    }

    fn validate(&self, tree: &Tree) -> Result<(), ImageError> {
        inet::codec::validate(tree)
    }

    fn authorize(&self, _: &User, tree: &Tree, found: &mut Violations) {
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
    }

    fn quotas(&self, tree: &Tree, quotas: &mut Quotas) {
        let with = |flag| tree.inet_sockets.iter().filter(move |end| end.has(flag));
        quotas.socket_buffers(
            with(property::SEND_BUFFER).map(|end| end.socket.send_buffer.get()),
            with(property::RECEIVE_BUFFER).map(|end| end.socket.receive_buffer.get()),
        );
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

    fn hand_over(
        &self,
        stage: HandOverStage,
        tree: &Tree,
        _: &mut FdStore,
        undo_log: &mut UndoLog,
    ) -> Result<(), VesselError> {
        if stage == HandOverStage::Addresses {
            undo_log.arriving = inet::restore::arriving(tree)?;
            undo_log.translations = inet::restore::translations(tree);
        }
        Ok(())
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
