// SPDX-License-Identifier: GPL-2.0
//! Carries the mail that `sendmail` takes on this host to a mail server that has left it.

use crate::agent::Agent;
use crate::commit::custody;
use crate::commit::switchover::repeat;
use crate::commit::switchover::workloads;
use crate::peer;
use pmig_host::logs::Log;
use pmig_net::transport::Connection;
use pmig_proto::read_body;
use pmig_proto::system_error;
use pmig_proto::write_body;
use pmig_proto::Answer;
use pmig_proto::Body;
use pmig_proto::Failure;
use pmig_proto::Purpose;
use pmig_switchover::Rival;
use pmig_switchover::Workloads;
use pmig_sys::sync::lock;
use pmig_wire::message::MessageKind;
use serde::Deserialize;
use serde::Serialize;
use std::fs::File;
use std::io;
use std::io::Read;
use std::io::Write;
use std::sync::Arc;
use std::sync::Mutex;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(10);
/// It fits into a message between agents.
const CHUNK_BYTES: u64 = 512 << 10;

/// Two senders would repeat each other's mail.
static SENDING: Mutex<()> = Mutex::new(());

/// Announces a file for a maildrop. Its [`Chunk`]s follow, and are answered once it is on disk.
#[derive(Debug, Serialize, Deserialize)]
struct Envelope {
    name: String,
    lineage: String,
    file: Log,
}

impl Body for Envelope {
    const KIND: MessageKind = MessageKind::Request;
}

/// The last one is empty.
#[derive(Debug, Serialize, Deserialize)]
struct Chunk(Vec<u8>);

impl Body for Chunk {
    const KIND: MessageKind = MessageKind::Request;
}

/// Starts the thread that passes mail on.
pub(crate) fn watch(agent: &Arc<Agent>) -> io::Result<()> {
    repeat(agent, ("mail", INTERVAL), |agent, workloads| {
        let mut result = Ok(());
        for (workload, _) in workloads.absent()? {
            result = result.and(send(agent, workloads, &workload.name));
        }
        result
    })
}

/// Sends the mail that waits here for the absent workload `name`.
pub(super) fn send(agent: &Agent, workloads: &Workloads, name: &str) -> io::Result<()> {
    let _sending = lock(&SENDING);
    let deliver = |next: &Rival, file: Log, content: File| -> Result<(), Failure> {
        let (_, owner) = custody::follow(agent, name, next)?;
        let mut connection = peer::call(agent.transport.as_ref(), &owner, Purpose::Mail)?;
        let (name, lineage) = (name.to_owned(), next.lineage.clone());
        write_body(
            connection.as_mut(),
            &Envelope {
                name,
                lineage,
                file,
            },
        )?;
        loop {
            let mut chunk = Chunk(Vec::new());
            let read = (&content).take(CHUNK_BYTES).read_to_end(&mut chunk.0);
            let count = read.map_err(system_error("the maildrop"))?;
            write_body(connection.as_mut(), &chunk)?;
            if count == 0 {
                let answer = read_body::<Answer<()>>(connection.as_mut())?;
                return answer.0.map_err(Failure::sanitized);
            }
        }
    };
    workloads.send_mail(name, |next, file, content| {
        deliver(next, file, content)
            .map_err(|failure| io::Error::other(format!("mail for {name} waits here: {failure}")))
    })
}

/// Answers a call for [`Purpose::Mail`].
pub(crate) fn receive(agent: &Agent, connection: &mut dyn Connection) -> Result<(), Failure> {
    let Envelope {
        name,
        lineage,
        file,
    } = read_body(connection)?;
    let fill = |content: &mut File| loop {
        match read_body(connection).map_err(io::Error::other)? {
            Chunk(bytes) if bytes.is_empty() => return Ok(()),
            Chunk(bytes) => content.write_all(&bytes)?,
        }
    };
    let workloads = workloads(agent).ok_or_else(|| io::ErrorKind::Unsupported.into());
    let stored = workloads.and_then(|all| all.receive_mail((&name, &lineage), &file, fill));
    let answer = Answer(stored.map_err(system_error("its maildrop")));
    Ok(write_body(connection, &answer)?)
}
