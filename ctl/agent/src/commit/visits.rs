// SPDX-License-Identifier: GPL-2.0
//! Ends the visits of drained workloads that are home again, and sends their logs there.

use crate::agent::Agent;
use crate::commit::custody;
use crate::commit::mail;
use crate::commit::switchover::repeat;
use crate::commit::switchover::workloads;
use crate::peer;
use pmig_net::cancel::Cancel;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::Connection;
use pmig_proto::read_body;
use pmig_proto::system_error;
use pmig_proto::write_body;
use pmig_proto::Answer;
use pmig_proto::Body;
use pmig_proto::Failure;
use pmig_proto::Purpose;
use pmig_switchover::Custody;
use pmig_switchover::LogChunk;
use pmig_switchover::Workloads;
use pmig_sys::sync::lock;
use pmig_wire::message::MessageKind;
use serde::Deserialize;
use serde::Serialize;
use std::io;
use std::sync::Arc;
use std::sync::Mutex;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(10);

/// Two senders would repeat each other's lines.
static SENDING: Mutex<()> = Mutex::new(());
/// A recall returns only when the visits have ended, whichever thread ends them.
static ENDING: Mutex<()> = Mutex::new(());

/// The sender's name and a chunk, which is answered once it is on disk; or the end.
#[derive(Debug, Serialize, Deserialize)]
struct Lines(Option<(String, LogChunk)>);

impl Body for Lines {
    const KIND: MessageKind = MessageKind::Request;
}

/// Starts the thread that ends visits, also those of workloads that went home from another host.
pub(crate) fn watch(agent: &Arc<Agent>) -> io::Result<()> {
    repeat(agent, ("visits", INTERVAL), end_all)
}

/// Ends the visit of each workload whose home confirms that it has the data.
pub(crate) fn end_all(agent: &Agent, workloads: &Workloads) -> io::Result<()> {
    let _ending = lock(&ENDING);
    let (mut result, mut ended) = (Ok(()), Vec::new());
    for (name, next) in workloads.visits()? {
        match custody::follow(agent, &name, &next) {
            Ok((Custody::Home, home)) => {
                let sent = send_logs(agent, workloads, (&name, &home), &Cancel::new());
                let sent = sent.and_then(|()| mail::send(agent, workloads, &name));
                result = result.and(sent.map(|()| ended.push((name, next))));
            }
            Ok(_) => {}
            Err(failure) => {
                tracing::debug!(%failure, name, "cannot tell whether a visitor is home")
            }
        }
    }
    match ended.is_empty() {
        true => result,
        false => workloads.end_visits(&ended).and(result),
    }
}

/// Sends what the visitor `name` has logged so far to its `home`.
pub(crate) fn send_logs(
    agent: &Agent,
    workloads: &Workloads,
    (name, home): (&str, &PeerAddress),
    cancel: &Cancel,
) -> io::Result<()> {
    let _sending = lock(&SENDING);
    let mut opened = None;
    let mut deliver = |chunk| {
        cancel.check()?;
        let connection = match &mut opened {
            Some(connection) => connection,
            None => opened.insert(peer::call(agent.transport.as_ref(), home, Purpose::Logs)?),
        };
        write_body(
            connection.as_mut(),
            &Lines(Some((agent.cluster.name(), chunk))),
        )?;
        read_body::<Answer<()>>(connection.as_mut())?
            .0
            .map_err(Failure::sanitized)
    };
    workloads.send_logs(name, |chunk| deliver(chunk).map_err(io::Error::other))?;
    opened.map_or(Ok(()), |mut connection| {
        write_body(connection.as_mut(), &Lines(None)).map_err(io::Error::other)
    })
}

/// Answers a call for [`Purpose::Logs`].
pub(crate) fn receive_logs(agent: &Agent, connection: &mut dyn Connection) -> Result<(), Failure> {
    while let Lines(Some((sender, chunk))) = read_body(connection)? {
        let workloads = workloads(agent).ok_or_else(|| io::ErrorKind::Unsupported.into());
        let appended = workloads.and_then(|workloads| workloads.receive_log(&sender, &chunk));
        write_body(
            connection,
            &Answer(appended.map_err(system_error("its home"))),
        )?;
    }
    Ok(())
}
