// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for IPv4 and IPv6 sockets, and the addresses that move with them.

use crate::engine::obstacles::of_file;
use crate::engine::prelude::*;
use crate::engine::stage::CopyFd;
use crate::engine::stage::PendingSocket;
use crate::engine::stage::Sockets;
use crate::inet;
use crate::sockopt::capture::is_unprivileged_option;
use pmig_compat::kernel_features;
use pmig_core::obstacle::source;
use pmig_image::inet::address_of;
use pmig_image::inet::InetSocketImage;
use pmig_vessels::restore_plan::RestorePlan;
use pmig_wire::inet::property;
use pmig_wire::inet::OUTSIDE;
use std::cell::LazyCell;
use std::os::fd::AsRawFd;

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
            // IP, netlink and packet sockets share one limit.
            decode: |tree, counts, record| {
                inet::codec::take(tree, counts.of(Kind::InetSocket), record)
            },
            sort: |tree| {
                tree.inet_sockets
                    .sort_by_key(pmig_image::inet::InetSocketImage::id)
            },
            encode: inet::codec::encode,
            validate: inet::codec::validate,
            ..Codec::NONE
        }
    }

    fn authorize(&self, user: &User, tree: &Tree, found: &mut Demands) {
        let is_admin = user.is_in_container() && tree.network.is_some();
        let ports = tree
            .inet_sockets
            .iter()
            .filter(|end| !is_unprivileged_inet(end, is_admin));
        found.extend(ports.map(|end| format!("port {}", end.socket.port)));
        let addresses = tree
            .addresses
            .iter()
            .filter(|one| !is_admin || one.flags.get() & OUTSIDE != 0)
            .map(|one| address_of(one.family.get(), one.address));
        found.extend(addresses.map(|address| format!("the address {address}")));
        let with = |flag| tree.inet_sockets.iter().filter(move |end| end.has(flag));
        found.quotas.socket_buffers(
            with(property::SEND_BUFFER).map(|end| end.socket.send_buffer.get()),
            with(property::RECEIVE_BUFFER).map(|end| end.socket.receive_buffer.get()),
        );
    }

    fn needs(&self, tree: &Tree, needs: &mut Needs) {
        needs.fds += tree.inet_sockets.len();
    }

    fn stages(&self) -> &'static [Stage] {
        &[
            CaptureOpenFiles(|tree, capture| inet::capture::describe(tree, capture.mode)),
            CaptureEnvironment(|tree, _| inet::capture::translate(tree)),
            AdmitPlan(obstacles),
            CheckHost(|tree, check| inet::check::check(tree, &mut check.report)),
            CheckHost(check_options),
            OpenChannels(inet::restore::make),
            ModuleSockets(pending),
            UndoHandOver(|tree, _, log| {
                if pmig_image::siblings::assigns_addresses(tree) {
                    log.arriving = inet::arrival::arriving(tree)?;
                }
                log.translations = inet::arrival::translations(tree);
                Ok(())
            }),
            UndoDiscard(inet::undo::discard),
        ]
    }
}

fn obstacles(tree: &Tree, _: &RestorePlan, found: &mut Vec<Found>) {
    let stranded = inet::capture::stranded_sockets(tree).into_iter();
    let uses = LazyCell::new(|| tree.uses());
    found.extend(stranded.map(|(id, why)| of_file(tree, &uses, id, why)));
    let addresses = tree
        .host_addresses()
        .map(|one| address_of(one.family.get(), one.address));
    found.extend(addresses.map(|address| Found::new(&source::ADDRESS_MOVES, address)));
}

fn check_options(tree: &Tree, check: &mut Check<'_>) {
    let options = tree.inet_sockets.iter().flat_map(|one| &one.options);
    for (name, (level, number)) in kernel_features::SOCKET_OPTIONS {
        let is_used = options.clone().any(|one| one.is(level, number as i32));
        if is_used {
            let probe = kernel_features::has_option(libc::AF_INET, (level, number));
            kernel_features::require(name, probe, &mut check.report);
        }
    }
}

/// The first unprivileged port.
const FIRST_UNPRIVILEGED_PORT: u32 = 1024;

/// The user `is_admin` of a network namespace that he owns.
fn is_unprivileged_inet(end: &InetSocketImage, is_admin: bool) -> bool {
    // Any other connection would need its IP address to move.
    let is_inside = [end.own(), end.peer()]
        .iter()
        .all(|one| one.ip().to_canonical().is_loopback());
    let is_plain = !(1..FIRST_UNPRIVILEGED_PORT).contains(&end.socket.port.get())
        && !end.has(property::RAW)
        && (end.connection.is_none() || is_inside);
    (is_plain || is_admin)
        && end.translation.is_none()
        && end.options.iter().all(is_unprivileged_option)
}

fn pending<'a>(tree: &'a Tree, copy: CopyFd<'a>) -> Sockets<'a> {
    let has_more = |end: &&InetSocketImage| {
        let is_shut = tree.socket_states.shutdowns.contains_key(&end.id());
        end.connection.is_some() || !end.datagrams.is_empty() || is_shut
    };
    let ends = tree.inet_sockets.iter().filter(has_more);
    Box::new(ends.map(move |end| {
        let listener = Some(end.socket.listener.get()).filter(|id| *id != 0);
        let listener = listener.map(&copy).transpose()?;
        let number = listener.as_ref().map_or(0, |fd| fd.as_raw_fd() as u32);
        Ok(PendingSocket {
            socket: copy(end.id())?,
            records: [end.state_records(number), tree.shutdown_records(end)].concat(),
            _listener: listener,
        })
    }))
}
