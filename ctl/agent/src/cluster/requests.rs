// SPDX-License-Identifier: GPL-2.0
//! Authorizes and answers the requests of `pmigctl` that concern the cluster. `uid` is the caller, unless that is root.

use crate::agent::Agent;
use crate::api::cluster::Placement;
use crate::api::cluster::Query;
use crate::api::Reply;
use crate::cluster::balance;
use crate::cluster::place;
use crate::cluster::place::Place;
use crate::cluster::processes;
use crate::cluster::selection;
use crate::cluster::selection::Selection;
use crate::plan::Plan;
use crate::users;
use crate::users::denied;
use crate::watch::watched;
use crate::watch::Requester;
use pmig_cluster::balancer::LOAD_MARGIN;
use pmig_cluster::offer::Node;
use pmig_cluster::placement::Demand;
use pmig_cluster::trader::Trader;
use pmig_host::process::ProcessFacts;
use pmig_proto::system_error;
use pmig_proto::write_body;
use pmig_proto::Answer;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_sys::procfs::tasks;
use std::os::unix::net::UnixStream;
use std::time::Duration;

pub(crate) fn query(
    agent: &Agent,
    uid: Option<u32>,
    query: &Query,
    stream: &mut UnixStream,
) -> Result<(), Failure> {
    Ok(match (query, uid) {
        (Query::Nodes, None) => write_body(stream, &Answer(agent.cluster.nodes(Duration::ZERO))),
        (Query::Nodes, Some(_)) => write_body(stream, &Answer(agent.cluster.candidates())),
        (Query::Processes, _) => write_body(stream, &Answer(processes::of_cluster(agent, uid))),
        (Query::Ranking(target, labels), None) => {
            write_body(stream, &Answer(place::ranking(agent, target, labels)))
        }
        (Query::Plan, None) => write_body(stream, &Answer(balance::plan(agent))),
        (_, Some(_)) => write_body(
            stream,
            &Answer::<()>(Err(denied(
                "only root may rank hosts or see the balancer's plan",
            ))),
        ),
    }?)
}

/// Migrates to the best host, or to the node that `plan` names.
pub(crate) fn place(
    agent: &Agent,
    uid: Option<u32>,
    mut plan: Plan,
    placement: &Placement,
    stream: &dyn Requester,
) -> Result<Reply, Failure> {
    let config = agent.options.config.read()?;
    let admitted = uid
        .map(|uid| users::for_placement(uid, &plan.request))
        .transpose()?;
    let (mut demand, mut info) = place::describe(
        agent,
        &plan.request.target,
        &plan.request.companions,
        &placement.labels,
    )?;
    let (mut is_selected, mut launch) = (false, None);
    if placement.is_new {
        let facts = ProcessFacts::read(plan.request.target.pid())
            .map_err(system_error("the process"))?
            .unwrap_or_default();
        if selection::is_slurms(&facts).map_err(system_error("the process"))? {
            return Err(Failure::new(
                FailureCode::Forbidden,
                "jobs of Slurm are left to Slurm: use srun",
            ));
        }
        let mut selection = Selection::default();
        selection.set(&config.balance);
        is_selected = facts.pid != 0 && selection.selects(&facts);
        if is_selected {
            info.labels.extend(config.balance.labels.iter().cloned());
        }
        (info.is_new, info.is_balanced, info.is_pinned) =
            (true, is_selected, !plan.request.host.is_empty());
        (info.home, info.moves, info.relay_cost) = (agent.cluster.name(), 0, 0.0);
        launch = Some([facts.parent, facts.pid]);
        // A migration is not free.
        let cpus = agent
            .cluster
            .trade(|trader| trader.measured.cpus)
            .unwrap_or(1);
        demand = Demand {
            cpus: 1.0,
            home: Some(info.home.clone()),
            labels: info.labels.clone(),
            is_optional: true,
            relay_cost: LOAD_MARGIN / cpus.max(1) as f32,
            ..demand
        };
        // A user may get the agent's rights below.
        (plan.request.home, plan.request.copy_dirs) = Default::default();
        plan.is_unattended = true;
    }
    // The balancer would move a selected process with the agent's rights too.
    if let Some(user) = admitted.as_ref().filter(|_| !is_selected) {
        users::confine(user, &mut plan)?;
    }
    plan.job = info;
    let is_named = |node: &Node| plan.request.host.is_empty() || plan.request.host == node.name;
    let is_known = || {
        agent
            .cluster
            .known()
            .is_ok_and(|all| all.iter().any(is_named))
    };
    if !plan.request.host.is_empty()
        && !is_known()
        && !agent.cluster.candidates()?.iter().any(is_named)
    {
        return Err(Failure::new(
            FailureCode::UnknownHost,
            format!(
                "the cluster has no node {}: see `pmigctl nodes --all`",
                plan.request.host
            ),
        ));
    }
    let lets = admitted
        .as_ref()
        .map(|user| users::allowed_hosts(&config, user));
    let may_use = |node: &Node| {
        is_named(node)
            && if node.is_local {
                placement.is_new
            } else {
                lets.as_ref().is_none_or(|lets| lets(&node.name))
            }
    };
    let place = Place {
        agent,
        plan: &plan,
        demand,
        may_use: &may_use,
        has_fallback: placement.is_new
            && plan.request.host.is_empty()
            && placement.labels.is_empty(),
    };
    let report = watched(stream, plan.request.timeout_ms, |cancel, observer| {
        let _slot = agent.shares.take(uid, cancel)?;
        if let Some(pids) = launch {
            // Without `CONFIG_SCHED_INFO` the launch stays in the load for a second.
            let time = pids.map(|pid| tasks::runnable_time(pid).unwrap_or_default());
            let discount = |trader: &mut Trader| trader.discount_launcher(time.iter().sum());
            // The placement reports a missing trader.
            drop(agent.cluster.trade(discount));
        }
        place.run(cancel, observer)
    })?;
    Ok(report.map_or(Reply::Stayed, Reply::Migrated))
}
