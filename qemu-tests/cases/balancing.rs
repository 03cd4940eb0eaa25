// SPDX-License-Identifier: GPL-2.0
//! Gossip, placement, `run` and load balancing. The scripts work as those of [`super::home`].

use qemu_tests::extent::rounds;
use qemu_tests::Case;

use super::home::case;

pub(crate) fn cases() -> Vec<Case> {
    let all = [
        ("gossip_tracks_members: nodes find each other, notice a failure and a revocation, and serve metrics and IPv6", "cluster_nodes.py gossip"),
        ("placement_chooses_the_best: --to-best and drain choose by load, labels and obstacles, and ps and top show it", "cluster_nodes.py placement"),
        ("run_keeps_terminal_and_status: a program runs elsewhere with the caller's terminal, files and exit status, or stays", "cluster_run.py basics"),
        ("run_says_why_it_stays: a program that the cheaper hosts fail to take runs here, with a line that names them", "cluster_run.py stays"),
        ("run_builds_with_make: make -j8 with `pmigctl run` over three hosts builds the same binary", "cluster_run.py make"),
        ("balancer_evens_the_load: selected jobs spread until the load is even, and those of Slurm or with a risk stay", "cluster_balance.py load"),
        ("balancer_follows_its_causes: a host sheds a job before it runs out of memory, evicts guests for its owner, and ties draw a job home", "cluster_balance.py causes"),
    ];
    let mut all: Vec<_> = all
        .map(|(name, script)| case(name, script).guests(3).timeout(400))
        .into();
    let units = "balancer_moves_services: over IPv6, a named service is balanced and stays a service, and its user's other services stay";
    all.push(
        case(units, "cluster_balance.py units")
            .systemd()
            .spoils()
            .thorough(),
    );
    let crash = "balancer_reports_a_lost_child: a parent learns that its child was lost with a host that crashed just after the thaw";
    all.push(case(crash, "cluster_soak.py crash").spoils().thorough());
    let rare = [
        ("balancer_obeys_settings: cgroups, labels and an owner's load steer a job, and a late inotify watch holds it", "cluster_balance.py settings"),
        ("run_runs_once: if an agent dies, `run` has run its program once, or says that it has not", "cluster_run.py faults"),
    ];
    all.extend(rare.map(|(name, script)| {
        case(name, script)
            .guests(3)
            .timeout(600)
            .spoils()
            .thorough()
    }));
    let hour = "balancer_soak: up to an hour of balancing with crashes, partitions and drains loses no job but with its host, and doubles none";
    all.push(
        case(
            hour,
            &format!("cluster_soak.py soak {}", 240 + rounds(3360)),
        )
        .guests(3)
        .spoils()
        .thorough()
        .timeout(5400),
    );
    all
}
