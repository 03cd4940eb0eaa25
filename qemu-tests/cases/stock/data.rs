// SPDX-License-Identifier: GPL-2.0

//! Services that move with their data.

use qemu_tests::Case;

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
    let others = [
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
    census.into_iter().chain(others).collect()
}
