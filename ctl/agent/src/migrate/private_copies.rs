// SPDX-License-Identifier: GPL-2.0
//! Transfers private copies of package files, such as libraries, of which the destination has another version. The
//! exchange of [`Fetch`] and [`Fetched`] is on the control link.

use crate::agent::Agent;
use crate::host::common::own_tree;
use crate::peer;
use pmig_core::obstacle::destination::PRIVATE_COPY;
use pmig_net::link::Link;
use pmig_proto::system_error;
use pmig_proto::Failure;
use pmig_proto::Fetch;
use pmig_proto::Fetched;
use pmig_proto::ObstacleReport;
use pmig_resources::private_copies::transfer::open_marked;
use pmig_resources::private_copies::transfer::server_with;
use pmig_resources::private_copies::transfer::Ask;
use pmig_sys::id_map::IdMap;
use std::io;

/// Returns whether a migration with these `obstacles` of the destination has the exchange.
pub(super) fn are_needed(obstacles: &[ObstacleReport]) -> bool {
    obstacles.iter().any(|one| one.code == PRIVATE_COPY.code)
}

/// Serves the files of the processes in `records`. Returns the bytes sent.
pub(super) fn serve(
    agent: &Agent,
    link: &Link,
    records: &[u8],
    ids: &IdMap,
) -> Result<u64, Failure> {
    let tree = own_tree(records)?;
    let (uses, mut server, mut sent) = (tree.uses(), server_with(ids.clone()), 0);
    loop {
        let request = peer::receive_announced::<Fetch>(agent, link)?;
        if request.is_empty() {
            return Ok(sent);
        }
        let reply = server
            .reply(&request, |id| Ok(open_marked(&tree, &uses, id)))
            .map_err(system_error("a private copy"))?;
        peer::send_announced::<Fetched>(link, &reply)?;
        sent += reply.len() as u64;
    }
}

/// Runs `work`, which makes the requests.
pub(super) fn fetch<T>(
    agent: &Agent,
    link: &Link,
    work: impl FnOnce(Ask<'_>) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let mut lost = None;
    let result = work(&mut |request| {
        let reply = peer::send_announced::<Fetch>(link, request)
            .and_then(|()| peer::receive_announced::<Fetched>(agent, link));
        reply.map_err(|failure| io::Error::other(lost.insert(failure).to_string()))
    });
    let done = lost.map_or(result, Err)?;
    peer::send_announced::<Fetch>(link, &[])?;
    Ok(done)
}
