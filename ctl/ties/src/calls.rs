// SPDX-License-Identifier: GPL-2.0
//! Relay connections between agents: makes them, and passes incoming ones to the local deputy or homefs server.

use crate::agent::Agent;
use crate::carrier;
use crate::liveness;
use crate::record::End;
use crate::record::Record;
use crate::table::Caller;
use crate::table::TieTable;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::Connection;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_proto::Purpose;
use pmig_proto::Role;
use pmig_relay::frame::Notice;
use pmig_relay::spec::Origin;
use std::io;
use std::sync::mpsc::Receiver;
use std::sync::mpsc::TryRecvError;
use std::time::Duration;

/// How long a call waits for its deputy to start, which it does after post-copy. The caller then tries again.
const START_LIMIT: Duration = Duration::from_secs(5);

/// Hands a call to the deputy that `migration` made, or to the file server of that name. The caller knows its ID only if it was given the process.
pub fn answer(
    agent: &dyn Agent,
    connection: Box<dyn Connection>,
    migration: MigrationId,
    epoch: u32,
) -> Result<(), Failure> {
    let failed = pmig_proto::system_error("the relay");
    let key = (migration, Role::Source);
    let table = agent.ties();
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
    table.update_or_warn(key, note);
    // A deputy that has just ended is unknown at the next call.
    match is_current && queue.send((connection, epoch)).is_ok() {
        true => Ok(()),
        false => Err(Failure::new(
            FailureCode::ProtocolError,
            "the process has left the caller's host",
        )),
    }
}

/// Repeats `attempt` on `what`, the relay of `record`, while the other host waits. Returns `None` if it is not to be served
/// any more.
pub(super) fn until_known<T>(
    agent: &dyn Agent,
    table: &TieTable,
    record: &Record,
    callers: &Receiver<Caller>,
    what: &str,
    attempt: impl FnMut() -> io::Result<T>,
) -> Option<T> {
    // A caller calls again as soon as it is dropped.
    let mut waiting = None;
    let is_needed = || match callers.try_recv() {
        Ok(caller) => {
            waiting.replace(caller);
            !agent.is_ended()
        }
        Err(error) => error == TryRecvError::Empty && !agent.is_ended(),
    };
    liveness::until_known(attempt, is_needed, |error| {
        table.report(
            record,
            &format!("cannot reach {what}, and will retry: {error}"),
        );
    })
}

/// Connects to the agent of a home node.
pub(super) fn call(
    agent: &dyn Agent,
    origin: &Origin,
    purpose: Purpose,
) -> Result<Box<dyn Connection>, Failure> {
    let address = PeerAddress {
        host: origin.host.clone(),
        port: origin.port,
    };
    agent.call(&address, purpose)
}
