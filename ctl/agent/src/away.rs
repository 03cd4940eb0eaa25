// SPDX-License-Identifier: GPL-2.0
//! Lists what has left this host, for `pmigctl status` and the metrics.

use crate::agent::Agent;
use crate::api::Away;
use crate::tickets::Tickets;
use pmig_proto::printable;
use pmig_proto::Forwarding;
use pmig_switchover::Workloads;
use pmig_ties::forwarding;
use std::io;

/// Returns the services and containers that have left, and the jobs that this host may recall.
pub(crate) fn list(agent: &Agent) -> io::Result<Vec<Away>> {
    let Some(state) = agent.machine.state_directory() else {
        return Ok(Vec::new());
    };
    let (node, mut all) = (agent.cluster.name(), Vec::new());
    let mut health = forwarding::requests::probe(agent);
    for (workload, absence) in Workloads::new(state).absent()? {
        all.push(Away {
            forwarding: health.remove(&workload.name).unwrap_or(Forwarding::None),
            is_recallable: workload.returns_to.as_ref() == Some(&node),
            name: printable(&workload.name),
            pid: None,
            host: printable(&absence.host),
        });
    }
    for job in Tickets::new(state).all()? {
        // One that is back keeps its ticket until the next recall.
        let is_here = agent.cluster.residents.with_ticket(job.ticket.id).is_some();
        all.extend((job.ticket.node == node && !is_here).then(|| Away {
            name: printable(&job.name),
            pid: Some(job.ticket.pid),
            host: printable(&job.address.host),
            is_recallable: true,
            forwarding: Forwarding::None,
        }));
    }
    Ok(all)
}
