// SPDX-License-Identifier: GPL-2.0

//! Scenarios of the other files, between servers that are containers of systemd-nspawn.

use qemu_tests::scenario::play;
use qemu_tests::Case;
use qemu_tests::Cluster;
use qemu_tests::Need;

/// A case in which the servers of the guests `nested` are containers.
fn case(name: &str, nested: &'static [usize], scripts: &'static [&str]) -> Case {
    let body = move |cluster: &Cluster| {
        cluster.in_each_guest(|index, guest| match nested.contains(&index) {
            true => guest.boot_container(),
            false => Ok(()),
        })?;
        let servers = cluster.stock_servers()?;
        (scripts.iter()).try_for_each(|script| play(cluster, &servers, script).map(drop))
    };
    let case = Case::new(format!("agent_runs_in_a_container: {name}"), body);
    case.stock()
        .fresh()
        .needs(Need::ExtraPackages)
        .spoils()
        .timeout(900)
}

pub(super) fn cases() -> Vec<Case> {
    vec![
        case(
            "a host's services move into it and back",
            &[1],
            &["stock_data.py redis", "stock_services.py triggers"],
        ),
        case(
            "between two, a job keeps its terminal and its files, and Docker its container",
            &[0, 1],
            &[
                "stock_programs.py sqlite",
                "stock_volumes.py bind_mounts_arrive",
            ],
        ),
    ]
}
