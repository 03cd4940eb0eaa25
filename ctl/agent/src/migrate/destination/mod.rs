// SPDX-License-Identifier: GPL-2.0
//! The destination's side of a migration, from the handshake to the `Released` message.

pub(crate) mod admit;
mod decision;
mod receive;

use crate::agent::Agent;
use crate::config::PeerPolicy;
use crate::history::HistoryRecord;
use crate::machine::Destination;
use crate::migrate::causes::reason_or;
use crate::migrate::data::arrival::DataArrival;
use crate::migrate::page_link::PageLink;
use crate::migrate::phases::Phases;
use crate::policy::Allowance;
use crate::registry::ActiveGuard;
use crate::shared::doubt::Doubt;
use crate::survey::Survey;
use pmig_net::cancel::Cancel;
use pmig_net::link::Link;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::Connection;
use pmig_proto::Abort;
use pmig_proto::Failure;
use pmig_proto::Frame;
use pmig_proto::Hello;
use pmig_proto::MigrationId;
use pmig_proto::Prepare;
use pmig_proto::Prepared;

use pmig_proto::Ready;
use pmig_proto::Role;
use pmig_proto::Side;
use std::time::Duration;

/// How long the source may take between two steps that need no real work.
const STEP_LIMIT: Duration = Duration::from_secs(60);

/// Receives a migration on `connection`, after the handshake.
pub(crate) fn receive_migration(
    agent: &Agent,
    connection: Box<dyn Connection>,
    hello: &Hello,
    migration: MigrationId,
    cancel: Cancel,
    active: &ActiveGuard<'_>,
    policy: &PeerPolicy,
) -> Result<(), Failure> {
    let peer = PeerAddress {
        host: connection.peer(),
        port: hello.port,
    };
    let identity = connection.identity();
    let span = tracing::info_span!("migration", %migration, role = "destination", peer = %peer);
    let _entered = span.enter();
    let mut phases = Phases::new(agent, Role::Destination, migration, cancel.clone(), &|_| {});
    phases.set_connection(connection.as_ref())?;
    let link = Link::start(connection, agent.options.link, cancel.clone())
        .map_err(pmig_proto::system_error("the connection"))?;
    // It is rolled back after the source has been told, and before the link closes.
    let mut data = DataArrival::default();
    let result = DestinationRun {
        agent,
        link: &link,
        hello,
        peer,
        identity,
        migration,
        cancel,
        active,
        policy,
        phases,
        retained: None,
        data: &mut data,
    }
    .run()
    .map_err(|failure| failure.on(Side::Destination));
    if let Err(failure) = &result {
        abort(agent, &link, failure);
    }
    result
}

/// Sends the source the reason for aborting, if the link is still up.
fn abort(agent: &Agent, link: &Link, failure: &Failure) {
    if !agent.is_ended() {
        let _ = link.send(&Abort(failure.clone()));
    }
}

/// The destination's side of one migration. Each phase returns what the next ones need.
struct DestinationRun<'a> {
    agent: &'a Agent,
    link: &'a Link,
    hello: &'a Hello,
    peer: PeerAddress,
    /// See [`Connection::identity`].
    identity: String,
    migration: MigrationId,
    cancel: Cancel,
    active: &'a ActiveGuard<'a>,
    policy: &'a PeerPolicy,
    phases: Phases<'a>,
    /// The page streams of a failed `prepare`. Their end must not reach the source before the cause.
    retained: Option<PageLink>,
    data: &'a mut DataArrival,
}

/// An offer that this host has accepted, and the source has taken up.
struct Admitted {
    survey: Survey,
    allowance: Allowance,
    /// The first message of `prepare`.
    first: Frame,
    has_private_copies: bool,
    lacks_image: bool,
    may_lose_pid: bool,
}

/// This host is ready for memory.
struct Preparation {
    vessel: Box<dyn Destination>,
    request: Prepare,
    answer: Prepared,
    /// The page streams, if pre-copy has had a head start on them.
    pages: Option<PageLink>,
}

impl DestinationRun<'_> {
    fn run(mut self) -> Result<(), Failure> {
        // First, because the comparison includes the clocks.
        let machine = &self.agent.machine;
        let differences = machine.compare(&self.hello.facts, Role::Destination)?;
        let survey = self.negotiate()?;
        let Some(admitted) = self.admit(survey, &differences)? else {
            return Ok(());
        };
        let survey = &admitted.survey;
        let ready = self.build(&admitted).inspect_err(|failure| {
            self.agent.remember(
                HistoryRecord {
                    migration: Some(self.migration),
                    failure: Some(failure.code),
                    ..HistoryRecord::now(survey.pid, &self.source_name(), Role::Destination)
                },
                Vec::from_iter(survey.workload_name()),
                None,
            );
        })?;
        self.decide(ready, survey.workload_name())
    }

    /// Returns the source's node name, or else its address.
    fn source_name(&self) -> String {
        self.link.node().unwrap_or_else(|| self.peer.host.clone())
    }

    /// Runs the phases between admission and commit.
    fn build(&mut self, admitted: &Admitted) -> Result<(Doubt, Ready), Failure> {
        let mut held = None;
        let Preparation {
            vessel,
            request,
            answer,
            pages,
        } = match self.prepare(admitted, &mut held) {
            Err(failure) if held.is_some() => return Err(self.abort_first(failure)),
            prepared => prepared?,
        };
        self.journaled(admitted.survey.pid, |run| {
            let vessel = held.insert(vessel).as_mut();
            let pages = run.precopy(vessel, pages, request.streams, answer)?;
            let captured = run.freeze()?;
            run.capture(vessel, &captured, admitted)?;
            let postcopy = run.transfer(vessel, pages)?;
            run.rebuild(&mut held, postcopy)
        })
    }

    /// Aborts before the vessel is torn down, which may take seconds: the processes stay frozen until the source is told.
    fn abort_first(&self, failure: Failure) -> Failure {
        abort(self.agent, self.link, &failure);
        // The source answers with its own reason if it had one.
        reason_or(&self.cancel, failure)
    }
}
