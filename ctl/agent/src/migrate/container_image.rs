// SPDX-License-Identifier: GPL-2.0
//! Transfers the image of a container to a destination that lacks it, before that creates the container. The exchange is
//! that of [`private_copies`]: each request asks for the next bytes.

use crate::agent::Agent;
use crate::host::common::own_tree;
use crate::migrate::private_copies;
use crate::peer;
use pmig_core::obstacle::destination::IMAGE_SENT;
use pmig_net::link::Link;
use pmig_proto::system_error;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::ObstacleReport;
use pmig_runtime::docker::image;

/// Returns whether a migration with these `obstacles` of the destination has the exchange.
pub(super) fn is_needed(obstacles: &[ObstacleReport]) -> bool {
    obstacles.iter().any(|one| one.code == IMAGE_SENT.code)
}

/// Serves the image of the container in `records`. Returns the bytes sent.
pub(super) fn serve(agent: &Agent, link: &Link, records: &[u8]) -> Result<u64, Failure> {
    let unasked = || {
        Failure::new(
            FailureCode::ProtocolError,
            "the peer asks for the image of what is no container",
        )
    };
    let container = own_tree(records)?.container.ok_or_else(unasked)?;
    let failed = system_error("the image of the container");
    let (mut sender, mut sent) = (image::Sender::new(&container.image).map_err(&failed)?, 0);
    while !peer::receive_wanted(agent, link)?.is_empty() {
        let bytes = sender.read().map_err(&failed)?;
        peer::send_wanted(link, &bytes)?;
        sent += bytes.len() as u64;
    }
    Ok(sent)
}

pub(super) fn fetch(agent: &Agent, link: &Link) -> Result<(), Failure> {
    private_copies::fetch(agent, link, |ask| {
        image::receive(|| ask(&[0])).map_err(system_error("the image of the container"))
    })
}
