// SPDX-License-Identifier: GPL-2.0
//! The attempts at a request, each by a [`Group`] of one or more migrations.

use crate::agent::Agent;
use crate::clock::microseconds;
use crate::commit::resolution;
use crate::host::common::first_pid;
use crate::migrate::group::Group;
use crate::migrate::phases::Observer;
use crate::migrate::source::migrate_once;
use crate::outcome::Migrated;
use crate::plan::Plan;
use crate::retry::Retries;
use crate::retry::Step;
use pmig_net::cancel::Cancel;
use pmig_net::transport::address::PeerAddress;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationReport;
use pmig_proto::Target;
use std::time::Instant;

/// Migrates the target of `plan`.
pub(crate) fn migrate(
    agent: &Agent,
    plan: &Plan,
    cancel: &Cancel,
    observer: Observer<'_>,
) -> Result<Migrated, Failure> {
    let begin = Instant::now();
    let address = PeerAddress::parse(&plan.host, plan.port)
        .map_err(|error| Failure::new(FailureCode::UnknownHost, error.to_string()))?;
    if address.is_by_ssh() {
        resolution::answer_queries(agent, &address)?;
    }
    let (members, named) = members(agent, plan)?;
    let mut retries = Retries::of(Step::Migration);
    loop {
        let attempt = Group::run(cancel.attempts(members.len())?, |group, index, cancel| {
            let observer: Observer<'_> = if index == named { observer } else { &|_| {} };
            migrate_once(agent, &members[index], &address, group, cancel, observer)
        });
        match attempt {
            Err(failure) if retries.allow(&failure) => retries.back_off(),
            Err(failure) => return Err(failure),
            Ok(mut all) => {
                let mut migrated = all.remove(named);
                for other in all {
                    add_to(&mut migrated.report, other.report);
                }
                migrated.report.total_us = microseconds(begin.elapsed());
                return Ok(migrated);
            }
        }
    }
}

/// Returns the plans of all trees that move together, and the index of the one that `plan` names.
fn members(agent: &Agent, plan: &Plan) -> Result<(Vec<Plan>, usize), Failure> {
    let pids = agent.machine.group(&plan.target)?;
    if pids.is_empty() {
        return Ok((vec![plan.clone()], 0));
    }
    let first = first_pid(&plan.target)?;
    let ended = || {
        Failure::new(
            FailureCode::NoSuchProcess,
            format!("{} has ended", plan.target),
        )
    };
    let named = pids
        .iter()
        .position(|pid| *pid == first)
        .ok_or_else(ended)?;
    let member = |(index, pid)| {
        let mut plan = plan.clone();
        (plan.target, plan.options.is_follower) = (Target::Process(pid), index != 0);
        plan
    };
    Ok((pids.into_iter().enumerate().map(member).collect(), named))
}

fn add_to(report: &mut MigrationReport, mut other: MigrationReport) {
    report.downtime_us = report.downtime_us.max(other.downtime_us);
    report.bytes = report.bytes.saturating_add(other.bytes);
    other
        .obstacles
        .retain(|note| !report.obstacles.contains(note));
    report.obstacles.extend(other.obstacles);
}
