// SPDX-License-Identifier: GPL-2.0
//! Passes incoming relay connections from other agents to the local deputy or homefs server.

use crate::agent::Agent;
use crate::ties::carrier;
use crate::ties::record::End;
use crate::ties::record::Record;
use pmig_net::transport::Connection;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_proto::Role;
use pmig_relay::frame::Notice;
use std::time::Duration;

/// How long a call waits for its deputy to start, which it does after post-copy. The caller then tries again.
const START_LIMIT: Duration = Duration::from_secs(5);

/// Hands a call to the deputy that `migration` made, or to the file server of that name. The caller knows its ID only if it was given the process.
pub(crate) fn answer(
    agent: &Agent,
    connection: Box<dyn Connection>,
    migration: MigrationId,
    epoch: u32,
) -> Result<(), Failure> {
    let failed = pmig_proto::system_error("the relay");
    let key = (migration, Role::Source);
    let table = agent.machine.ties();
    let queue = table.as_ref().map(|table| table.queue(key, START_LIMIT));
    let (Some(table), Some(queue)) = (
        table.as_ref(),
        queue.transpose().map_err(&failed)?.flatten(),
    ) else {
        return carrier::part(connection, &Notice::Severed).map_err(failed);
    };
    let (mut is_current, caller) = (false, connection.identity());
    let note = |record: &mut Record| match &mut record.end {
        End::Deputy {
            epoch: last, peer, ..
        } if epoch >= *last => (is_current, *last, *peer) = (true, epoch, caller),
        End::FileServer { peer, .. } => (is_current, *peer) = (true, caller),
        _ => {}
    };
    if let Err(error) = table.update(key, false, note) {
        tracing::warn!(%error, "cannot update the record of a relay");
    }
    // A deputy that has just ended is unknown at the next call.
    match is_current && queue.send((connection, epoch)).is_ok() {
        true => Ok(()),
        false => Err(Failure::new(
            FailureCode::ProtocolError,
            "the process has left the caller's host",
        )),
    }
}
