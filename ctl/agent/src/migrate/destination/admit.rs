// SPDX-License-Identifier: GPL-2.0
//! The destination's `negotiate` and `admit` phases, and inspections, which end after them.

use crate::agent::Agent;
use crate::clock::realtime_ns;
use crate::config::PeerPolicy;
use crate::migrate::container_image;
use crate::migrate::data;
use crate::migrate::destination::Admitted;
use crate::migrate::destination::DestinationRun;
use crate::migrate::destination::STEP_LIMIT;
use crate::migrate::private_copies;
use crate::policy;
use crate::policy::max_records;
use crate::policy::Allowance;
use crate::risks;
use crate::siblings::MAX_MEMBERS;
use crate::survey::Survey;
use pmig_core::obstacle::unit::PID_PUBLISHED;
use pmig_core::phase::Phase;
use pmig_host::found::Found;
use pmig_image::homefs::HomefsImage;
use pmig_net::cancel::Cancel;
use pmig_net::link::Link;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::Connection;
use pmig_proto::listed;
use pmig_proto::Abort;
use pmig_proto::Accounts;
use pmig_proto::Failure;
use pmig_proto::Frame;
use pmig_proto::Hello;
use pmig_proto::ObstacleReport;
use pmig_proto::Obstacles;
use pmig_proto::Offer;
use pmig_resources::accounts::table;
use pmig_resources::codec::tree::TreeCodec;
use std::time::Duration;

use pmig_proto::Role;
use pmig_proto::Side;
use pmig_proto::TimeReply;
use pmig_proto::TimeRequest;
use pmig_resources::container;
use pmig_resources::homefs;
use pmig_state::authz::selection::tree_of;
use pmig_wire::message::MessageKind;
use std::thread;
use std::time::Instant;

/// Answers an inspection: reports this host's obstacles to an offered process.
pub(crate) fn inspect(
    agent: &Agent,
    connection: Box<dyn Connection>,
    hello: &Hello,
) -> Result<(), Failure> {
    let peer = connection.identity();
    let source = PeerAddress {
        host: connection.peer(),
        port: hello.port,
    };
    let link = Link::start(connection, agent.options.link, Cancel::new())
        .map_err(pmig_proto::system_error("the connection"))?;
    let look = || {
        let mut obstacles = agent.machine.compare(&hello.facts, Role::Destination)?;
        let policy = agent.options.config.read()?.peer(&peer);
        let (_, survey) = receive_offer(
            &link,
            &policy,
            survey_limit(&policy).min(agent.options.step_limit),
        )?;
        policy::ensure_permitted(&policy)?;
        agent.options.cordon.ensure_lifted()?;
        obstacles.extend(judge(agent, &policy, &survey, &source)?.1);
        link.send(&Obstacles(listed(obstacles)))
    };
    let result = look().map_err(|failure: Failure| failure.on(Side::Destination));
    if let Err(failure) = &result {
        let _ = link.send(&Abort(failure.clone()));
    }
    // The peer closes the connection once it has read the answer.
    let _ = link.receive::<Abort>(STEP_LIMIT);
    result
}

/// Returns the limits that apply to the offered processes, and this host's obstacles to them.
fn judge(
    agent: &Agent,
    policy: &PeerPolicy,
    survey: &Survey,
    source: &PeerAddress,
) -> Result<(Allowance, Vec<ObstacleReport>), Failure> {
    let (allowance, mut all) = Allowance::choose(policy, survey, Some(&source.host))?;
    let is_allowed = !all.iter().any(ObstacleReport::refuses);
    // The check creates their mounts and network namespaces on trial. Skip it for a peer that may not send them.
    if !is_allowed && policy.users.is_some() {
        return Ok((allowance, all));
    }
    let narrowed = match allowance.unprivileged {
        Some(_) => without_served_directories(survey, &mut all)?,
        None => None,
    };
    let (found, unreachable) = thread::scope(|scope| {
        let call = || pmig_ties::service::home_unreachable(agent, &survey.records, source);
        let call = is_allowed.then(|| scope.spawn(call));
        let found = agent.machine.receive(narrowed.as_ref().unwrap_or(survey));
        (
            found,
            call.map(|call| {
                call.join()
                    .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            }),
        )
    });
    all.extend(found?);
    if !all.iter().any(ObstacleReport::refuses) {
        all.extend(unreachable.flatten());
    }
    Ok((allowance, all))
}

/// Returns whether the peer may act as root here.
fn is_unrestricted(policy: &PeerPolicy) -> bool {
    policy::ensure_permitted(policy).is_ok() && policy.users.is_none()
}

/// Returns how long the source may take for a survey. That of root walks all data, while its heartbeats still count.
fn survey_limit(policy: &PeerPolicy) -> Duration {
    match is_unrestricted(policy) {
        true => Duration::MAX,
        false => STEP_LIMIT,
    }
}

/// Receives the first offer and its records.
fn receive_offer(
    link: &Link,
    policy: &PeerPolicy,
    limit: Duration,
) -> Result<(Offer, Survey), Failure> {
    take_offer(link, &receive_after_queries(link, policy, limit)?, policy)
}

/// Answers requests for the time and the accounts, and returns the first other message.
fn receive_after_queries(
    link: &Link,
    policy: &PeerPolicy,
    limit: Duration,
) -> Result<Frame, Failure> {
    let begin = Instant::now();
    loop {
        let frame = link.receive_frame(limit.saturating_sub(begin.elapsed()))?;
        match frame.kind {
            MessageKind::TimeRequest => {
                frame.parse::<TimeRequest>()?;
                link.send(&TimeReply {
                    realtime_ns: realtime_ns(),
                })?;
            }
            MessageKind::AccountsRequest if is_unrestricted(policy) => link.send(&Accounts(
                table::encode().map_err(pmig_proto::system_error("the accounts"))?,
            ))?,
            MessageKind::AccountsRequest => link.send(&Accounts(None))?,
            _ => return Ok(frame),
        }
    }
}

/// Parses an offer and receives its records.
fn take_offer(link: &Link, frame: &Frame, policy: &PeerPolicy) -> Result<(Offer, Survey), Failure> {
    let offer: Offer = frame.parse()?;
    let records = link.receive_records(offer.length, max_records(policy), STEP_LIMIT)?;
    let survey = Survey {
        pid: offer.pid,
        records,
        memory_bytes: offer.memory_bytes,
        user: offer.user.clone(),
        ports: offer.ports.clone(),
        ..Survey::default()
    };
    Ok((offer, survey))
}

impl DestinationRun<'_> {
    pub(super) fn negotiate(&mut self) -> Result<Survey, Failure> {
        let (agent, link, migration) = (self.agent, self.link, self.migration);
        self.phases.run(Phase::Negotiate, |_| {
            let (offer, survey) = receive_offer(link, self.policy, survey_limit(self.policy))?;
            let registry = &agent.registry;
            registry.wait_for_rollback(Role::Destination, offer.pid);
            registry.set_pid(migration, Role::Destination, offer.pid);
            Ok(survey)
        })
    }

    /// Reports the obstacles, then waits for the first message of `prepare` or a new offer. Returns `None` if the source aborts, which needs
    /// no reply.
    pub(super) fn admit(
        &mut self,
        mut survey: Survey,
        differences: &[ObstacleReport],
    ) -> Result<Option<Admitted>, Failure> {
        let (agent, link, policy) = (self.agent, self.link, self.policy);
        self.phases.run(Phase::Admit, |_| loop {
            let mut obstacles = differences.to_vec();
            let (allowance, found) = judge(agent, policy, &survey, &self.peer)?;
            obstacles.extend(found);
            obstacles.dedup();
            let obstacles = listed(obstacles);

            link.send(&Obstacles(obstacles.clone()))?;
            // The source has its engine export a container meanwhile, and waits for the rest of its group.
            let members = data::workload_of(&survey)?
                .map_or(0, |workload| workload.group.len().min(MAX_MEMBERS));
            let limit = match container::codec::among(&survey.records) {
                _ if members != 0 && policy.users.is_none() => {
                    agent.options.step_limit.saturating_mul(members as u32)
                }
                Some(_) => agent.options.step_limit,
                None => survey_limit(policy),
            };
            let frame = receive_after_queries(link, policy, limit)?;
            match frame.kind {
                MessageKind::Abort => return Ok(None),
                MessageKind::Offer => (_, survey) = take_offer(link, &frame, policy)?,
                _ if obstacles.iter().any(ObstacleReport::refuses) => {
                    return Err(Failure::not_movable(obstacles))
                }
                _ => {
                    return Ok(Some(Admitted {
                        survey,
                        allowance,
                        first: frame,
                        has_private_copies: private_copies::are_needed(&obstacles),
                        lacks_image: container_image::is_needed(&obstacles),
                        may_lose_pid: risks::has(&obstacles, &PID_PUBLISHED),
                    }))
                }
            }
        })
    }
}

/// Returns a survey without its served directories, for a user who may not mount them. Adds the `notes` on that.
fn without_served_directories(
    survey: &Survey,
    notes: &mut Vec<ObstacleReport>,
) -> Result<Option<Survey>, Failure> {
    if HomefsImage::among(&survey.records).is_none_or(|image| image.view.is_some()) {
        return Ok(None);
    }
    let mut tree = tree_of(&survey.records)?;
    let found = homefs::restore::decide(&mut tree, false, true);
    notes.extend(found.iter().map(Found::report));
    Ok(Some(Survey {
        records: tree.to_records(),
        ..survey.clone()
    }))
}
