// SPDX-License-Identifier: GPL-2.0
//! Records what a recall needs, before the migration that it will reverse.

use crate::agent::Agent;
use crate::history::name_of;
use crate::membership::candidates::is_in_container;
use crate::plan::Plan;
use crate::tickets::Departure;
use crate::tickets::Flags;
use crate::tickets::Ticket;
use crate::tickets::Tickets;
use crate::way_back;
use pmig_host::process::cgroup_of;
use pmig_proto::system_error;
use pmig_proto::Failure;
use pmig_proto::HomeMode;
use pmig_proto::MigrationId;
use pmig_proto::Owner;
use pmig_proto::Target;
use std::io;

/// Runs `migrate` with a plan that says who may recall its target.
pub(crate) fn with_ticket<T>(
    agent: &Agent,
    plan: &Plan,
    migrate: impl FnOnce(&Plan) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let is_recallable = plan.user.is_none()
        && (plan.request.is_recallable || plan.request.home == HomeMode::Temporary);
    if is_recallable && plan.request.home == HomeMode::Temporary {
        way_back::check(agent, plan)?;
    }
    let is_due = !plan.request.dry_run && (is_recallable || plan.job.ticket.is_some());
    let Some(state) = agent.machine.state_directory().filter(|_| is_due) else {
        return migrate(plan);
    };
    let (tickets, node, mut plan) = (Tickets::new(state), agent.cluster.name(), plan.clone());
    let failed = system_error("the record for a recall");
    // A job that has come home has used its ticket.
    if let Some(used) = plan.job.ticket.take_if(|ticket| ticket.node == node) {
        tickets.remove(used.id).map_err(&failed)?;
    }
    if is_recallable {
        let flags = Flags {
            copies: plan.request.copies,
            bandwidth: plan.request.bandwidth,
            severs: plan.request.home == HomeMode::Sever,
        };
        match plan.request.target {
            Target::Process(pid) if !is_in_container(&cgroup_of(pid).map_err(&failed)?) => {
                let id = MigrationId::random()
                    .map_err(io::Error::other)
                    .map_err(&failed)?;
                plan.job.ticket.get_or_insert(Ticket {
                    id,
                    node,
                    pid,
                    flags,
                });
            }
            _ => {
                tickets.save_workload_flags(&flags).map_err(&failed)?;
                plan.returns_to = Some(node);
            }
        }
    }
    let Some(ticket) = plan.job.ticket.clone() else {
        return migrate(&plan);
    };
    let id = ticket.id;
    let address = plan.request.address()?;
    tickets
        .save(&Departure {
            ticket,
            address,
            name: name_of(&plan.request.target),
        })
        .map_err(&failed)?;
    migrate(&plan).inspect_err(|failure| {
        if failure.owner == Owner::SourceRunning
            && let Err(error) = tickets.remove(id)
        {
            tracing::warn!(%error, "a recall will look for a job that has not left");
        }
    })
}
