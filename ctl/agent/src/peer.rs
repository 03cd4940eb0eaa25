// SPDX-License-Identifier: GPL-2.0
//! Outgoing connections and requests to another host's agent.

use pmig_net::transport::buffers;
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
use pmig_proto::printable;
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
use pmig_proto::Wanted;
use pmig_proto::Welcome;
use pmig_state::compat::facts::HostFacts;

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
/// Size limit, in bytes, of the list of file blocks that the destination needs.
const MAX_WANTED: u64 = 256 * 1024 * 1024;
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
        Purpose::Copies(_)
        | Purpose::Pages(_)
        | Purpose::Stripes(_)
        | Purpose::Memory(_)
        | Purpose::Status
        | Purpose::Doubts
        | Purpose::Processes
        | Purpose::Recall(_)
        | Purpose::Tie(..)
        | Purpose::Direct(..)
        | Purpose::Query(_) => silence,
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

/// Builds the `Hello` of `agent`.
pub(crate) fn hello(agent: &Agent, purpose: Purpose, facts: Vec<u8>) -> Hello {
    Hello {
        agent: crate::VERSION.to_owned(),
        purpose,
        journal: agent.journal.id(),
        port: agent.port(),
        facts,
        revoked: agent.transport.revoked(),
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
        &hello(agent, Purpose::Query(query.migration), Vec::new()),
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
    })?;
    link.send_records(&survey.records)
}

/// Tells the source which blocks of the offered files are needed.
pub(crate) fn send_wanted(link: &Link, wanted: &[u8]) -> Result<(), Failure> {
    link.send(&Wanted {
        length: wanted.len() as u64,
    })?;
    link.send_records(wanted)
}

/// Receives the list of file blocks that the destination needs.
pub(crate) fn receive_wanted(agent: &Agent, link: &Link) -> Result<Vec<u8>, Failure> {
    let limit = agent.options.step_limit;
    let wanted: Wanted = link.receive(limit)?;
    link.receive_records(wanted.length, MAX_WANTED, limit)
}

/// Connects to an agent for a purpose that needs no local agent.
pub(crate) fn call(
    transport: &dyn Transport,
    address: &PeerAddress,
    purpose: Purpose,
) -> Result<Box<dyn Connection>, Failure> {
    let mut connection = transport.connect(address, CONNECT_LIMIT)?;
    let hello = Hello {
        agent: crate::VERSION.to_owned(),
        purpose,
        journal: JournalId(0),
        port: 0,
        facts: Vec::new(),
        revoked: transport.revoked(),
    };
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

/// A peer's host facts, and its obstacles to an offered process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inspection {
    /// Version of its agent.
    pub agent: String,
    /// Its encoded host facts.
    pub facts: Vec<u8>,
    /// Its obstacles to the process.
    pub obstacles: Vec<ObstacleReport>,
}

/// Queries the agent at `address` for its host facts, in answer to this host's `facts`.
pub fn facts_of(
    transport: &dyn Transport,
    address: &PeerAddress,
    facts: Vec<u8>,
) -> Result<Inspection, Failure> {
    inspect(transport, address, facts, None)
}

/// Queries the agent at `address` for its host facts and, given a `survey`, its obstacles to that process. `facts` are
/// this host's. Needs no local agent and changes nothing on either host.
pub(crate) fn inspect(
    transport: &dyn Transport,
    address: &PeerAddress,
    facts: Vec<u8>,
    survey: Option<&Survey>,
) -> Result<Inspection, Failure> {
    let mut connection = transport.connect(address, CONNECT_LIMIT)?;
    let hello = Hello {
        agent: crate::VERSION.to_owned(),
        purpose: Purpose::Inspect,
        journal: JournalId(0),
        port: 0,
        facts,
        revoked: transport.revoked(),
    };
    let options = LinkOptions::default();
    let welcome = greet(connection.as_mut(), &hello, options.silence)?;
    let link = Link::start(connection, options, Cancel::new())
        .map_err(pmig_proto::system_error("the connection"))?;
    let obstacles = match survey {
        Some(survey) => {
            send_offer(&link, survey)?;
            link.receive::<Obstacles>(REPLY_LIMIT)?
                .0
                .into_iter()
                .map(ObstacleReport::sanitized)
                .collect()
        }
        None => Vec::new(),
    };
    // Best effort: the peer sees the connection close anyway.
    let _ = link.send(&Abort(Failure::new(
        FailureCode::Cancelled,
        "inspection complete",
    )));
    Ok(Inspection {
        agent: printable(&welcome.agent),
        facts: welcome.facts,
        obstacles,
    })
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
        &hello(agent, purpose, Vec::new()),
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

/// Returns [`HostFacts::stages_memory`] of the peer with `facts`.
pub(crate) fn stages_memory(facts: &[u8]) -> bool {
    HostFacts::from_bytes(facts).is_ok_and(|facts| facts.stages_memory)
}
