// SPDX-License-Identifier: GPL-2.0
//! TCP listeners on a wildcard or loopback address, which serve the clients of both hosts.
//!
//! Such a listener moves like any other socket, and the deputy keeps the original. Its channel has no file. If the process
//! has no other tie, it leaves no deputy for this.

use crate::ties::capture::drop_sockets;
use crate::ties::capture::relayed;
use crate::ties::capture::take_out;
use crate::ties::find;
use crate::ties::find::Connections;
use pmig_image::inet::InetSocketImage;
use pmig_image::ties::TiesImage;
use pmig_image::tree::Tree;
use pmig_relay::spec::ChannelId;
use pmig_relay::spec::Endpoint;
use std::collections::HashSet;
use std::net::SocketAddr;

fn queue_of<'a>(
    tree: &'a Tree,
    listener: &InetSocketImage,
) -> impl Iterator<Item = &'a InetSocketImage> + use<'a> {
    let (id, all) = (listener.id(), tree.inet_sockets.iter());
    all.filter(move |end| end.socket.listener.get() == id)
}

/// Finds the listeners that the deputy would keep. With a migrating address, the clients follow the process.
pub(super) fn find(tree: &Tree) -> Connections {
    let all = || tree.inet_sockets.iter();
    let ends: HashSet<_> = all().map(|end| (end.own(), end.peer())).collect();
    let kept = |end: &InetSocketImage| {
        let of = tree
            .file(end.id())
            .filter(|of| of.file.outside.get() == 0)?;
        let address = end.own().ip().to_canonical();
        let is_general = address.is_unspecified() || address.is_loopback();
        // `SO_REUSEPORT` would make the choice of a listener ambiguous.
        let is_alone = all()
            .filter(|one| one.is_listening() && one.own() == end.own())
            .count()
            == 1;
        // The queue stays, so it must not have a client that moves.
        let has_own_client = queue_of(tree, end).any(|one| ends.contains(&(one.peer(), one.own())));
        let endpoint =
            find::endpoint_of(end).filter(|_| is_general && is_alone && !has_own_client)?;
        Some((of.file.inode.get(), endpoint))
    };
    let listeners = all().filter(|end| end.is_listening() && tree.addresses.is_empty());
    listeners.filter_map(kept).collect()
}

/// Leaves the `kept` listeners in the tree, and their accept queues to the deputy.
pub(super) fn keep_moving(tree: &mut Tree, image: &mut TiesImage, kept: &Connections) {
    let ids: HashSet<u32> = find::staying(tree, kept).map(|(of, _)| of.id()).collect();
    image.files.retain(|one| !ids.contains(&one.file));
    drop_sockets(tree, |end| ids.contains(&end.socket.listener.get()));
}

/// Returns the channel and the address of each such listener.
pub(super) fn of(image: &TiesImage) -> impl Iterator<Item = (ChannelId, SocketAddr)> + '_ {
    let relayed = image.files_by_channel();
    image
        .channels()
        .filter_map(move |spec| match spec.endpoint {
            Endpoint::Listener { address, .. } if relayed.of(spec.id).next().is_none() => {
                Some((spec.id, address))
            }
            _ => None,
        })
}

/// On the home node, where the deputy has their ports: makes them relayed files. One with connections in its accept queue
/// is left to be refused.
pub fn return_home(tree: &mut Tree) {
    let Some(mut image) = tree.ties.image.take() else {
        return;
    };
    let file = |(channel, address)| {
        let mut all = tree.inet_sockets.iter();
        let end = all.find(|end| end.is_listening() && end.own() == address)?;
        let is_idle = queue_of(tree, end).next().is_none();
        is_idle.then(|| relayed(end.id(), channel))
    };
    let files: Vec<_> = of(&image).filter_map(file).collect();
    take_out(tree, &files.iter().map(|one| one.file).collect());
    image.files.extend(files);
    image.files.sort_by_key(|one| one.file);
    tree.ties.image = Some(image);
}
