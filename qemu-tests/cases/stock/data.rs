// SPDX-License-Identifier: GPL-2.0

//! Services that move with their data.

use qemu_tests::Case;
use qemu_tests::Need;

use super::scenario;

/// The keys of `CENSUS` in the script.
const DAEMONS: [&str; 6] = [
    "redis",
    "postgres",
    "mariadb",
    "nginx",
    "memcached",
    "caddy",
];

/// Counts what the pause of `subject` consists of.
fn counted(subject: &str, name: &str) -> Case {
    scenario(
        &format!("pause_waits_for_no_more: of {subject}"),
        &format!("stock_delays.py {name}"),
    )
    .counting_servers()
    .needs(Need::Optimized)
    .timeout(1800)
}

pub(super) fn cases() -> Vec<Case> {
    let census = DAEMONS.map(|daemon| {
        scenario(
            &format!(
                "service_keeps_its_data: {daemon} moves without flags, restarts, and comes back"
            ),
            &format!("stock_data.py {daemon}"),
        )
        .timeout(900)
    });
    let file_systems = ["xfs", "btrfs"].map(|name| {
        scenario(
            &format!("changing_data_arrives_whole: on {name}"),
            &format!("stock_data.py churn_{name}"),
        )
        .needs(Need::ExtraPackages)
        .thorough()
    });
    let databases = ["postgres", "mariadb"].map(|name| {
        scenario(
            &format!("large_database_loses_no_transaction: {name} with 2 GiB and with 200 MiB"),
            &format!("stock_pauses.py {name} 2048 200"),
        )
        // The page cache then holds the data, which is read several times.
        .memory_mib(3072)
        .timeout(3600)
        .thorough()
    });
    let others = [
        counted(
            "a service with data and hooks, and a group of them",
            "services",
        ),
        counted("a container with a volume", "container"),
        counted("a server with six of Debian's services", "server").census_guest(),
        scenario(
            "untouched_files_arrive: the pause with 10,000 in a volume, and with one",
            "stock_pauses.py volume 10000 1",
        )
        .thorough(),
        scenario(
            "changing_data_arrives_whole: a unit with DynamicUser= that only the source has",
            "stock_data.py churn",
        ),
        scenario(
            "failed_replication_loses_nothing: a full disk, a fault, and a retry that sends less",
            "stock_data.py retry",
        ),
        scenario(
            "doubtful_data_is_refused: the flag that the refusal names takes it along",
            "stock_data.py doubt",
        ),
        scenario(
            "service_has_one_owner: after the death of either agent, and a crash of its old host",
            "stock_data.py owner",
        )
        .spoils(),
        scenario(
            "checkpoint_fences_its_service: until a restore or --forget",
            "stock_data.py stopped",
        ),
        scenario(
            "two_owners_are_reported: on both hosts, until one gives its copy up",
            "stock_data.py conflict",
        ),
        scenario(
            "checkpoint_saves_data: on request, and a restore mixes it with no other",
            "stock_data.py saved",
        ),
        scenario(
            "service_refusals: an SQLite database that would turn read-only, and a missing package",
            "stock_data.py refusals",
        ),
        scenario(
            "content_decides: a file that is only read has another mtime on the destination",
            "stock_data.py equal_file",
        ),
    ];
    let thorough = file_systems.into_iter().chain(databases);
    census.into_iter().chain(others).chain(thorough).collect()
}
