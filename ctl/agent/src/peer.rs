// SPDX-License-Identifier: GPL-2.0
//! Outgoing connections and requests to another host's agent.

use pmig_net::transport::buffers;
use pmig_proto::Accounts;
use pmig_proto::AccountsRequest;
use pmig_proto::Announcement;
use std::time::Duration;
use std::time::Instant;

use pmig_core::commit::Answer;
use pmig_net::cancel::Cancel;
use pmig_net::link::Link;
use pmig_net::link::LinkOptions;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::Connection;
use pmig_net::transport::Transport;
use pmig_net::trust::join::JoinReply;
use pmig_net::trust::join::JoinRequest;
use pmig_proto::read_body;
use pmig_proto::write_body;
use pmig_proto::Abort;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::Hello;
use pmig_proto::JournalId;
use pmig_proto::ObstacleReport;
use pmig_proto::Obstacles;
use pmig_proto::Offer;
use pmig_proto::Purpose;
use pmig_proto::Query;
use pmig_proto::StatusReport;
use pmig_proto::TimeReply;
use pmig_proto::TimeRequest;
use pmig_proto::Welcome;

use crate::agent::Agent;
use crate::api::Reply;
use crate::client::unexpected;
use crate::clock::realtime_ns;
use crate::survey::Survey;

/// The connect timeout.
pub(crate) const CONNECT_LIMIT: Duration = Duration::from_secs(5);
/// How long a live peer may take to reply, including its admission checks.
pub(crate) const REPLY_LIMIT: Duration = Duration::from_secs(60);
/// The timeout of a query. The peer may have to thaw the process first.
pub(crate) const ANSWER_LIMIT: Duration = Duration::from_secs(15);
/// Multiplies the silence timeout while a peer collects its host facts: it may have to probe restart blocks for a
/// freshly loaded module.
const FACTS_TIMEOUT_FACTOR: u32 = 3;
/// Size limit, in bytes, of the records that follow an [`Announcement`].
const MAX_ANNOUNCED: u64 = 256 * 1024 * 1024;
/// How many times the peer's clock is sampled at most. The sample with the shortest round trip is used.
const CLOCK_ROUNDS: usize = 8;

/// Sends `hello` and waits for the answer: at most `silence`, or longer if the peer has to collect its host facts.
pub(crate) fn greet(
    connection: &mut dyn Connection,
    hello: &Hello,
    silence: Duration,
) -> Result<Welcome, Failure> {
    let limit = match hello.purpose {
        Purpose::Migrate(_) | Purpose::Inspect | Purpose::Join => {
            silence.saturating_mul(FACTS_TIMEOUT_FACTOR)
        }
        _ => silence,
    };
    buffers::fit(connection.socket());
    connection
        .set_read_timeout(Some(limit))
        .map_err(pmig_proto::system_error("the connection"))?;
    connection
        .set_write_timeout(Some(silence))
        .map_err(pmig_proto::system_error("the connection"))?;
    write_body(connection, hello)?;
    Ok(read_body(connection)?)
}

/// Builds the `Hello` of `agent`, without host facts.
pub(crate) fn hello(agent: &Agent, purpose: Purpose) -> Hello {
    Hello {
        journal: agent.journal.id(),
        port: agent.port(),
        ..anonymous_hello(agent.transport.as_ref(), purpose)
    }
}

/// Builds the `Hello` of a caller that need not be an agent.
fn anonymous_hello(transport: &dyn Transport, purpose: Purpose) -> Hello {
    Hello {
        agent: crate::VERSION.to_owned(),
        purpose,
        journal: JournalId(0),
        port: 0,
        facts: Vec::new(),
        job: Vec::new(),
        revoked: transport.revoked(),
    }
}

/// Queries the agent at `address` about a migration. Returns its answer and the connection.
pub(crate) fn query(
    agent: &Agent,
    address: &PeerAddress,
    query: &Query,
) -> Result<(Answer, Box<dyn Connection>), Failure> {
    let mut connection = agent.transport.connect(address, CONNECT_LIMIT)?;
    greet(
        connection.as_mut(),
        &hello(agent, Purpose::Query(query.migration)),
        agent.options.link.silence,
    )?;
    connection
        .set_read_timeout(Some(ANSWER_LIMIT))
        .map_err(pmig_proto::system_error("the connection"))?;
    write_body(connection.as_mut(), query)?;
    let answer = read_body(connection.as_mut())?;
    Ok((answer, connection))
}

/// Measures the peer's real-time clock minus this host's, nanoseconds, as NTP does.
pub(crate) fn clock_offset_ns(link: &Link) -> Result<i64, Failure> {
    let mut best = None;
    for _ in 0..CLOCK_ROUNDS {
        let begin = Instant::now();
        let here = realtime_ns();
        link.send(&TimeRequest)?;
        let there: TimeReply = link.receive(REPLY_LIMIT)?;
        let round = begin.elapsed();
        let middle = here.saturating_add(i64::try_from(round.as_nanos() / 2).unwrap_or(i64::MAX));
        let offset = there.realtime_ns.saturating_sub(middle);
        // Two samples that agree are near the link's latency.
        let is_steady = best.is_some_and(|(quickest, _)| round.abs_diff(quickest) < round / 4);
        if best.is_none_or(|(quickest, _)| round < quickest) {
            best = Some((round, offset));
        }
        if is_steady {
            break;
        }
    }
    best.map(|(_, offset)| offset)
        .ok_or_else(|| Failure::new(FailureCode::ProtocolError, "no time from the peer"))
}

/// Sends the survey of a process to the peer.
pub(crate) fn send_offer(link: &Link, survey: &Survey) -> Result<(), Failure> {
    let length = survey.records.len() as u64;
    link.send(&Offer {
        pid: survey.pid,
        length,
        memory_bytes: survey.memory_bytes,
        user: survey.user.clone(),
        ports: survey.ports.clone(),
    })?;
    link.send_records(&survey.records)
}

/// Sends `records` after a `T` that announces them.
pub(crate) fn send_announced<T: Announcement>(link: &Link, records: &[u8]) -> Result<(), Failure> {
    link.send(&T::new(records.len() as u64))?;
    link.send_records(records)
}

/// Receives a `T`, and returns the records that it announces.
pub(crate) fn receive_announced<T: Announcement>(
    agent: &Agent,
    link: &Link,
) -> Result<Vec<u8>, Failure> {
    let limit = agent.options.step_limit;
    link.receive_records(link.receive::<T>(limit)?.length(), MAX_ANNOUNCED, limit)
}

/// Returns the peer's encoded accounts, unless it withholds them.  The peer must be waiting for an offer.
pub(crate) fn accounts(link: &Link) -> Result<Option<Vec<u8>>, Failure> {
    link.send(&AccountsRequest)?;
    Ok(link.receive::<Accounts>(REPLY_LIMIT)?.0)
}

/// Connects to an agent for a purpose that needs no local agent.
pub(crate) fn call(
    transport: &dyn Transport,
    address: &PeerAddress,
    purpose: Purpose,
) -> Result<Box<dyn Connection>, Failure> {
    let mut connection = transport.connect(address, CONNECT_LIMIT)?;
    let hello = anonymous_hello(transport, purpose);
    let welcome = greet(connection.as_mut(), &hello, LinkOptions::default().silence)?;
    transport.learn(&welcome.revoked);
    Ok(connection)
}

/// Sends the certificate revocation list to the agent at `address`.
pub fn tell(transport: &dyn Transport, address: &PeerAddress) -> Result<(), Failure> {
    call(transport, address, Purpose::Inspect).map(drop)
}

/// Returns the status of the agent at `address`.
pub fn status_of(
    transport: &dyn Transport,
    address: &PeerAddress,
) -> Result<StatusReport, Failure> {
    match read_body(call(transport, address, Purpose::Status)?.as_mut())? {
        Reply::Status(report) => Ok(report),
        other => Err(unexpected(other).sanitized()),
    }
}

/// Requests a certificate from the agent at `address`.
pub fn request_certificate(
    transport: &dyn Transport,
    address: &PeerAddress,
    wanted: &JoinRequest,
) -> Result<JoinReply, Failure> {
    let mut connection = call(transport, address, Purpose::Join)?;
    write_body(connection.as_mut(), wanted)?;
    Ok(read_body(connection.as_mut())?)
}

/// A connection on which a peer is asked about itself. It needs no local agent, and changes nothing on either host.
#[derive(Debug)]
pub struct Inspection {
    pub(crate) link: Link,
    /// The peer's encoded host facts.
    pub facts: Vec<u8>,
}

impl Inspection {
    /// Connects to the agent at `address`. `facts` are this host's.
    pub fn begin(
        transport: &dyn Transport,
        address: &PeerAddress,
        facts: Vec<u8>,
    ) -> Result<Self, Failure> {
        let mut connection = transport.connect(address, CONNECT_LIMIT)?;
        let hello = Hello {
            facts,
            ..anonymous_hello(transport, Purpose::Inspect)
        };
        let options = LinkOptions::default();
        let facts = greet(connection.as_mut(), &hello, options.silence)?.facts;
        let link = Link::start(connection, options, Cancel::new())
            .map_err(pmig_proto::system_error("the connection"))?;
        Ok(Self { link, facts })
    }

    /// Returns the peer's encoded accounts, unless it withholds them.
    pub fn accounts(&self) -> Result<Option<Vec<u8>>, Failure> {
        accounts(&self.link)
    }

    /// Returns the peer's obstacles to the surveyed processes.
    pub(crate) fn offer(self, survey: &Survey) -> Result<Vec<ObstacleReport>, Failure> {
        send_offer(&self.link, survey)?;
        Ok(self.link.receive::<Obstacles>(REPLY_LIMIT)?.0)
    }
}

impl Drop for Inspection {
    fn drop(&mut self) {
        // Best effort: the peer sees the connection close anyway.
        let _ = self.link.send(&Abort(Failure::new(
            FailureCode::Cancelled,
            "inspection complete",
        )));
    }
}

/// Opens another connection to the peer of a migration.
pub(crate) fn connect_for(
    agent: &Agent,
    address: &PeerAddress,
    purpose: Purpose,
    cancel: &Cancel,
) -> Result<Box<dyn Connection>, Failure> {
    let mut pages = agent.transport.connect(address, CONNECT_LIMIT)?;
    let lost = pmig_proto::system_error("the page connection");
    let _guard = cancel.guard(pages.as_ref()).map_err(&lost)?;
    greet(
        pages.as_mut(),
        &hello(agent, purpose),
        agent.options.link.silence,
    )?;
    leave_to_control_link(agent, pages.as_ref())?;
    Ok(pages)
}

/// Lets the module block on a data connection for as long as the control link takes the peer for alive.
pub(crate) fn leave_to_control_link(agent: &Agent, data: &dyn Connection) -> Result<(), Failure> {
    data.wait_for_ever()
        .and_then(|()| data.keep_alive_for(agent.options.link.silence))
        .map_err(pmig_proto::system_error("the page connection"))
}
