// SPDX-License-Identifier: GPL-2.0
//! Incoming connections from other agents: authenticates the caller and dispatches by purpose.

use crate::commit::custody;
use crate::commit::mail;
use crate::commit::switchover;
use crate::commit::visits;
use crate::config::PeerPolicy;
use crate::way_back;
use pmig_net::transport::buffers;
use pmig_ties::calls;
use pmig_ties::direct;
use pmig_ties::forwarding::inlet;
use std::io;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::thread;
use std::time::Duration;
use std::time::Instant;

use pmig_core::commit::Answer;
use pmig_net::cancel::Cancel;
use pmig_net::transport::Caller;
use pmig_net::transport::Connection;
use pmig_net::transport::Listener;
use pmig_net::trust::join::JoinRequest;
use pmig_proto::read_body;
use pmig_proto::write_body;
use pmig_proto::Abort;
use pmig_proto::Asker;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::Hello;
use pmig_proto::MigrationId;
use pmig_proto::Purpose;
use pmig_proto::Query;
use pmig_proto::Released;
use pmig_proto::Role;
use pmig_proto::Side;
use pmig_proto::StatusReport;
use pmig_proto::Welcome;

use crate::agent::Agent;
use crate::api::Reply;
use crate::cluster::processes;
use crate::commit::ownership;
use crate::commit::resolution;
use crate::migrate::data::conflicts;
use crate::migrate::destination;
use crate::migrate_order;
use crate::peer;
use crate::policy;
use crate::reboot::spare;
use crate::recall;
use crate::registry::Channel;
use crate::residents::JobInfo;

/// The pause after a possibly transient accept error, such as `EMFILE`.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Returns how often a listening thread checks whether the agent has stopped, if it last had a client at `used`.
pub(crate) fn accept_limit(used: Instant) -> Duration {
    (used.elapsed() / 10).clamp(Duration::from_millis(200), Duration::from_secs(1))
}

/// Accepts connections until the agent stops.
pub(crate) fn serve(agent: &Arc<Agent>, listener: &dyn Listener) -> io::Result<()> {
    let open = Arc::new(AtomicUsize::new(0));
    let mut used = Instant::now();
    while !agent.is_ended() {
        let mut connection = match listener.accept(accept_limit(used)) {
            Ok(Some(connection)) => connection,
            Ok(None) => continue,
            Err(_) if agent.is_ended() => break,
            Err(error) if error.kind() == io::ErrorKind::NotConnected => return Err(error),
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                thread::sleep(ACCEPT_PAUSE);
                continue;
            }
        };
        used = Instant::now();
        let slot = Slot::take(&open);
        if slot.number > agent.options.max_connections {
            refuse(connection, agent.options.max_connections);
            continue;
        }
        let agent = agent.clone();
        let spawned = thread::Builder::new().name("peer".into()).spawn(move || {
            let _slot = slot;
            let peer = connection.peer();
            let caller = agent.transport.accept(&mut connection);
            if let Err(failure) = caller.and_then(|caller| answer(&agent, connection, caller)) {
                tracing::info!(peer, code = failure.code.name(), %failure, "a connection ended");
            }
        });
        if let Err(error) = spawned {
            tracing::warn!(%error, "cannot spawn a thread for a connection");
            thread::sleep(ACCEPT_PAUSE);
        }
    }
    Ok(())
}

/// Counts a connection until dropped.
struct Slot {
    open: Arc<AtomicUsize>,
    number: usize,
}

impl Slot {
    fn take(open: &Arc<AtomicUsize>) -> Self {
        let number = open.fetch_add(1, Ordering::Relaxed).saturating_add(1);
        Self {
            open: open.clone(),
            number,
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.open.fetch_sub(1, Ordering::Relaxed);
    }
}

fn refuse(mut connection: Box<dyn Connection>, limit: usize) {
    tracing::warn!(peer = connection.peer(), limit, "too many connections");
    // Never block on a rejected caller.
    let _ = connection.set_write_timeout(Some(Duration::from_millis(100)));
    let message = format!("the agent already serves {limit} connections");
    turn_away(
        connection.as_mut(),
        Failure::new(FailureCode::Busy, message),
    );
}

/// Reads the `Hello` and serves its purpose.
pub(crate) fn answer(
    agent: &Agent,
    mut connection: Box<dyn Connection>,
    caller: Caller,
) -> Result<(), Failure> {
    let silence = agent.options.link.silence;
    connection
        .set_read_timeout(Some(silence))
        .map_err(pmig_proto::system_error("the connection"))?;
    connection
        .set_write_timeout(Some(silence))
        .map_err(pmig_proto::system_error("the connection"))?;
    let hello = read_body::<Hello>(connection.as_mut()).map_err(Failure::from);
    // Whatever protocol the caller speaks, the header of the reply tells it this agent's version.
    let hello = hello
        .and_then(|hello| authorize(agent, connection.as_ref(), &caller, &hello).map(|()| hello))
        .map_err(|failure| turn_away(connection.as_mut(), failure))?;
    match hello.purpose {
        Purpose::Migrate(migration) => receive_migration(agent, connection, &hello, migration),
        Purpose::Copies(migration) => deliver(agent, connection, migration, Channel::Copies),
        Purpose::Pages(migration) => deliver(agent, connection, migration, Channel::Pages),
        Purpose::Stripes(migration) => deliver(agent, connection, migration, Channel::Stripes),
        Purpose::Memory(migration) => deliver(agent, connection, migration, Channel::Memory),
        Purpose::Inspect => {
            welcome_with(agent, connection.as_mut(), agent.machine.facts()?)?;
            destination::admit::inspect(agent, connection, &hello)
        }
        Purpose::Join => admit(agent, welcome(agent, connection)?.as_mut(), &caller),
        Purpose::Ownership => ownership::answer(agent, welcome(agent, connection)?.as_mut()),
        Purpose::Custody => custody::answer(agent, welcome(agent, connection)?.as_mut()),
        Purpose::Changes => conflicts::answer(agent, welcome(agent, connection)?.as_mut()),
        Purpose::Mail => mail::receive(agent, welcome(agent, connection)?.as_mut()),
        Purpose::Twin => spare::answer(agent, welcome(agent, connection)?.as_mut()),
        Purpose::Logs => visits::receive_logs(agent, welcome(agent, connection)?.as_mut()),
        Purpose::Query(migration) => settle(agent, welcome(agent, connection)?, migration),
        Purpose::Recall => recall::owner::answer(agent, welcome(agent, connection)?),
        Purpose::Forwarding => inlet::answer(agent, welcome(agent, connection)?),
        Purpose::Migration => migrate_order::answer(agent, welcome(agent, connection)?),
        Purpose::WayBack | Purpose::CallBack => {
            way_back::call_back(agent, welcome(agent, connection)?.as_mut())
        }
        Purpose::Tie(migration, epoch) => {
            calls::answer(agent, welcome(agent, connection)?, migration, epoch)
        }
        Purpose::Direct(migration, epoch) => direct::answer(
            agent,
            welcome(agent, connection)?.as_ref(),
            migration,
            epoch,
        ),
        Purpose::RecallVisitor(export) => {
            recall::visitors::answer(agent, export, welcome(agent, connection)?.as_mut())
        }
        Purpose::Status => {
            let status = status_for(agent, &connection.identity());
            let reply = status.map_or_else(Reply::Failed, Reply::Status);
            Ok(write_body(welcome(agent, connection)?.as_mut(), &reply)?)
        }
        Purpose::Doubts => {
            resolution::ask_caller(agent, hello.journal, welcome(agent, connection)?.as_mut());
            Ok(())
        }
        Purpose::Processes => {
            let mut connection = welcome(agent, connection)?;
            let all = policy_for(agent, &connection.identity())
                .map(|policy| processes::of_host(agent, policy.users.as_deref()));
            Ok(write_body(connection.as_mut(), &pmig_proto::Answer(all))?)
        }
    }
}

/// Fails unless `caller` may call for the purpose of its `hello`.
fn authorize(
    agent: &Agent,
    connection: &dyn Connection,
    caller: &Caller,
    hello: &Hello,
) -> Result<(), Failure> {
    let purpose = hello.purpose;
    tracing::debug!(
        peer = connection.peer(),
        agent = hello.agent,
        ?purpose,
        "hello"
    );
    if *caller == Caller::Stranger {
        let text = "this host only talks to members of its cluster: see `pmigctl trust join`";
        return match purpose {
            Purpose::Join => Ok(()),
            _ => Err(Failure::new(FailureCode::NotEncrypted, text)),
        };
    }
    agent.transport.learn(&hello.revoked);
    buffers::fit(connection.socket());
    // The queries would reveal the IDs of other nodes' migrations to a cluster member.
    if purpose == Purpose::Doubts && *caller != Caller::Anybody {
        let text = "cluster members are queried on their own port";
        return Err(Failure::new(FailureCode::ProtocolError, text));
    }
    let config = &agent.options.config;
    if purpose.needs_root() && config.read()?.peer(&connection.identity()).users.is_some() {
        let text = "that host restricts this one to users";
        return Err(Failure::new(FailureCode::Forbidden, text));
    }
    Ok(())
}

/// Tells the caller of `failure`, if it still listens, and hangs up.
fn turn_away(connection: &mut dyn Connection, failure: Failure) -> Failure {
    let _ = write_body(connection, &Abort(failure.clone()));
    connection.shutdown();
    failure
}

/// Returns the policy for `peer`, unless that may send nothing.
fn policy_for(agent: &Agent, peer: &str) -> Result<PeerPolicy, Failure> {
    let policy = agent.options.config.read()?.peer(peer);
    policy::ensure_permitted(&policy).map(|()| policy)
}

/// Returns the status, without what `peer` may not know.
fn status_for(agent: &Agent, peer: &str) -> Result<StatusReport, Failure> {
    policy_for(agent, peer)?;
    let mut report = agent.status()?;
    report.sessions.clear();
    // A migration ID is a capability: it lets a peer send pages for the migration and claim that it is committed.
    let active = report.active.iter_mut().map(|one| &mut one.migration);
    let in_doubt = report.in_doubt.iter_mut().map(|one| &mut one.migration);
    active
        .chain(in_doubt)
        .for_each(|name| *name = MigrationId::HIDDEN);
    Ok(report)
}

fn welcome(
    agent: &Agent,
    mut connection: Box<dyn Connection>,
) -> Result<Box<dyn Connection>, Failure> {
    welcome_with(agent, connection.as_mut(), Vec::new()).map(|()| connection)
}

fn welcome_with(
    agent: &Agent,
    connection: &mut dyn Connection,
    facts: Vec<u8>,
) -> Result<(), Failure> {
    let agent_version = crate::VERSION.to_owned();
    Ok(write_body(
        connection,
        &Welcome {
            agent: agent_version,
            journal: agent.journal.id(),
            facts,
            revoked: agent.transport.revoked(),
        },
    )?)
}

/// Answers a request to join the cluster.
fn admit(agent: &Agent, connection: &mut dyn Connection, caller: &Caller) -> Result<(), Failure> {
    let wanted: JoinRequest = read_body(connection)?;
    match agent.transport.admit(&wanted, caller) {
        Ok(reply) => {
            tracing::info!(node = wanted.name, "issued a certificate to a node");
            Ok(write_body(connection, &reply)?)
        }
        Err(failure) => {
            let _ = write_body(connection, &Abort(failure.clone()));
            Err(failure)
        }
    }
}

fn receive_migration(
    agent: &Agent,
    mut connection: Box<dyn Connection>,
    hello: &Hello,
    migration: MigrationId,
) -> Result<(), Failure> {
    let cancel = Cancel::new();
    let mut begin = || {
        let (name, peer) = (connection.identity(), connection.peer());
        let policy = agent.options.config.read()?.peer(&name);
        let permit = agent.arrivals.permit(&name, migration, policy)?;
        let mut info = JobInfo::decode(&hello.job)?;
        let is_recall_check =
            std::mem::take(&mut info.is_recall_check) && permit.policy.users.is_none();
        // A restricted peer cannot have this agent pass its processes on.
        info.is_balanced &= permit.policy.users.is_none();
        agent.cluster.residents.expect(migration, info);
        agent.cluster.met(&peer, hello.port);
        let active = agent.registry.begin_counted(
            (migration, Role::Destination),
            0,
            peer,
            cancel.clone(),
            permit.policy.users.is_none(),
        )?;
        // Checked after registering: a drain sets the cordon first, and then waits for the registered migrations.
        if !is_recall_check {
            agent.options.cordon.ensure_lifted()?;
        }
        let facts = agent.machine.facts()?;
        welcome_with(agent, connection.as_mut(), facts).map(|()| (active, permit))
    };
    match begin().map_err(|failure| failure.on(Side::Destination)) {
        Ok((active, permit)) => {
            let policy = &permit.policy;
            destination::receive_migration(
                agent, connection, hello, migration, cancel, &active, policy,
            )
        }
        Err(failure) => Err(turn_away(connection.as_mut(), failure)),
    }
}

/// Hands a data connection to its migration, or to that migration's post-copy.
fn deliver(
    agent: &Agent,
    mut connection: Box<dyn Connection>,
    migration: MigrationId,
    carries: Channel,
) -> Result<(), Failure> {
    let is_known = agent.registry.is_active(migration, Role::Destination)
        || carries == Channel::Memory && agent.postcopy_table.has(migration);
    if !is_known {
        let failure = Failure::new(
            FailureCode::ProtocolError,
            "there is no such migration here",
        );
        let _ = write_body(connection.as_mut(), &Abort(failure.clone()));
        return Err(failure);
    }
    let connection = welcome(agent, connection)?;
    peer::leave_to_control_link(agent, connection.as_ref())?;
    let rest = match carries {
        Channel::Copies | Channel::Pages | Channel::Stripes => Some(connection),
        Channel::Memory => agent.postcopy_table.connect(migration, connection),
    };
    rest.map_or(Ok(()), |connection| {
        agent.registry.deliver(migration, connection, carries)
    })
}

/// Answers a query about the outcome of a migration.
fn settle(
    agent: &Agent,
    mut connection: Box<dyn Connection>,
    migration: MigrationId,
) -> Result<(), Failure> {
    let query: Query = read_body(connection.as_mut())?;
    if query.migration != migration {
        return Err(Failure::new(
            FailureCode::ProtocolError,
            "the query is about another migration than the hello",
        ));
    }
    let answer = match resolution::answer(agent, &query) {
        Ok(answer) => answer,
        Err(failure) => {
            let _ = write_body(connection.as_mut(), &Abort(failure.clone()));
            return Err(failure);
        }
    };
    write_body(connection.as_mut(), &answer)?;
    if query.asker == Asker::Source && answer == Answer::Running {
        // The source kills its copy now and sends `Released`.
        if read_body::<Released>(connection.as_mut()).is_ok() {
            switchover::release(agent, migration)?;
        }
    }
    Ok(())
}
