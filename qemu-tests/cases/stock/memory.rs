// SPDX-License-Identifier: GPL-2.0

//! Memory that the kernel works on, and memory limits.

use qemu_tests::Case;

use crate::cases::home::case;

pub(super) fn cases() -> Vec<Case> {
    // These need no systemd, and share guests with two CPUs and two NUMA nodes.
    let bare = |name, script| case(name, script).nodes([2]).timeout(600);
    vec![
        super::scenario(
            "memory_limit_kills_nothing: what does not fit into a slice is refused",
            "stock_memory.py limit",
        ),
        bare(
            "precopy_sees_dropped_bits: no write is lost to KSM or to a merge of VMAs",
            "stock_memory.py dropped_bits",
        ),
        bare(
            "precopy_sees_migrating_pages: no write is lost while pages move between NUMA nodes",
            "stock_memory.py migrating_pages 8",
        ),
        bare(
            "precopy_fails_aloud: an error fails the migration, or leaves a short pause and a note",
            "stock_memory.py errors",
        ),
        bare(
            "precopy_endures_churn: 100 moves under KSM, khugepaged, swap and compaction",
            "stock_memory.py endurance 100",
        )
        .timeout(1800)
        .thorough(),
    ]
}
