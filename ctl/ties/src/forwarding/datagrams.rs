// SPDX-License-Identifier: GPL-2.0
//! Carries the datagrams of forwarded UDP ports between the agents. The new host answers each with a verdict, as it does a
//! connection, and sends the workload's replies as they come.

use crate::forwarding::protocol;
use crate::forwarding::protocol::Call;
use crate::forwarding::protocol::Verdict;
use crate::forwarding_table::Outlet;
use crate::forwarding_table::SharedOutlet;
use crate::forwarding_table::WorkloadId;
use crate::table::TieTable;
use pmig_net::transport::Connection;
use pmig_proto::read_body;
use pmig_proto::system_error;
use pmig_proto::write_body;
use pmig_proto::Answer;
use pmig_proto::Failure;
use pmig_resources::ties::forwarding::flows::Datagram;
use pmig_resources::ties::forwarding::flows::Flows;
use pmig_resources::ties::forwarding::port::Port;
use pmig_sys::sync::lock;
use serde::Deserialize;
use serde::Serialize;
use std::io;
use std::net::UdpSocket;
use std::sync::mpsc;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

/// How often the new host checks that it is still needed.
const INTERVAL: Duration = Duration::from_millis(200);
/// How long it may take for a verdict.
const ANSWER_LIMIT: Duration = Duration::from_secs(30);

/// What the new host sends.
#[derive(Serialize, Deserialize)]
enum Response {
    Verdict(Verdict),
    Reply(Datagram),
}

/// Answers [`Call::Datagrams`]. `absence` returns the verdict while the workload is not here.
pub(super) fn serve(
    connection: &mut dyn Connection,
    workload: &WorkloadId,
    absence: impl Fn() -> io::Result<Option<Verdict>>,
    is_needed: impl Fn() -> bool,
) -> Result<(), Failure> {
    let failed = system_error("forwarding");
    let target = workload.name.parse().map_err(io::Error::other);
    let mut flows = Flows::new(target.map_err(&failed)?);
    write_body(connection, &Answer(Ok(Verdict::Done)))?;
    while is_needed() {
        let (replies, is_called) = flows.wait(connection.socket(), INTERVAL).map_err(&failed)?;
        for reply in replies {
            write_body(connection, &Answer(Ok(Response::Reply(reply))))?;
        }
        if is_called {
            let Ok(Answer(Ok(datagram))) = read_body::<Answer<Datagram>>(connection) else {
                break;
            };
            let verdict = absence()
                .map_err(&failed)?
                .unwrap_or_else(|| Verdict::of(flows.deliver(&datagram)));
            write_body(connection, &Answer(Ok(Response::Verdict(verdict))))?;
        }
    }
    Ok(())
}

/// The old host's end.
pub(super) struct DatagramLink {
    connection: Box<dyn Connection>,
    verdicts: mpsc::Receiver<Verdict>,
    reader: thread::JoinHandle<()>,
}

impl DatagramLink {
    pub(super) fn start(
        mut connection: Box<dyn Connection>,
        table: Arc<TieTable>,
        outlet: SharedOutlet,
    ) -> io::Result<Self> {
        let record = lock(&outlet).record.clone();
        let call = Call::Datagrams(record.workload.clone());
        protocol::ask(connection.as_mut(), record.id, call)?;
        let mut input = connection.try_clone()?;
        input.set_read_timeout(None)?;
        let (sender, verdicts) = mpsc::channel();
        let read = move || {
            while let Ok(Answer(Ok(response))) = read_body::<Answer<Response>>(input.as_mut()) {
                match response {
                    // Fails only once the connection is shut down.
                    Response::Verdict(verdict) => drop(sender.send(verdict)),
                    Response::Reply(reply) => {
                        let sent = send_reply(&lock(&outlet), &reply);
                        if let Err(error) = sent {
                            record.report(
                                &table.failures,
                                format!("a UDP reply was dropped: {error}"),
                            );
                        }
                    }
                }
            }
        };
        let reader = thread::Builder::new().name("udp".into()).spawn(read)?;
        Ok(Self {
            connection,
            verdicts,
            reader,
        })
    }

    pub(super) fn is_lost(&self) -> bool {
        self.reader.is_finished()
    }

    /// After an error the link is useless, and the datagram may have been delivered.
    pub(super) fn offer(&mut self, datagram: &Datagram) -> io::Result<Verdict> {
        write_body(self.connection.as_mut(), &Answer(Ok(datagram.clone())))
            .map_err(io::Error::other)?;
        self.verdicts
            .recv_timeout(ANSWER_LIMIT)
            .map_err(|_| io::Error::other("that host has not confirmed it"))
    }
}

impl Drop for DatagramLink {
    fn drop(&mut self) {
        self.connection.shutdown();
    }
}

fn send_reply(outlet: &Outlet, reply: &Datagram) -> io::Result<()> {
    let [address, client] = reply.addresses;
    let port = Port::Udp { address };
    let listener = outlet
        .listeners
        .iter()
        .find(|listener| listener.port == port)
        .ok_or_else(|| io::Error::other(format!("{port} is no longer forwarded")))?;
    UdpSocket::from(listener.socket.try_clone()?)
        .send_to(&reply.payload, client)
        .map(drop)
}
