// SPDX-License-Identifier: GPL-2.0
//! The attempts at a request, each by a [`Group`] of one or more migrations.

use crate::agent::Agent;
use crate::api::migrate::Migrated;
use crate::api::migrate::Remark;
use crate::clock::microseconds;
use crate::commit::resolution;
use crate::host::common::first_pid;
use crate::migrate::group::Group;
use crate::migrate::phases::Observer;
use crate::migrate::source::migrate_once;
use crate::plan::Plan;
use crate::retry::Retries;
use crate::retry::Step;
use pmig_net::cancel::Cancel;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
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
    let address = plan.request.address()?;
    if address.is_by_ssh() {
        resolution::answer_queries(agent, &address)?;
    }
    let mut retries = Retries::of(Step::Migration);
    loop {
        let (members, named) = members(agent, plan)?;
        let attempt = Group::run(cancel.attempts(members.len())?, |group, index, cancel| {
            let observer: Observer<'_> = if index == named { observer } else { &|_| {} };
            let plan = &members[index];
            labelled(
                plan,
                migrate_once(agent, plan, &address, (group, index), cancel, observer),
            )
        });
        match attempt {
            Err(failure) if retries.allow(&failure) => retries.back_off(),
            Err(mut failure) => {
                let notes = members
                    .iter()
                    .filter_map(|plan| plan.member.as_ref()?.note());
                extend_distinct(&mut failure.obstacles, notes);
                return Err(failure);
            }
            Ok(mut all) => {
                let mut migrated = all.remove(named);
                for other in all {
                    add_to(&mut migrated, other);
                }
                migrated.report.total_us = microseconds(begin.elapsed());
                return Ok(migrated);
            }
        }
    }
}

/// Returns the plans of all trees that move together, and the index of the one that `plan` names.
fn members(agent: &Agent, plan: &Plan) -> Result<(Vec<Plan>, usize), Failure> {
    let plans = agent.machine.members(plan)?;
    if let Some(named) = plans
        .iter()
        .position(|plan| plan.member.as_ref().is_some_and(|member| member.is_named))
    {
        return Ok((plans, named));
    }
    let pids = agent.machine.group(&plan.request.target)?;
    if pids.is_empty() {
        return Ok((vec![plan.clone()], 0));
    }
    let first = first_pid(&plan.request.target)?;
    let ended = || {
        Failure::new(
            FailureCode::NoSuchProcess,
            format!("{} has ended", plan.request.target),
        )
    };
    let named = pids
        .iter()
        .position(|pid| *pid == first)
        .ok_or_else(ended)?;
    let member = |(index, pid)| Plan {
        is_follower: index != 0,
        ..plan.with_target(Target::Process(pid))
    };
    Ok((pids.into_iter().enumerate().map(member).collect(), named))
}

/// Names the member in its outcome.
fn labelled(plan: &Plan, outcome: Result<Migrated, Failure>) -> Result<Migrated, Failure> {
    let Some(member) = &plan.member else {
        return outcome;
    };
    let name = &member.name;
    match outcome {
        Ok(mut migrated) => {
            let report = &mut migrated.report;
            member.label(&mut report.obstacles);
            let remark = |text| Remark {
                member: Some(name.clone()),
                text,
            };
            migrated
                .member_notes
                .extend(report.notes.drain(..).map(remark));
            migrated
                .members
                .push((name.clone(), report.destination_pid));
            Ok(migrated)
        }
        Err(mut failure) => {
            member.label(&mut failure.obstacles);
            Err(failure.of_member(name))
        }
    }
}

/// Appends those of `more` that `all` lacks.
pub(crate) fn extend_distinct<T: PartialEq>(all: &mut Vec<T>, more: impl IntoIterator<Item = T>) {
    let new: Vec<T> = more
        .into_iter()
        .filter(|item| !all.contains(item))
        .collect();
    all.extend(new);
}

fn add_to(all: &mut Migrated, member: Migrated) {
    all.page_wait_us = all.page_wait_us.max(member.page_wait_us);
    all.members.extend(member.members);
    all.member_notes.extend(member.member_notes);
    all.workloads.extend(member.workloads);
    all.relay_failures.extend(member.relay_failures);
    let (report, other) = (&mut all.report, member.report);
    report.downtime_us = report.downtime_us.max(other.downtime_us);
    report.bytes = report.bytes.saturating_add(other.bytes);
    report.pages = report.pages.saturating_add(other.pages);
    report.pages_ahead = report.pages_ahead.saturating_add(other.pages_ahead);
    report.zero_pages = report.zero_pages.saturating_add(other.zero_pages);
    extend_distinct(&mut report.notes, other.notes);
    extend_distinct(&mut report.obstacles, other.obstacles);
}
