// SPDX-License-Identifier: GPL-2.0
//! Transfers the log, the image or the root file system of a container to a destination that lacks it, while that creates the
//! container. The exchange is that of [`private_copies`]: each request asks for the next bytes.

use crate::agent::Agent;
use crate::machine::Source;
use crate::migrate::private_copies;
use crate::peer;
use pmig_core::obstacle::destination::IMAGE_SENT;
use pmig_net::link::Link;
use pmig_proto::Failure;
use pmig_proto::Fetch;
use pmig_proto::Fetched;
use pmig_proto::ObstacleReport;
use pmig_runtime::container::transfer::Stream;

/// Returns whether a migration with these `obstacles` of the destination has the exchange.
pub(super) fn is_needed(obstacles: &[ObstacleReport]) -> bool {
    obstacles.iter().any(|one| one.code == IMAGE_SENT.code)
}

/// Answers the requests. Returns the bytes sent.
pub(super) fn serve(agent: &Agent, link: &Link, source: &mut dyn Source) -> Result<u64, Failure> {
    let mut sent = 0;
    while !peer::receive_announced::<Fetch>(agent, link)?.is_empty() {
        let bytes = source.read_image()?;
        peer::send_announced::<Fetched>(link, &bytes)?;
        sent += bytes.len() as u64;
    }
    Ok(sent)
}

/// Runs `work`, with the stream if the migration `has_it`.
pub(super) fn fetch<T>(
    agent: &Agent,
    link: &Link,
    has_it: bool,
    work: impl FnOnce(Option<Stream<'_>>) -> Result<T, Failure>,
) -> Result<T, Failure> {
    match has_it {
        true => private_copies::fetch(agent, link, |ask| work(Some(&mut || ask(&[0])))),
        false => work(None),
    }
}
