// SPDX-License-Identifier: GPL-2.0
//! The cost function and the balancer's rules.

use std::time::Duration;

use pmig_cluster::balancer::Balancer;
use pmig_cluster::balancer::Cause;
use pmig_cluster::balancer::Job;
use pmig_cluster::offer::Node;
use pmig_cluster::offer::State;
use pmig_cluster::placement;

use crate::simulation::job;
use crate::simulation::offer;
use crate::simulation::trader;
use crate::simulation::GIB;

fn nodes<const N: usize>(loads: [f32; N]) -> [Node; N] {
    std::array::from_fn(|index| Node {
        offer: offer(loads[index]),
        ..trader(index, 1).local()
    })
}

fn plan(nodes: &[Node], jobs: &[Job]) -> Vec<String> {
    let all = Balancer::default().plan(
        Duration::ZERO,
        nodes[0].clone(),
        nodes[1..].to_vec(),
        jobs.to_vec(),
    );
    all.iter()
        .map(|one| format!("{} {} {:?}", one.pid, one.to.name, one.cause))
        .collect()
}

#[test]
fn hosts_are_ranked_by_load_per_cpu_memory_and_ties() {
    let (mut all, mut demand) = (nodes([2.0, 3.0, 0.0, 0.0, 0.0, 0.0]), job(1).demand);
    all[1].offer.cpus = 8;
    all[2].offer.available_bytes = 2 * GIB;
    all[3].offer.state = State::Drained;
    all[4].offer.available_bytes = GIB;
    demand.home = Some("node5".to_owned());
    let names: Vec<_> = placement::rank(&all, &demand)
        .iter()
        .map(|(node, _)| node.name.as_str())
        .collect();
    assert_eq!(names, ["node5", "node1", "node2", "node0"]);
    demand.labels.push("gpu".to_owned());
    assert_eq!(
        placement::quote(&all[0], &demand),
        Err("no label gpu".to_owned())
    );
}

#[test]
fn the_oldest_jobs_move_until_the_load_is_even() {
    let aged = |pid| Job {
        cpu_time: Duration::from_secs(u64::from(pid) * 10),
        ..job(pid)
    };
    assert_eq!(
        plan(&nodes([4.0, 0.0, 0.2]), &[1, 4, 3, 2].map(aged)),
        ["4 node1 Load", "3 node2 Load"]
    );
}

#[test]
fn young_large_idle_unselected_and_newly_arrived_jobs_stay() {
    let changes: [fn(&mut Job); 5] = [
        |job| job.cpu_time = Duration::from_secs(1),
        |job| job.migration_time = Duration::from_secs(100),
        |job| job.demand.cpus = 0.0,
        |job| job.is_balanced = false,
        |job| (job.moves, job.residence) = (3, Duration::from_secs(19)),
    ];
    assert_eq!(plan(&nodes([2.0, 0.0]), &[job(1)]), ["1 node1 Load"]);
    for change in changes {
        let mut own = job(1);
        change(&mut own);
        assert!(plan(&nodes([2.0, 0.0]), &[own]).is_empty());
    }
}

#[test]
fn the_smallest_job_that_frees_enough_memory_is_shed_even_to_a_busier_host() {
    let (mut all, mut jobs) = (nodes([1.0, 5.0]), [1, 2, 3].map(job));
    all[0].offer.available_bytes = GIB / 2;
    for (job, bytes) in jobs.iter_mut().zip([GIB / 4, 3 * GIB, GIB]) {
        job.demand.memory_bytes = bytes;
    }
    assert_eq!(plan(&all, &jobs), ["3 node1 Memory"]);
    all[1].offer.available_bytes = GIB * 3 / 2;
    assert!(plan(&all, &jobs).is_empty());
}

#[test]
fn an_owner_evicts_only_guests() {
    let mut all = nodes([1.0, 5.0]);
    all[0].offer.state = State::InUse;
    assert_eq!(
        plan(
            &all,
            &[
                job(1),
                Job {
                    is_guest: true,
                    is_balanced: false,
                    ..job(2)
                }
            ]
        ),
        ["2 node1 Owner"]
    );
}

#[test]
fn relayed_traffic_draws_a_job_home_and_keeps_it_there() {
    let mut own = [job(1)];
    own[0].demand.home = Some("node2".to_owned());
    assert!(plan(&nodes([1.0, 0.0, 0.0]), &own).is_empty());
    own[0].demand.relay_cost = placement::relay_cost(40.0, 0.0, 0.0);
    assert!(plan(&nodes([1.0, 0.0, 0.0]), &own).is_empty());
    own[0].demand.relay_cost = placement::relay_cost(40.0, 0.0, 0.15);
    assert_eq!(plan(&nodes([1.0, 0.0, 0.0]), &own), ["1 node2 Ties"]);
    own[0].demand.relay_cost = placement::relay_cost(3000.0, 0.0, 0.0);
    assert_eq!(plan(&nodes([1.0, 0.0, 1.0]), &own), ["1 node2 Ties"]);
    own[0].demand.home = Some("node0".to_owned());
    assert!(plan(&nodes([2.0, 0.0]), &own).is_empty());
}

#[test]
fn an_imbalance_must_last_and_failures_and_the_rate_limit_delay_the_next_try() {
    let (all, mut balancer, at) = (
        nodes([3.0, 0.0, 1.0]),
        Balancer::default(),
        Duration::from_secs,
    );
    let decide = |own: &mut Balancer, time, limit| {
        own.decide(at(time), &all[0], &all[1..], &[job(1)], limit)
            .map(|one| (one.cause, one.to.name))
    };
    assert_eq!(decide(&mut balancer, 0, 1), None);
    assert_eq!(
        decide(&mut balancer, 2, 1),
        Some((Cause::Load, "node1".to_owned()))
    );
    balancer.tried(at(2));
    balancer.failed(at(2), 1, Some("node1".to_owned()));
    assert_eq!(
        (decide(&mut balancer, 3, 1), decide(&mut balancer, 9, 1)),
        (None, None)
    );
    assert_eq!(decide(&mut balancer, 9, 2).unwrap().1, "node2");
    assert_eq!(decide(&mut balancer, 62, 1).unwrap().1, "node1");
}

#[test]
fn a_launcher_leaves_the_load_at_once_and_only_once() {
    let mut host = trader(0, 1);
    // One job, and a launcher that was runnable for half of the last second.
    host.measured.load = 1.5;
    host.discount_launcher(Duration::from_millis(500));
    for (milliseconds, measured) in [(0, 1.5), (500, 1.5), (750, 1.25), (1000, 1.0), (9000, 1.0)] {
        host.advance(Duration::from_millis(milliseconds));
        host.measured.load = measured;
        assert_eq!(host.local().offer.load, 1.0, "{milliseconds} ms");
    }
}
