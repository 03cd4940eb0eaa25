// SPDX-License-Identifier: GPL-2.0

//! What a temporary drain and its recall leave on both hosts.

use qemu_tests::Case;

use super::scenario;

pub(super) fn cases() -> Vec<Case> {
    vec![
        scenario(
            "recall_keeps_both_hosts_changes: a deploy, a conflict, a cron job, and every line of a log",
            "stock_recall.py changes",
        ),
        scenario(
            "visited_host_ends_as_it_began: its own redis starts, and so does a new one after --forget",
            "stock_recall.py redis",
        ),
        scenario(
            "visited_host_ends_as_it_began: without Docker's daemon, image and fence",
            "stock_recall.py docker",
        )
        .spoils(),
        scenario(
            "visited_host_ends_as_it_began: without Incus's daemon",
            "stock_recall.py incus",
        )
        .spoils(),
        scenario(
            "last_copy_does_not_expire: while its workload is due, or its owner does not answer",
            "stock_recall.py retention",
        )
        .spoils(),
    ]
}
