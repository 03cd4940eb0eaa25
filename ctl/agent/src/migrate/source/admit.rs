// SPDX-License-Identifier: GPL-2.0
//! The source's `negotiate` and `admit` phases.

use crate::agent::Agent;
use crate::migrate::container_image;
use crate::migrate::private_copies;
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
use pmig_core::obstacle::destination;
use pmig_core::obstacle::selection;
use pmig_core::obstacle::source;
use pmig_core::phase::Phase;
use pmig_host::found::Found;
use pmig_net::link::Link;
use pmig_net::transport::Connection;
use pmig_proto::listed;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::ObstacleReport;
use pmig_proto::Obstacles;
use pmig_proto::Purpose;
use pmig_proto::Role;
use pmig_proto::Side;
use pmig_state::earlier_peer;
use pmig_state::files::digests;
use std::net::IpAddr;
use std::net::TcpStream;
use std::thread;
use std::time::Duration;
use std::time::Instant;

/// How old a connection that was opened during the survey may be.
const EARLY_LIMIT: Duration = Duration::from_secs(2);
/// The obstacles of processes that are never migrated.
const PROTECTED: [&str; 4] = [
    selection::KERNEL_THREAD.code,
    selection::INIT.code,
    selection::PMIG_ITSELF.code,
    selection::MIGRATED.code,
];

impl SourceRun<'_> {
    /// Surveys the processes, connects to the destination and measures the clock offset.
    pub(super) fn negotiate(&mut self) -> Result<(Survey, Vec<ObstacleReport>, Peer), Failure> {
        let (agent, cancel) = (self.agent, self.cancel);
        let (migration, address) = (self.migration, self.address.clone());
        let (plan, first) = (&mut self.plan, &mut self.pid);
        self.phases.run(Phase::Negotiate, |phases| {
            let connect = || agent.transport.connect(&address, peer::CONNECT_LIMIT);
            let begin = Instant::now();
            let (survey, early) = thread::scope(|scope| {
                // The survey of a program that has not run yet is short, and hardly ever a refusal.
                let early = plan
                    .job
                    .is_new
                    .then(|| thread::Builder::new().spawn_scoped(scope, connect));
                let survey = self.group.survey(|| survey_target(agent, plan));
                (survey, early.and_then(|thread| thread.ok()?.join().ok()))
            });
            let mut survey = survey?;
            while agent.postcopy_table.finish(agent, survey.pid, cancel)? {
                survey = survey_target(agent, plan)?;
            }
            *first = survey.pid;
            agent.registry.set_pid(migration, Role::Source, survey.pid);
            let mut own = survey.obstacles.clone();
            if own
                .iter()
                .any(|obstacle| obstacle.refuses() && PROTECTED.contains(&obstacle.code.as_str()))
            {
                return Err(refusal(own));
            }
            // The destination could not parse these records either.
            if own.iter().any(ObstacleReport::refuses) && survey.is_odd {
                return Err(refusal(own));
            }
            let facts = plan
                .job
                .add_to(survey.request_accounts(agent.machine.facts()?)?);
            // The destination does not wait long for the greeting.
            let early = early.filter(|early| early.is_err() || begin.elapsed() < EARLY_LIMIT);
            let mut connection = early.unwrap_or_else(connect)?;
            phases.set_connection(connection.as_ref())?;
            let mut hello = peer::hello(agent, Purpose::Migrate(migration), facts);
            if address.is_by_ssh() {
                hello.port = 0;
            }
            let silence = agent.options.link.silence;
            let lost = pmig_proto::system_error("the connection");
            let guard = cancel.guard(connection.as_ref()).map_err(&lost)?;
            let welcome = peer::greet(connection.as_mut(), &hello, silence)
                .map_err(|failure| cancel.check().err().unwrap_or(failure))?;
            drop(guard);
            agent.transport.learn(&welcome.revoked);
            let differences = agent.machine.compare(&welcome.facts, Role::Source)?;
            let local = local_address(connection.as_ref());
            let link = Link::start(connection, agent.options.link, cancel.clone()).map_err(lost)?;
            if survey.narrow(plan, &address, &welcome.agent, &welcome.facts) {
                survey = survey_target(agent, plan)?;
                own.clone_from(&survey.obstacles);
            }
            plan.ensure_group_is_taken()?;
            survey.ensure_flags_apply(plan)?;
            if let Some(unknown) = survey.unknown_container(&welcome.facts) {
                return Err(refusal([own, vec![unknown]].concat()));
            }
            own.extend(differences);
            own.extend(local.and_then(|address| agent_address_obstacle(&own, address)));
            let clock_offset_ns = peer::clock_offset_ns(&link)?;
            Ok((
                survey,
                own,
                Peer {
                    link,
                    welcome,
                    clock_offset_ns,
                },
            ))
        })
    }

    /// Collects the obstacles of both sides and fails on any refusal. Returns the notes and the last survey.
    pub(super) fn admit(
        &mut self,
        Peer { link, welcome, .. }: &Peer,
        mut survey: Survey,
        mut own: Vec<ObstacleReport>,
    ) -> Result<(Vec<ObstacleReport>, Survey), Failure> {
        let (agent, plan) = (self.agent, &mut self.plan);
        self.phases.run(Phase::Admit, |_| {
            let mut retries = Retries::of(Step::Offer);
            loop {
                own.extend(agent.machine.fit(&welcome.facts, &survey.records)?);
                own.extend(earlier_peer::of_cpu(&welcome.agent, &welcome.facts));
                let earlier =
                    earlier_peer::obstacles(&welcome.agent, Role::Source, &survey.records);
                own.extend_from_slice(&earlier);
                // It may not be able to parse the offer.
                if earlier.iter().any(ObstacleReport::refuses) {
                    return Err(refusal(own));
                }
                self.renumbering = Renumbering::of(&survey, plan, &welcome.agent, &welcome.facts)?;
                peer::send_offer(link, &*self.renumbering.offer(&survey)?)?;
                // Its checks read up to a gigabyte for each item of data.
                let limit = for_size(
                    agent.options.step_limit,
                    survey.memory_bytes,
                    &survey.records,
                );
                let theirs = link.receive::<Obstacles>(limit.max(peer::REPLY_LIMIT))?.0;
                if !plan.archives_root
                    && theirs
                        .iter()
                        .any(|note| note.code == destination::ROOT_ARCHIVED.code)
                {
                    plan.archives_root = true;
                    survey = survey_target(agent, plan)?;
                    own.retain(|obstacle| obstacle.side == Side::Both);
                    own.extend_from_slice(&survey.obstacles);
                    continue;
                }
                self.has_private_copies = private_copies::are_needed(&theirs);
                self.sends_image = container_image::is_needed(&theirs);
                let mut all = both_sides(own, theirs);
                self.renumbering.explain(&mut all);
                remedies::spell_out(&mut all, plan, &survey.records);
                risks::enforce_plan(&mut all, plan);
                if !all.iter().any(ObstacleReport::refuses) {
                    return Ok((listed(all), survey));
                }
                // All of them count, also those that a report has no room for.
                let refused = Failure {
                    obstacles: all.clone(),
                    ..refusal(all.clone())
                };
                if !retries.allow(&refused) {
                    return Err(refusal(all));
                }
                retries.back_off();
                digests::read_refused(&survey.records, &all);
                let next = survey_target(agent, plan)?;
                // The processes have not changed, so the answer would not either.
                if next.records == survey.records {
                    return Err(refusal(all));
                }
                own = next.obstacles.clone();
                own.extend(all.into_iter().filter(|of| of.side == Side::Both));
                survey = next;
            }
        })
    }
}

/// Surveys the running processes, and adds the obstacles that apply to an unprivileged requester.
fn survey_target(agent: &Agent, plan: &Plan) -> Result<Survey, Failure> {
    let mut survey = agent.machine.survey(plan)?;
    if let Some(user) = &plan.user {
        survey.user.clone_from(&user.name);
        // Records that form no valid tree are refused anyway.
        if !survey.is_odd {
            survey.obstacles.extend(user.judge(&survey.records)?);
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
        // Both sides compare the hosts and report the same obstacles in slightly different words.
        let is_skew = obstacle.code == destination::CLOCK_SKEW.code;
        let is_known = |other: &ObstacleReport| {
            other.code == obstacle.code && (other.object == obstacle.object || is_skew)
        };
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

/// Returns the failure for a migration that is not admitted.
pub(crate) fn refusal(obstacles: Vec<ObstacleReport>) -> Failure {
    let protected = obstacles
        .iter()
        .any(|obstacle| obstacle.refuses() && PROTECTED.contains(&obstacle.code.as_str()));
    let failure = Failure::not_movable(obstacles);
    if protected {
        Failure {
            code: FailureCode::Protected,
            ..failure
        }
    } else {
        failure
    }
}
