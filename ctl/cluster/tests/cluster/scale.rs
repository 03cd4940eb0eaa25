// SPDX-License-Identifier: GPL-2.0
//! Clusters of up to 1,000 nodes. `--nocapture` shows the figures.

use crate::simulation::job;
use crate::simulation::Simulation;

/// Returns the mean and the highest traffic of a node, in bytes per second.
fn traffic(cluster: &mut Simulation) -> [usize; 2] {
    cluster.run(30);
    cluster.hosts.iter_mut().for_each(|host| host.traffic = 0);
    cluster.run(30);
    let all = || cluster.hosts.iter().map(|host| host.traffic / 30);
    [
        all().sum::<usize>() / cluster.hosts.len(),
        all().max().unwrap(),
    ]
}

/// All hosts have three jobs, but one in 50 has none.
fn stampede(cluster: &mut Simulation) {
    let idle = cluster.hosts.len().div_ceil(50);
    for (index, host) in (0..).zip(&mut cluster.hosts).skip(idle) {
        host.jobs = (0..3).map(|number| job(index * 3 + number)).collect();
    }
    cluster.until(60, |cluster| {
        assert!(
            cluster.hosts[..idle]
                .iter()
                .all(|host| host.jobs.len() <= 2),
            "a host is swamped"
        );
        cluster.hosts.iter().all(|host| host.jobs.len() >= 2)
    });
    cluster.run(10);
    assert_eq!(cluster.moves, 2 * idle, "no more than it takes");
    assert!(cluster.refusals > 0, "the sources have competed");
    cluster.hosts.iter_mut().for_each(|host| host.jobs.clear());
}

#[test]
fn traffic_is_flat_no_host_is_swamped_and_a_failure_is_known_within_30_s() {
    let mut smallest = None;
    for size in [10, 100, 1000] {
        let mut cluster = Simulation::new(size);
        let [mean, most] = traffic(&mut cluster);
        stampede(&mut cluster);
        let mut slowest = 0f32;
        for failed in 0..3 {
            cluster.hosts[failed].partition = failed as u8 + 1;
            let is_known = |own: &Simulation| {
                own.hosts[failed + 1..]
                    .iter()
                    .all(|host| host.trader.peers() == size - failed - 2)
            };
            slowest = slowest.max(cluster.until(30, is_known));
        }
        println!("{size} nodes: {mean} B/s a node, at most {most}; a failure is known after {slowest:.1} s; {} moves, {} refused", cluster.moves, cluster.refusals);
        let base = *smallest.get_or_insert(mean);
        assert!(mean < base * 5 / 4 && most < base * 2);
    }
}

#[test]
fn an_even_load_moves_nothing() {
    let mut cluster = Simulation::new(20);
    for (index, host) in (0..).zip(&mut cluster.hosts) {
        host.jobs = (0..2 + index % 2)
            .map(|number| job(index * 3 + number))
            .collect();
    }
    cluster.run(300);
    assert_eq!(cluster.moves, 0);
}
