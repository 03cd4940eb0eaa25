// SPDX-License-Identifier: GPL-2.0
//! Keeps new processes of this host from taking the PIDs of a tree that is about to arrive.

use crate::plan;
use pmig_host::process_tree::last_allocated_pid;
use pmig_image::tree::Tree;
use pmig_sys::procfs::path;
use pmig_sys::procfs::system;
use pmig_sys::sync::lock;
use std::collections::BTreeSet;
use std::fs;
use std::sync::Mutex;

/// Room for what either host forks until the processes are frozen.
const MARGIN: u32 = 4096;

/// Advances `ns_last_pid` if it is near an ID in a survey. If that fails and one is taken, the tree gets a PID namespace.
pub fn spare_pids(tree: &Tree) {
    static CURSOR: Mutex<()> = Mutex::new(());
    let numbers = plan::numbers(tree);
    let _guard = lock(&CURSOR);
    let last = last_allocated_pid().filter(|_| !numbers.contains(&1));
    let Some(wanted) = last.and_then(|last| beyond(&numbers, last)) else {
        return;
    };
    // The kernel refuses more, and wraps around from there.
    let limit = system::sysctl("kernel/pid_max").unwrap_or(u64::MAX);
    let text = limit.min(wanted.into()).to_string();
    if let Err(error) = fs::write(path::sysctl("kernel/ns_last_pid"), text) {
        tracing::warn!(%error, "cannot advance ns_last_pid");
    }
}

/// Returns the next cursor that is near none of `numbers`, unless `last` is one. A longer jump would have both hosts
/// allocate from one range.
fn beyond(numbers: &BTreeSet<u32>, last: u32) -> Option<u32> {
    let pass = |cursor: u32, number: &u32| match cursor.abs_diff(*number) < MARGIN {
        true => number.saturating_add(MARGIN),
        false => cursor,
    };
    Some(numbers.iter().fold(last, pass)).filter(|next| *next != last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cursor_passes_only_the_ids_near_it() {
        let numbers = BTreeSet::from([10_000, 10_001, 18_000, 2_000_000]);
        for (last, next) in [
            (500, None),
            (9_990, Some(22_096)),
            (18_005, Some(22_096)),
            (22_096, None),
            (1_999_000, Some(2_004_096)),
            (3_000_000, None),
        ] {
            assert_eq!(beyond(&numbers, last), next, "{last}");
        }
    }
}
