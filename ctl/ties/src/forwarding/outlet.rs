// SPDX-License-Identifier: GPL-2.0
//! The old host's end: one thread keeps the ports of a workload bound, and another offers their clients to the new host.

use crate::agent::Agent;
use crate::forwarding::datagrams::DatagramLink;
use crate::forwarding::forwarder::Forwarder;
use crate::forwarding::ports::PortKeeper;
use crate::forwarding::protocol;
use crate::forwarding::protocol::Call;
use crate::forwarding::protocol::Verdict;
use crate::forwarding_table::listener::Incoming;
use crate::forwarding_table::listener::Waiting;
use crate::forwarding_table::Outlet;
use crate::forwarding_table::OutletRecord;
use crate::forwarding_table::Session;
use crate::forwarding_table::SharedOutlet;
use crate::table::TieTable;
use pmig_discovery::Openings;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::Connection;
use pmig_proto::MigrationId;
use pmig_relay::mailbox::Order;
use pmig_relay::spec::ChannelId;
use pmig_relay::spec::ChannelSpec;
use pmig_relay::spec::Endpoint;
use pmig_relay::spec::Forwarded;
use pmig_resources::ties::forwarding::delivery::user_name;
use pmig_resources::ties::forwarding::delivery::Client;
use pmig_resources::ties::forwarding::delivery::ClientGroup;
use pmig_resources::ties::forwarding::flows::Datagram;
use pmig_resources::ties::forwarding::port::Port;
use pmig_runtime::systemd::manager;
use pmig_switchover::Workloads;
use pmig_sys::atomic_file::Durability;
use pmig_sys::sync::lock;
use std::io;
use std::mem;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

/// How often a thread checks that it is still needed, and offers a client again.
const INTERVAL: Duration = Duration::from_millis(200);
/// The longest pause between attempts to reach the new host while no client waits.
const MAX_PAUSE: Duration = Duration::from_secs(3);
/// How long a client waits for a workload that is moving or restarting.
const CLIENT_LIMIT: Duration = Duration::from_secs(30);
/// Channel IDs from here on are those of passed files.
const MAX_CHANNEL: ChannelId = 1 << 30;
/// More IDs than an earlier agent may have offered in vain.
const ID_MARGIN: ChannelId = 1 << 16;

type Connect = dyn Fn(&PeerAddress) -> io::Result<Box<dyn Connection>> + Send + Sync;

/// What the threads of the outlets need of the agent.
pub(super) struct Host {
    pub(super) table: Arc<TieTable>,
    pub(super) workloads: Workloads,
    pub(super) connect: Box<Connect>,
    pub(super) is_ended: Box<dyn Fn() -> bool + Send + Sync>,
}

impl Host {
    /// Returns a connection for a session of `outlet`: one of its standby, or else a new one.
    fn call(&self, outlet: &OutletRecord) -> io::Result<Box<dyn Connection>> {
        let standby = self.table.forwardings.standbys.of(outlet.id);
        let ready = lock(&standby).take_connection();
        ready.map_or_else(|| (self.connect)(&outlet.destination), Ok)
    }
}

/// Serves the outlets until the agent stops.
pub(crate) fn serve(agent: &Arc<dyn Agent>) {
    let Some((table, workloads)) = agent.ties().zip(agent.workloads()) else {
        return;
    };
    // A port may have been freed while no agent ran. The keepers of the others open them again at once.
    if let Err(error) = Openings::close_all() {
        tracing::error!(%error, "cannot delete the firewall rules of an earlier agent");
    }
    let (caller, agent) = (agent.clone(), agent.clone());
    serve_on(&Arc::new(Host {
        table,
        workloads,
        connect: Box::new(move |address| protocol::connect(caller.as_ref(), address)),
        is_ended: Box::new(move || agent.is_ended()),
    }));
}

pub(super) fn serve_on(host: &Arc<Host>) {
    let forwardings = &host.table.forwardings;
    thread::scope(|scope| {
        while !(host.is_ended)() {
            for shared in forwardings.outlets() {
                let mut outlet = lock(&shared);
                if outlet.record.plan.is_some() || outlet.is_served {
                    continue;
                }
                let (shared, record) = (shared.clone(), outlet.record.clone());
                let spawned = thread::Builder::new()
                    .name("ports".into())
                    .spawn_scoped(scope, move || keep_ports(host, &shared, record));
                outlet.is_served = spawned
                    .inspect_err(|error| outlet.record.report(&host.table.failures, error))
                    .is_ok();
            }
            forwardings.wait(if forwardings.outlets().is_empty() {
                MAX_PAUSE
            } else {
                INTERVAL
            });
        }
        if !forwardings.outlets().is_empty()
            && is_shutting_down()
            && let Err(error) = forwardings.note_shutdown()
        {
            tracing::warn!(%error, "the next boot will report this shutdown as a relay failure");
        }
    });
}

/// Without an answer from systemd, the end of the forwarding counts as unplanned, and is reported.
fn is_shutting_down() -> bool {
    matches!(manager::is_shutting_down(), Ok(true))
}

/// Never waits for the other host, so that the ports are given up in time.
fn keep_ports(host: &Arc<Host>, outlet: &SharedOutlet, record: OutletRecord) {
    let dispatcher = Dispatcher {
        host: host.clone(),
        outlet: outlet.clone(),
        record: record.clone(),
        control: None,
        datagrams: None,
        forwarder: None,
        last_id: 0,
        is_retired: false,
    };
    let dispatcher = match thread::Builder::new()
        .name("forward".into())
        .spawn(move || dispatcher.run())
    {
        Ok(dispatcher) => dispatcher,
        Err(error) => {
            lock(outlet).is_served = false;
            return record.report(&host.table.failures, error);
        }
    };
    let mut keeper = PortKeeper::new(&host.table, &host.workloads, outlet);
    while !(host.is_ended)() && !dispatcher.is_finished() {
        match keeper.step() {
            Ok(true) => dispatcher.thread().unpark(),
            Ok(false) => {}
            Err(error) => {
                record.report(&host.table.failures, error);
                thread::sleep(INTERVAL);
            }
        }
    }
    if let Err(error) = keeper.finish() {
        record.report(&host.table.failures, error);
    }
    if !lock(outlet).listeners.is_empty() {
        tracing::warn!(
            workload = record.workload.name,
            "new clients are refused until the agent runs again"
        );
    }
    // A shutdown resets the connections at both ends.
    let session = lock(outlet).record.session.clone();
    if let Some(session) = session.filter(|_| is_shutting_down()) {
        let end = || {
            if let Some(forwarder) = session
                .forwarder
                .as_ref()
                .map_or(Ok(None), Forwarder::open)?
            {
                forwarder.sever()?;
            }
            protocol::ask(
                (host.connect)(&record.destination)?.as_mut(),
                session.id,
                Call::End,
            )
        };
        if let Err(error) = end() {
            tracing::warn!(%error, "the forwarded connections stay open on the other host until this one is back");
        }
    }
}

/// Keeps `forwarder` linked to its counterpart.
fn keep_linked(host: &Host, outlet: &SharedOutlet, session: MigrationId, forwarder: &Forwarder) {
    let record = lock(outlet).record.clone();
    let report = |text: &str| record.report(&host.table.failures, text);
    let mut pause = Duration::ZERO;
    while !(host.is_ended)() && !forwarder.wait(pause) {
        let link = || {
            let mut connection = host.call(&record)?;
            if protocol::ask(connection.as_mut(), session, Call::Link)? == Verdict::Done {
                lock(outlet).is_unreachable = false;
                return forwarder.link(connection, || !(host.is_ended)(), report);
            }
            if !forwarder.inventory()?.endpoints.is_empty() {
                report("its forwarder there has ended, so the connections are reset");
            }
            forwarder.sever()
        };
        pause = match link() {
            Ok(()) => INTERVAL,
            Err(error) => {
                if !mem::replace(&mut lock(outlet).is_unreachable, true) {
                    tracing::warn!(workload = record.workload.name, %error, "forwarded connections wait for their host");
                }
                (pause + INTERVAL).min(MAX_PAUSE)
            }
        };
    }
}

/// Offers the waiting clients of an outlet to the new host.
struct Dispatcher {
    host: Arc<Host>,
    outlet: SharedOutlet,
    /// For the fields that never change.
    record: OutletRecord,
    control: Option<Box<dyn Connection>>,
    datagrams: Option<DatagramLink>,
    /// That of the record's session, once it has a link thread.
    forwarder: Option<(MigrationId, Arc<Forwarder>)>,
    last_id: ChannelId,
    is_retired: bool,
}

impl Dispatcher {
    fn run(mut self) {
        while !(self.host.is_ended)() {
            let followed = self.follow_session();
            self.dispatch();
            let outlet = lock(&self.outlet);
            if outlet.record.ports.is_empty()
                && outlet.listeners.is_empty()
                && outlet.waiting.is_empty()
            {
                if outlet.record.session.is_none() {
                    return self.host.table.forwardings.remove_outlet(self.record.id);
                }
                if let Some((_, forwarder)) = self.forwarder.as_ref().filter(|_| !self.is_retired) {
                    self.is_retired = forwarder.order(&Order::Retire).is_ok();
                }
            }
            drop(outlet);
            if let Err(error) = &followed {
                tracing::debug!(%error, "cannot resume or end a forwarding session; will retry");
            }
            thread::park_timeout(followed.map_or(MAX_PAUSE, |()| INTERVAL));
        }
    }

    fn ask(&mut self, session: MigrationId, call: Call) -> io::Result<Verdict> {
        let control = self
            .control
            .take()
            .map_or_else(|| self.host.call(&self.record), Ok);
        lock(&self.outlet).is_unreachable = control.is_err();
        let mut control = control?;
        let verdict = protocol::ask(control.as_mut(), session, call)?;
        self.control = Some(control);
        Ok(verdict)
    }

    fn set_session(&self, session: Option<Session>) -> io::Result<()> {
        let mut outlet = lock(&self.outlet);
        outlet.record.session = session;
        self.host
            .table
            .forwardings
            .save_outlet(&outlet.record, Durability::Full)
    }

    /// Links the forwarder of the recorded session. If that has ended, ends the session.
    fn follow_session(&mut self) -> io::Result<()> {
        if let Some((_, ended)) = self
            .forwarder
            .take_if(|(_, forwarder)| forwarder.wait(Duration::ZERO))
            && !ended.has_finished()
            && !is_shutting_down()
        {
            self.record.report(
                &self.host.table.failures,
                "the forwarder has crashed, and its connections have ended",
            );
        }
        let session = lock(&self.outlet).record.session.clone();
        let Some(Session { id, forwarder }) = session.filter(|_| self.forwarder.is_none()) else {
            return Ok(());
        };
        let Some(forwarder) = forwarder
            .as_ref()
            .map_or(Ok(None), Forwarder::open)?
            .map(Arc::new)
        else {
            self.ask(id, Call::End)?;
            return self.set_session(None);
        };
        self.last_id = forwarder.inventory()?.last_id + ID_MARGIN;
        let (host, outlet, linked) = (self.host.clone(), self.outlet.clone(), forwarder.clone());
        thread::Builder::new()
            .name("tie".into())
            .spawn(move || keep_linked(&host, &outlet, id, &linked))?;
        self.forwarder = Some((id, forwarder));
        Ok(())
    }

    /// Returns the session, which it starts if there is none.
    fn session(&mut self) -> io::Result<(MigrationId, Arc<Forwarder>)> {
        self.follow_session()?;
        if self.forwarder.is_none() {
            let id = MigrationId::random().map_err(io::Error::other)?;
            // If the rest fails, the other host is told to end it.
            lock(&self.outlet).record.session = Some(Session {
                id,
                forwarder: None,
            });
            self.ask(id, Call::Start(self.record.workload.clone()))?;
            let forwarder = Some(Forwarder::start(&self.host.table, self.record.id, true)?.process);
            self.set_session(Some(Session { id, forwarder }))?;
            self.follow_session()?;
        }
        self.forwarder
            .clone()
            .ok_or_else(|| io::Error::other("the forwarder has ended"))
    }

    /// Offers each waiting client once.
    fn dispatch(&mut self) {
        // One failure stands for all clients of a port.
        let mut failures: Vec<(Port, String)> = Vec::new();
        let count = lock(&self.outlet).waiting.len();
        for _ in 0..count {
            let Some(client) = lock(&self.outlet).waiting.pop_front() else {
                return;
            };
            let verdict = match failures.iter().find(|(port, _)| *port == client.port) {
                Some((_, reason)) => Verdict::Later(reason.clone()),
                None => self
                    .offer(&client)
                    .unwrap_or_else(|error| Verdict::Later(error.to_string())),
            };
            let may_wait =
                client.since.elapsed() < CLIENT_LIMIT && !matches!(verdict, Verdict::Refused(_));
            let reason = match verdict {
                Verdict::Done => continue,
                Verdict::Moved(address) => match self.successor(&address) {
                    Ok(successor) if may_wait => return self.hand_over(successor, client),
                    _ => format!("it has gone to {address}"),
                },
                Verdict::Unknown => "its forwarder there has ended".to_owned(),
                Verdict::Later(reason) | Verdict::Refused(reason) => reason,
            };
            if may_wait {
                failures.push((client.port.clone(), reason));
                lock(&self.outlet).waiting.push_back(client);
            } else {
                self.record.report(
                    &self.host.table.failures,
                    format!("{}: {reason}", client.reject()),
                );
            }
        }
    }

    /// Nothing of the client is read unless this succeeds, so it may be repeated.
    fn offer(&mut self, waiting: &Waiting) -> io::Result<Verdict> {
        let (endpoint, socket) = match &waiting.incoming {
            Incoming::Connection(endpoint, socket) => (endpoint, socket),
            Incoming::Datagram(datagram) => return self.offer_datagram(datagram),
        };
        let (session, forwarder) = self.session()?;
        self.last_id = (self.last_id + 1) % MAX_CHANNEL;
        let (user, sender) = match (endpoint, &waiting.port) {
            (Endpoint::Unix { peer_ids, .. }, Port::Unix { access, .. }) => (
                user_name(peer_ids[0])?,
                access.first().map(|file| [file.uid, file.gid]),
            ),
            _ => (None, None),
        };
        let client = Client {
            port: waiting.port.clone(),
            endpoint: endpoint.clone(),
            user,
        };
        let group = match endpoint {
            Endpoint::Unix { peer_ids, .. } => Some(ClientGroup::of(peer_ids[1])?),
            _ => None,
        };
        let verdict = self.ask(session, Call::Open(self.last_id, client, group))?;
        if verdict == Verdict::Done {
            let spec = ChannelSpec {
                id: self.last_id,
                endpoint: endpoint.clone(),
                is_shared: false,
            };
            forwarder.relay([(Forwarded { spec, sender }, socket.as_fd())])?;
        }
        Ok(verdict)
    }

    fn offer_datagram(&mut self, datagram: &Datagram) -> io::Result<Verdict> {
        let mut link = match self.datagrams.take().filter(|link| !link.is_lost()) {
            Some(link) => link,
            None => {
                let connection = (self.host.connect)(&self.record.destination);
                lock(&self.outlet).is_unreachable = connection.is_err();
                DatagramLink::start(connection?, self.host.table.clone(), self.outlet.clone())?
            }
        };
        let verdict = link.offer(datagram);
        self.datagrams = verdict.is_ok().then_some(link);
        // Another offer might deliver it twice.
        Ok(verdict.unwrap_or_else(|error| Verdict::Refused(error.to_string())))
    }

    /// Returns an outlet without ports for the host that the workload has moved on to.
    fn successor(&self, address: &str) -> io::Result<Outlet> {
        Ok(Outlet::from(OutletRecord {
            id: MigrationId::random().map_err(io::Error::other)?,
            destination: PeerAddress::parse(address, self.record.destination.port)
                .map_err(io::Error::other)?,
            ports: Vec::new(),
            session: None,
            ..self.record.clone()
        }))
    }

    /// Keeps only the established connections.
    fn hand_over(&self, mut successor: Outlet, client: Waiting) {
        // Two hosts that name each other must not keep this one busy.
        thread::sleep(INTERVAL);
        let mut outlet = lock(&self.outlet);
        outlet.waiting.push_front(client);
        // The migration that has borrowed the listeners must find them.
        if outlet.lent_to.is_none() {
            successor.waiting = mem::take(&mut outlet.waiting);
            successor.listeners = mem::take(&mut outlet.listeners);
            successor.record.ports = mem::take(&mut outlet.record.ports);
            self.host.table.forwardings.add_outlet(successor);
        }
    }
}
