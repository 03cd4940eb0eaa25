// SPDX-License-Identifier: GPL-2.0
//! Marks the sockets whose peer moves too, so that they are neither refused nor relayed.

use super::census::Network;
use crate::inet::capture::listed;
use crate::siblings::census::FrozenGroup;
use crate::siblings::inet;
use crate::siblings::unix;
use pmig_core::obstacle::source;
use pmig_host::found::Found;
use pmig_host::paths::path_of;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::error::io;
use pmig_image::error::CaptureError;
use pmig_image::siblings;
use pmig_image::tree::Tree;
use pmig_sys::net::ports::Ports;
use pmig_sys::sync::lock;
use pmig_wire::inet::state;
use std::collections::HashSet;
use std::thread;
use std::time::Duration;
use std::time::Instant;

/// As long as the module waits for the handshakes of one tree.
const HANDSHAKE_LIMIT: Duration = Duration::from_millis(1100);
const TCP_SYN_RECV: u32 = 3;
const CLOSING: [u32; 4] = [
    state::FIN_WAIT1,
    state::FIN_WAIT2,
    state::LAST_ACK,
    state::CLOSING,
];

/// Links the sockets of a tree that has its workload. The calling thread must be in the host's namespaces.
pub fn link(tree: &mut Tree, mode: CaptureMode) -> Result<(), CaptureError> {
    if siblings::index(tree).is_some() {
        let frozen = (mode == CaptureMode::Frozen).then(|| FrozenGroup::of(tree));
        let frozen = frozen.as_deref();
        frozen
            .map_or(Ok(()), |frozen| inet::share_orphans(tree, frozen))
            .and_then(|()| inet::link(tree, frozen))
            .and_then(|()| unix::link(tree, frozen))
            .map_err(io("find the connections within the group"))?;
    }
    unix::drop_foreign_pending(tree);
    Ok(())
}

impl FrozenGroup {
    /// Waits for the handshakes of all members, once new SYNs are held back. The first capture blocks all packets of the
    /// shared addresses, and a client that took itself for connected would be reset.
    pub fn await_handshakes(&self) -> Result<(), CaptureError> {
        let shared: HashSet<_> = lock(&self.addresses).values().flatten().copied().collect();
        let (census, begin) = (lock(&self.census).clone(), Instant::now());
        let mut awaited: Option<HashSet<_>> = shared.is_empty().then(HashSet::new);
        while awaited.as_ref().is_none_or(|left| !left.is_empty())
            && begin.elapsed() < HANDSHAKE_LIMIT
        {
            if awaited.is_some() {
                thread::sleep(Duration::from_millis(1));
            }
            let sockets = census
                .list(listed)
                .map_err(io("list the sockets of the group"))?;
            // NAT hides the address that a container's client has used. Later handshakes are for addresses that stay.
            let begun = sockets
                .iter()
                .filter(|socket| socket.state == TCP_SYN_RECV)
                .map(|socket| (socket.end, socket.peer));
            awaited = Some(
                begun
                    .filter(|ends| awaited.as_ref().is_none_or(|left| left.contains(ends)))
                    .collect(),
            );
        }
        Ok(())
    }

    /// Returns the host's ports that the members use, and those of the connections that they may have closed.
    pub fn ports(&self) -> std::io::Result<Ports> {
        let (census, mut sockets) = (lock(&self.census).clone(), Network::host()?.run(listed)?);
        sockets.retain(|socket| !socket.end.ip().is_loopback());
        let foreign = sockets
            .iter()
            .filter(|socket| socket.state == state::LISTEN && !census.has(socket.inode));
        let foreign: HashSet<u16> = foreign.map(|socket| socket.end.port()).collect();
        let mut ports = Ports::default();
        for socket in &sockets {
            let is_orphan = socket.inode == 0
                && CLOSING.contains(&socket.state)
                && !foreign.contains(&socket.end.port());
            if census.has(socket.inode) || is_orphan {
                ports.insert(socket.is_tcp, socket.end.port());
            }
        }
        Ok(ports)
    }

    /// Returns the refusal, if a captured member does not fit the others.
    pub fn mismatch(&self, tree: &Tree) -> Option<Found> {
        let all = lock(&self.addresses).clone();
        if let Some(address) = all
            .values()
            .flatten()
            .find(|address| !all.values().all(|own| own.contains(address)))
        {
            let message =
                format!("the users of the address {address} changed while the group was surveyed");
            return Some(Found {
                message,
                ..Found::new(&source::ADDRESS_STAYS, address)
            });
        }
        if let Some(path) = self.doubled_file(tree) {
            let cause = "two members of the group use it in /run";
            return Some(Found::at(&source::DATA_IMMOVABLE, path_of(&path), cause));
        }
        let peer = inet::torn_connection(tree, self)?;
        let message =
            format!("the connection with {peer} carried data while the group was captured");
        Some(Found {
            message,
            ..Found::new(&source::SOCKET_BEGINS, peer)
        })
    }
}
