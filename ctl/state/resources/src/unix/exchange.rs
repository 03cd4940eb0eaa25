// SPDX-License-Identifier: GPL-2.0
//! Passes unix sockets between the restore helpers of a group's members.
//!
//! That happens once all processes exist. Until then a member may replace its vessels, and its sockets with them.

use crate::engine::fd_passing;
use crate::engine::fd_passing::Recipient;
use crate::engine::fdstore::FdStore;
use crate::engine::rendezvous::HelperFd;
use crate::engine::rendezvous::Participant;
use crate::engine::rendezvous::Round;
use crate::engine::stage::Restore;
use crate::unix::restore::TemporaryPeers;
use crate::unix::socket_paths::SocketPaths;
use pmig_host::error::VesselError;
use pmig_image::siblings;
use pmig_image::socket_states::Link;
use pmig_image::tree::Tree;
use pmig_image::unix::UnixSocketImage;
use pmig_sys::net::rights::MAX_FILES;
use pmig_sys::process;
use pmig_vessels::opener::Opener;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_wire::unix::DATAGRAM;
use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;

fn unmatched() -> VesselError {
    VesselError::agent("connect to the group")(io::Error::other(
        "no member has the peer of a unix socket",
    ))
}

fn participant(store: &FdStore) -> Option<Arc<Participant>> {
    store.states.get::<Option<Arc<Participant>>>().clone()
}

fn has_links(tree: &Tree) -> bool {
    siblings::links(tree).any(|(_, link)| link != Link::Inet)
}

/// Returns the sockets to which a sibling may be connected without their knowing.
fn receivers(tree: &Tree) -> impl Iterator<Item = &UnixSocketImage> {
    tree.unix_sockets
        .iter()
        .filter(|end| end.socket.kind.get() == DATAGRAM && !end.name.is_empty())
}

/// Offers the sockets that were created for siblings, and takes theirs.
pub(super) fn exchange(tree: &Tree, restore: &mut Restore<'_>) -> Result<(), VesselError> {
    let Some(group) = participant(restore.store) else {
        return if has_links(tree) {
            Err(unmatched())
        } else {
            Ok(())
        };
    };
    offer(tree, restore, &group)?;
    group.pass(
        Round::Offered,
        has_links(tree) || receivers(tree).next().is_some(),
    )?;
    take(tree, restore, &group)?;
    for end in receivers(tree) {
        let senders = tree
            .file(end.id())
            .and_then(|of| group.offers().senders.remove(&of.file.inode.get()));
        for sender in senders.into_iter().flatten() {
            let mut list = List::new();
            for fd in fetch(restore, &[sender])? {
                restore
                    .store
                    .states
                    .get::<SocketPaths>()
                    .connect(&mut list, fd, end);
                list.call("close a unix socket", libc::SYS_close, args![fd]);
            }
            restore.helper.run(&list)?;
        }
    }
    Ok(())
}

fn offer(tree: &Tree, restore: &Restore<'_>, group: &Participant) -> Result<(), VesselError> {
    let (pid, peers) = (
        restore.helper.pid(),
        restore.store.states.get::<TemporaryPeers>(),
    );
    let mut offers = group.offers();
    for (id, link) in siblings::links(tree) {
        match link {
            Link::Creates(inode) => {
                let theirs = *peers.0.get(&id).ok_or_else(unmatched)?;
                // An unaccepted socket has no fd, and has sent nothing.
                let own = match tree.socket_states.pending.contains_key(&id) {
                    true => theirs,
                    false => restore.store.fd_of(id)?,
                };
                offers
                    .connections
                    .insert(inode, [(pid, theirs), (pid, own)]);
            }
            Link::SendsTo(inode) => offers
                .senders
                .entry(inode)
                .or_default()
                .push((pid, restore.store.fd_of(id)?)),
            Link::Inet | Link::Takes(_) => {}
        }
    }
    Ok(())
}

fn take(tree: &Tree, restore: &mut Restore<'_>, group: &Participant) -> Result<(), VesselError> {
    let (mut ends, mut offered) = (Vec::new(), Vec::new());
    for end in &tree.unix_sockets {
        if let Some(Link::Takes(inode)) = siblings::link(tree, end.id()) {
            offered.extend(
                group
                    .offers()
                    .connections
                    .remove(&inode)
                    .ok_or_else(unmatched)?,
            );
            ends.push(end);
        }
    }
    for (end, fds) in ends.into_iter().zip(fetch(restore, &offered)?.chunks(2)) {
        restore.store.keep_late(end.id(), fds[0]);
        restore
            .store
            .states
            .get_mut::<TemporaryPeers>()
            .0
            .insert(end.id(), fds[1]);
        if !end.name.is_empty() {
            let (mut paths, mut list) =
                (restore.store.states.get_mut::<SocketPaths>(), List::new());
            paths.clear(tree, end)?;
            let socket = list.call("duplicate a unix socket", libc::SYS_dup, args![fds[0]]);
            paths.bind(&mut list, socket, end, Opener::Root);
            list.call("close a unix socket", libc::SYS_close, args![socket]);
            restore.helper.run(&list)?;
            paths.settle(tree, end)?;
        }
    }
    Ok(())
}

/// Copies fds of other restore helpers into the fdstore. They may be in other PID namespaces, so the agent passes them.
fn fetch(restore: &Restore<'_>, offered: &[HelperFd]) -> Result<Vec<u32>, VesselError> {
    let recipient = Recipient {
        helper: restore.helper,
        scratch: restore.store.scratch,
    };
    let mut fds = Vec::new();
    for some in offered.chunks(MAX_FILES) {
        let copies: io::Result<Vec<_>> = some
            .iter()
            .map(|name| process::copy_descriptor(*name))
            .collect();
        let copies =
            copies.map_err(VesselError::agent("take a unix socket from another member"))?;
        let copies: Vec<_> = copies.iter().map(AsFd::as_fd).collect();
        let (own_end, mailbox) = fd_passing::make_mailbox(recipient)?;
        fds.extend(fd_passing::give(
            recipient,
            (mailbox.as_fd(), own_end),
            &copies,
        )?);
        restore
            .helper
            .call("close a mailbox", libc::SYS_close, args![own_end])?;
    }
    Ok(fds)
}

/// Waits until the siblings have filled their queues through this member's sockets, which may then be shut down.
pub(super) fn await_queues(tree: &Tree, store: &FdStore) -> Result<(), VesselError> {
    let Some(group) = participant(store) else {
        return Ok(());
    };
    group.pass(Round::Filled, has_links(tree))?;
    let offers = group.offers();
    match has_links(tree) && !(offers.connections.is_empty() && offers.senders.is_empty()) {
        true => Err(unmatched()),
        false => Ok(()),
    }
}
