// SPDX-License-Identifier: GPL-2.0
//! The new host's end: answers the calls of the old one.

use crate::agent::Agent;
use crate::forwarding::datagrams;
use crate::forwarding::forwarder::Forwarder;
use crate::forwarding::protocol::Call;
use crate::forwarding::protocol::Verdict;
use crate::forwarding_table::standby::StandbyGuard;
use crate::forwarding_table::Inlet;
use crate::forwarding_table::WorkloadId;
use crate::table::TieTable;
use pmig_host::workload::Workload;
use pmig_net::transport::Connection;
use pmig_proto::read_body;
use pmig_proto::system_error;
use pmig_proto::write_body;
use pmig_proto::Answer;
use pmig_proto::Failure;
use pmig_proto::MigrationId;
use pmig_proto::Role;
use pmig_relay::spec::ChannelId;
use pmig_relay::spec::ChannelSpec;
use pmig_relay::spec::Endpoint;
use pmig_relay::spec::Forwarded;
use pmig_resources::ties::forwarding::delivery::Client;
use pmig_resources::ties::forwarding::delivery::ClientGroup;
use pmig_resources::ties::forwarding::delivery::Delivery;
use pmig_switchover::Workloads;
use pmig_sys::sync::lock;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::time::Duration;

/// How long a connection is kept without a call.
const IDLE_LIMIT: Duration = Duration::from_secs(300);

/// Serves a connection of [`pmig_proto::Purpose::Forwarding`], whose caller may act as root here.
pub fn answer(agent: &dyn Agent, connection: Box<dyn Connection>) -> Result<(), Failure> {
    let state = agent.ties().zip(agent.workloads());
    let (table, workloads) =
        state.ok_or_else(|| system_error("forwarding")(io::ErrorKind::Unsupported.into()))?;
    serve(&table, &workloads, connection, || !agent.is_ended())
}

pub(super) fn serve(
    table: &TieTable,
    workloads: &Workloads,
    mut connection: Box<dyn Connection>,
    is_needed: impl Fn() -> bool,
) -> Result<(), Failure> {
    let failed = system_error("forwarding");
    connection
        .set_read_timeout(Some(IDLE_LIMIT))
        .map_err(&failed)?;
    let mut caller = Caller {
        table,
        workloads,
        peer: connection.peer(),
        session: None,
        standby: None,
    };
    // The caller hangs up when it is done, and repeats a call that is not answered.
    while let Ok(Answer(Ok((id, call)))) = read_body(connection.as_mut()) {
        if !is_needed() {
            break;
        }
        if let Call::Datagrams(workload) = &call {
            let absence = || absence(workloads, workload);
            return datagrams::serve(connection.as_mut(), workload, absence, &is_needed);
        }
        let is_link = matches!(call, Call::Link);
        let verdict = caller.answer(id, call).map_err(&failed);
        // Pre-copy may take hours. TCP keepalive notices a source that has gone.
        let limit = caller.standby.is_none().then_some(IDLE_LIMIT);
        connection.set_read_timeout(limit).map_err(&failed)?;
        let is_done = matches!(verdict, Ok(Verdict::Done));
        write_body(connection.as_mut(), &Answer(verdict))?;
        if let Some((inlet, forwarder, _)) = caller.session.as_ref().filter(|_| is_link && is_done)
        {
            table.forwardings.count_link(id, 1);
            let carried = forwarder.link(connection, &is_needed, |text| report(table, inlet, text));
            table.forwardings.count_link(id, -1);
            return carried.map_err(failed);
        }
    }
    Ok(())
}

pub(super) fn report(table: &TieTable, inlet: &Inlet, text: &str) {
    let text = format!(
        "forwarding from {} to {}: {text}",
        inlet.peer, inlet.workload.name
    );
    table
        .failures
        .report(inlet.session, inlet.forwarder.pid, &text);
}

/// Starts the forwarder of a session. If it has `connections`, they come with a migration that may yet be aborted.
pub(super) fn start(
    table: &TieTable,
    session: MigrationId,
    workload: WorkloadId,
    peer: String,
    connections: &[(Forwarded, OwnedFd)],
) -> io::Result<()> {
    let forwarder = Forwarder::start(table, session, false)?;
    let inlet = Inlet {
        session,
        workload,
        peer,
        forwarder: forwarder.process.clone(),
        is_active: connections.is_empty(),
        links: 0,
    };
    let all = connections
        .iter()
        .map(|(connection, socket)| (connection.clone(), socket.as_fd()));
    let started = forwarder
        .relay(all)
        .and_then(|()| table.forwardings.save_inlet(inlet));
    started.or_else(|error| forwarder.sever().and(Err(error)))
}

/// Resets the connections of a session, and forgets it.
pub(super) fn end(table: &TieTable, inlet: &Inlet) -> io::Result<()> {
    Forwarder::open(&inlet.forwarder)?.map_or(Ok(()), |forwarder| forwarder.sever())?;
    table.forwardings.remove_inlet(inlet.session);
    Ok(())
}

/// Returns the connections that other hosts forward to `workload`, or `None` if no host does.
pub fn connections_of(
    table: &TieTable,
    workload: &WorkloadId,
) -> io::Result<Option<Vec<Endpoint>>> {
    let mut inlets = table.forwardings.inlets();
    inlets.retain(|inlet| inlet.workload == *workload);
    if inlets.is_empty() {
        return Ok(None);
    }
    pmig_sys::setns::outside(|| {
        let mut all = Vec::new();
        for inlet in &inlets {
            if let Some(forwarder) = Forwarder::open(&inlet.forwarder)? {
                all.extend(forwarder.inventory()?.endpoints);
            }
        }
        Ok(Some(all))
    })
}

/// Returns the answer for the clients of `wanted`, if that is not on this host.
fn absence(workloads: &Workloads, wanted: &WorkloadId) -> io::Result<Option<Verdict>> {
    let is_wanted = |found: Option<Workload>| {
        found.is_some_and(|workload| WorkloadId::from(&workload) == *wanted)
    };
    // The first is cheaper, and is asked for each client and datagram.
    if is_wanted(workloads.resident(&wanted.name)?) || is_wanted(workloads.arrived(&wanted.name)?) {
        return Ok(None);
    }
    // While it arrives, the record is that of its last departure.
    let may_arrive = workloads
        .unsettled()?
        .iter()
        .any(|(_, role)| *role == Role::Destination);
    Ok(Some(
        match workloads.next_address(&wanted.name, &wanted.lineage)? {
            Some(address) if !may_arrive => Verdict::Moved(address),
            _ => Verdict::Later("it is not there".to_owned()),
        },
    ))
}

struct Caller<'a> {
    table: &'a TieTable,
    workloads: &'a Workloads,
    peer: String,
    /// That of its last call.
    session: Option<(Inlet, Forwarder, Delivery)>,
    /// Until its next call.
    standby: Option<StandbyGuard>,
}

impl Caller<'_> {
    fn answer(&mut self, id: MigrationId, call: Call) -> io::Result<Verdict> {
        let (standbys, standby) = (&self.table.forwardings.standbys, self.standby.take());
        match (call, self.table.forwardings.inlet(id)) {
            (Call::Standby, _) => {
                let standby = standbys.of(id);
                if lock(&standby).forwarder.is_none() {
                    let forwarder = Forwarder::spawn()?;
                    lock(&standby).forwarder = Some(forwarder);
                }
                standbys.insert(id, self.standby.insert(standby));
            }
            (Call::Start(workload), None) => {
                // Such a session does not have the ID of its migration.
                standby
                    .iter()
                    .for_each(|standby| standbys.insert(id, standby));
                start(self.table, id, workload, self.peer.clone(), &[])?
            }
            (_, None) => return Ok(Verdict::Unknown),
            (Call::End, Some(inlet)) => end(self.table, &inlet)?,
            (_, Some(inlet)) if !self.enter(&inlet)? => return Ok(Verdict::Unknown),
            (Call::Open(channel, client, group), _) => {
                return self.open(channel, &client, group.as_ref())
            }
            (Call::Start(_) | Call::Link | Call::Datagrams(_), _) => {}
        }
        Ok(Verdict::Done)
    }

    /// Returns whether the forwarder of `inlet` runs.
    fn enter(&mut self, inlet: &Inlet) -> io::Result<bool> {
        self.session.take_if(|(last, forwarder, _)| {
            last.session != inlet.session || forwarder.wait(Duration::ZERO)
        });
        if self.session.is_none() {
            let target = inlet.workload.name.parse().map_err(io::Error::other)?;
            let delivery = Delivery::new(target, self.peer.parse().ok());
            self.session = Forwarder::open(&inlet.forwarder)?
                .map(|forwarder| (inlet.clone(), forwarder, delivery));
        }
        Ok(self.session.is_some())
    }

    fn open(
        &mut self,
        id: ChannelId,
        client: &Client,
        group: Option<&ClientGroup>,
    ) -> io::Result<Verdict> {
        let Some((inlet, forwarder, delivery)) = &mut self.session else {
            return Ok(Verdict::Unknown);
        };
        if let Some(verdict) = absence(self.workloads, &inlet.workload)? {
            return Ok(verdict);
        }
        let relay = |endpoint: Endpoint, socket: OwnedFd| {
            let connection = Forwarded::from_peer(ChannelSpec {
                id,
                endpoint,
                is_shared: false,
            });
            forwarder.relay([(connection, socket.as_fd())])
        };
        let connected = client
            .renumbered(group)
            .and_then(|client| delivery.connect(&client, relay));
        Ok(Verdict::of(connected))
    }
}
