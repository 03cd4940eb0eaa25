// SPDX-License-Identifier: GPL-2.0
//! The source's `negotiate` and `admit` phases.

use crate::agent::Agent;
use crate::host::common::first_pid;
use crate::migrate::container_image;
use crate::migrate::private_copies;
use crate::migrate::source::Admitted;
use crate::migrate::source::Peer;
use crate::migrate::source::SourceRun;
use crate::options::for_size;
use crate::peer;
use crate::plan::Plan;
use crate::remedies;
use crate::renumbering::Renumbering;
use crate::retry::Retries;
use crate::retry::Step;
use crate::risks;
use crate::survey::Survey;
use crate::way_back;
use pmig_core::obstacle::destination;
use pmig_core::obstacle::selection;
use pmig_core::obstacle::source;
use pmig_core::phase::Phase;
use pmig_files::digests;
use pmig_host::found::Found;
use pmig_net::link::Link;
use pmig_net::transport::Connection;
use pmig_proto::listed;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::Hello;
use pmig_proto::ObstacleReport;
use pmig_proto::Obstacles;
use pmig_proto::Purpose;
use pmig_proto::Role;
use std::net::IpAddr;
use std::net::TcpStream;

/// The obstacles of processes that are never migrated.
const PROTECTED: [&str; 4] = [
    selection::KERNEL_THREAD.code,
    selection::INIT.code,
    selection::PMIG_ITSELF.code,
    selection::MIGRATED.code,
];

impl SourceRun<'_> {
    /// Greets the destination and measures the clock offset. Returns it, and the plan for it.
    pub(super) fn negotiate(&mut self, plan: &Plan) -> Result<(Peer, Plan), Failure> {
        let (agent, cancel, address) = (self.agent, self.cancel, &self.address);
        self.phases.run(Phase::Negotiate, |phases| {
            agent.machine.require(&plan.request.target)?;
            // It may take longer than the destination would wait.
            agent
                .postcopy_table
                .finish(agent, first_pid(&plan.request.target)?, cancel)?;
            let lost = pmig_proto::system_error("the connection");
            let hello = Hello {
                facts: agent.machine.facts()?,
                job: plan.job.encode().map_err(&lost)?,
                port: if address.is_by_ssh() { 0 } else { agent.port() },
                ..peer::hello(agent, Purpose::Migrate(self.migration))
            };
            let mut connection = agent.transport.connect(address, peer::CONNECT_LIMIT)?;
            phases.set_connection(connection.as_ref())?;
            let guard = cancel.guard(connection.as_ref()).map_err(&lost)?;
            let welcome = peer::greet(connection.as_mut(), &hello, agent.options.link.silence)
                .map_err(|failure| cancel.check().err().unwrap_or(failure))?;
            drop(guard);
            agent.transport.learn(&welcome.revoked);
            let differences = agent.machine.compare(&welcome.facts, Role::Source)?;
            let local_address = local_address(connection.as_ref());
            let link = Link::start(connection, agent.options.link, cancel.clone()).map_err(lost)?;
            let plan = Plan {
                destination: Some(address.clone()),
                redirects_vdso: agent.machine.has_other_vdso(&welcome.facts)?,
                ..plan.clone()
            };
            let peer = Peer {
                clock_offset_ns: peer::clock_offset_ns(&link)?,
                link,
                welcome,
                differences,
                local_address,
            };
            Ok((peer, plan))
        })
    }

    /// Surveys the processes, collects the obstacles of both sides, and fails on any refusal.
    pub(super) fn admit(&mut self, peer: &Peer, plan: Plan) -> Result<Admitted, Failure> {
        let (agent, link) = (self.agent, &peer.link);
        self.phases.run(Phase::Admit, |_| {
            let mut archives_root = false;
            let mut survey = self
                .group
                .survey(|| survey_target(agent, &plan, archives_root))?;
            agent
                .registry
                .set_pid(self.migration, Role::Source, survey.pid);
            let mut retries = Retries::of(Step::Offer);
            loop {
                let mut ours = survey.obstacles.clone();
                // The destination could not parse the records of an odd survey either.
                let ends_admission = |obstacle: &ObstacleReport| {
                    obstacle.refuses()
                        && (survey.is_odd || PROTECTED.contains(&obstacle.code.as_str()))
                };
                if ours.iter().any(ends_admission) {
                    return Err(refusal("moved", ours));
                }
                plan.ensure_flags_apply(&survey)?;
                ours.extend_from_slice(&peer.differences);
                ours.extend(
                    peer.local_address
                        .and_then(|address| agent_address_obstacle(&ours, address)),
                );
                ours.extend(agent.machine.fit(&peer.welcome.facts, &survey.records)?);
                ours.extend(way_back::obstacles(agent, &plan, link, &survey)?);
                let renumbering = Renumbering::of(&survey, &plan, link)?;
                peer::send_offer(link, &*renumbering.offer(&survey)?)?;
                // Its checks read up to a gigabyte for each item of data.
                let limit = for_size(
                    agent.options.step_limit,
                    survey.memory_bytes,
                    &survey.records,
                );
                let Obstacles(mut theirs) = link.receive(limit.max(peer::REPLY_LIMIT))?;
                // It takes the age of the `Hello` for skew. This side has compared a fresh reading of its clock.
                theirs.retain(|report| report.code != destination::CLOCK_SKEW.code);
                if !archives_root
                    && theirs
                        .iter()
                        .any(|note| note.code == destination::ROOT_ARCHIVED.code)
                {
                    archives_root = true;
                    survey = survey_target(agent, &plan, archives_root)?;
                    continue;
                }
                let has_private_copies = private_copies::are_needed(&theirs);
                let sends_image = container_image::is_needed(&theirs);
                let mut all = both_sides(ours, theirs);
                renumbering.explain(&mut all);
                remedies::spell_out(&mut all, &plan, &survey.records);
                risks::enforce_plan(&mut all, &plan);
                if !all.iter().any(ObstacleReport::refuses) {
                    return Ok(Admitted {
                        plan,
                        survey,
                        notes: listed(all),
                        renumbering,
                        has_private_copies,
                        sends_image,
                    });
                }
                // All of them count, also those that a report has no room for.
                let refused = Failure {
                    obstacles: all.clone(),
                    ..refusal("moved", all.clone())
                };
                if !retries.allow(&refused) {
                    return Err(refusal("moved", all));
                }
                retries.back_off();
                digests::read_refused(|| crate::host::common::own_tree(&survey.records).ok(), &all);
                let next = survey_target(agent, &plan, archives_root)?;
                // The processes have not changed, so the answer would not either.
                if next.records == survey.records {
                    return Err(refusal("moved", all));
                }
                survey = next;
            }
        })
    }
}

/// Surveys the running processes, and adds the obstacles that apply to an unprivileged requester.
fn survey_target(agent: &Agent, plan: &Plan, archives_root: bool) -> Result<Survey, Failure> {
    let mut survey = agent.machine.survey(plan, archives_root)?;
    if let Some(user) = &plan.user {
        survey.user.clone_from(&user.name);
        // Records that form no valid tree are refused anyway.
        if !survey.is_odd {
            survey
                .obstacles
                .extend(pmig_state::authz::selection::judge(user, &survey.records)?);
        }
    }
    Ok(survey)
}

/// Merges the destination's obstacles into the source's.
pub(crate) fn both_sides(
    mut all: Vec<ObstacleReport>,
    theirs: Vec<ObstacleReport>,
) -> Vec<ObstacleReport> {
    for obstacle in theirs.into_iter().map(ObstacleReport::sanitized) {
        // Both sides compare the hosts, and so report the same obstacles.
        let is_known =
            |other: &ObstacleReport| other.code == obstacle.code && other.object == obstacle.object;
        if !all.iter().any(is_known) {
            all.push(obstacle);
        }
    }
    all
}

fn local_address(connection: &dyn Connection) -> Option<IpAddr> {
    let socket = connection.socket().try_clone_to_owned().ok()?;
    Some(TcpStream::from(socket).local_addr().ok()?.ip())
}

/// Returns an obstacle if `address`, from which the destination is reached, would move with the processes.
fn agent_address_obstacle(own: &[ObstacleReport], address: IpAddr) -> Option<ObstacleReport> {
    let address = address.to_canonical().to_string();
    let moves =
        |one: &ObstacleReport| one.code == source::ADDRESS_MOVES.code && one.object == address;
    let found = own.iter().any(moves);
    found.then(|| Found::new(&destination::ADDRESS_OF_AGENTS, address).report())
}

/// Returns the failure for processes that cannot be `done`, such as "moved".
pub(crate) fn refusal(done: &str, obstacles: Vec<ObstacleReport>) -> Failure {
    let protected = obstacles
        .iter()
        .any(|obstacle| obstacle.refuses() && PROTECTED.contains(&obstacle.code.as_str()));
    let failure = Failure::cannot_be(done, obstacles);
    if protected {
        Failure {
            code: FailureCode::Protected,
            ..failure
        }
    } else {
        failure
    }
}
