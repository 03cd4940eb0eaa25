// SPDX-License-Identifier: GPL-2.0

//! The guest cases of the merge tier. It has a budget (docs/dev/testing.md), so a case that is added pushes another out.

use anyhow::ensure;
use anyhow::Result;
use qemu_tests::Case;

/// The beginnings of their names.
const CASES: &[&str] = &[
    // The harness and the module.
    "a complaint of a kernel is noticed",
    "the module loads into the stock kernel",
    "the kernel's netlink tool asks the module",
    "relations: the module refuses objects",
    // Memory, and each strategy.
    "strategies_keep_memory:",
    // Tasks.
    "threads_lose_no_work:",
    "tree_keeps_its_relations: parents",
    "signal_state_moves: actions",
    "timers_lose_no_expiration:",
    "registers_move: all",
    // Confinement.
    "credentials_move: another user",
    // Files and IPC.
    "missing_files_are_copied:",
    "unix_sockets_keep_their_queues:",
    "event_fds_lose_no_event:",
    // TCP.
    "accept_queue_moves:",
    // Ties.
    "home_exit_status:",
    // Checkpoints.
    "checkpoint_keeps_state: event_fds",
    // Refusals, and exactly one copy.
    "explain names all obstacles",
    "one_copy_after_a_fault: one fault in each phase of the destination",
    // An upgrade from the previous release, while a job with a terminal and sockets is away.
    "upgrade_keeps_ties_home_first:",
    // From Debian 13's own kernel to the newest, and back.
    "oldest_series_round_trip:",
    // Stock servers: a drain of a real server, and a container.
    "drain_moves_a_packaged_service:",
    "files_are_set_aside_and_given_back: lxc",
];

/// Puts those cases into the merge tier. Fails unless each entry names exactly one, so that a rename drops none.
pub(super) fn select(cases: Vec<Case>) -> Result<Vec<Case>> {
    for name in CASES {
        let named = cases.iter().filter(|case| case.name().starts_with(name));
        let count = named.count();
        ensure!(
            count == 1,
            "the merge tier's \"{name}\" names {count} cases"
        );
    }
    let is_listed = |case: &Case| CASES.iter().any(|name| case.name().starts_with(name));
    let place = |case| if is_listed(&case) { case.merge() } else { case };
    Ok(cases.into_iter().map(place).collect())
}
