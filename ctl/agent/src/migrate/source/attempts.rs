// SPDX-License-Identifier: GPL-2.0
//! The attempts at a request, each of one migration or of a [`Group`].

use crate::agent::Agent;
use crate::api::MigrateRequest;
use crate::commit::resolution;
use crate::host::common::first_pid;
use crate::migrate::phases::Observer;
use crate::migrate::source::admit;
use crate::migrate::source::group::Group;
use crate::migrate::source::microseconds;
use crate::migrate::source::migrate_once;
use crate::migrate::source::Order;
use pmig_core::obstacle::destination;
use pmig_core::phase::Phase;
use pmig_net::cancel::Cancel;
use pmig_net::transport::address::PeerAddress;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrateOptions;
use pmig_proto::MigrationReport;
use pmig_proto::Owner;
use pmig_proto::Target;
use std::time::Instant;

/// Migration attempts for a process whose files or PIDs were available at the survey, but not at the freeze.
const ATTEMPTS: u32 = 5;

/// Migrates the target of `request`.
pub(crate) fn migrate(
    agent: &Agent,
    (request, options, info): Order<'_>,
    cancel: &Cancel,
    observer: Observer<'_>,
) -> Result<MigrationReport, Failure> {
    let begin = Instant::now();
    let address = PeerAddress::parse(&request.host, request.port)
        .map_err(|error| Failure::new(FailureCode::UnknownHost, error.to_string()))?;
    if address.is_by_ssh() {
        resolution::answer_queries(agent, &address)?;
    }
    let (members, mut attempt) = (agent.machine.group(&request.target)?, 1);
    loop {
        let wanted = (request, options, info);
        let result = match members.is_empty() {
            true => migrate_once(
                agent,
                wanted,
                (&address, None),
                &cancel.attempt()?,
                observer,
            ),
            false => migrate_together(agent, wanted, (&address, &members), cancel, observer),
        };
        match result {
            // Only a container is refused this late for its survey, and each attempt copies its files.
            Err(failure)
                if attempt > 1
                    && failure.phase == Phase::Prepare.name()
                    && failure.code == FailureCode::NotMovable =>
            {
                return Err(failure)
            }
            Err(failure) if attempt < ATTEMPTS && is_transient(&failure) => attempt += 1,
            Err(failure) => return Err(failure),
            Ok(report) => {
                return Ok(MigrationReport {
                    total_us: microseconds(begin.elapsed()),
                    ..report
                })
            }
        }
    }
}

/// Returns whether a migration failed because of a file that the process had open only at the freeze, or a PID that was
/// taken meanwhile.
fn is_transient(failure: &Failure) -> bool {
    let was_admitted =
        ![Phase::Negotiate.name(), Phase::Admit.name()].contains(&failure.phase.as_str());
    let may_pass = match failure.code {
        FailureCode::NotMovable => admit::are_transient(&failure.obstacles),
        FailureCode::RestoreFailed => failure
            .obstacles
            .iter()
            .any(|one| one.code == destination::PID_TAKEN.code),
        _ => false,
    };
    may_pass && was_admitted && failure.owner == Owner::SourceRunning
}

/// Migrates the trees `members`, of which the target of `request` is one, and returns the report of that.
fn migrate_together(
    agent: &Agent,
    (request, options, info): Order<'_>,
    (address, members): (&PeerAddress, &[u32]),
    cancel: &Cancel,
    observer: Observer<'_>,
) -> Result<MigrationReport, Failure> {
    let named = first_pid(&request.target)?;
    let reports = Group::run(cancel.attempts(members.len())?, |group, index, cancel| {
        let request = MigrateRequest {
            target: Target::Process(members[index]),
            ..request.clone()
        };
        let options = MigrateOptions {
            is_follower: index != 0,
            ..options.clone()
        };
        let observer: Observer<'_> = if members[index] == named {
            observer
        } else {
            &|_| {}
        };
        migrate_once(
            agent,
            (&request, &options, info),
            (address, Some(group)),
            cancel,
            observer,
        )
    })?;
    let (mut own, others): (Vec<_>, Vec<_>) =
        reports.into_iter().partition(|report| report.pid == named);
    let mut report = own.pop().ok_or_else(|| {
        Failure::new(
            FailureCode::NoSuchProcess,
            format!("{} has ended", request.target),
        )
    })?;
    for other in others {
        report.downtime_us = report.downtime_us.max(other.downtime_us);
        report.bytes = report.bytes.saturating_add(other.bytes);
        let news: Vec<_> = other
            .obstacles
            .into_iter()
            .filter(|one| !report.obstacles.contains(one))
            .collect();
        report.obstacles.extend(news);
    }
    Ok(report)
}
