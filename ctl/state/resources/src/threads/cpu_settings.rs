// SPDX-License-Identifier: GPL-2.0
//! Checks that this host supports the per-thread CPU settings: CPUID faulting and speculation controls.

use pmig_core::obstacle::destination;
use pmig_host::report::Report;
use pmig_image::tree::Tree;
use pmig_sys::process;
use pmig_wire::thread::speculation;
use pmig_wire::thread::NO_CPUID;

/// Thread flags, with the number and name of the matching `PR_SET_SPECULATION_CTRL` feature.
const CONTROLS: [(u32, u32, &str); 3] = [
    (
        speculation::STORES | speculation::STORES_FOR_GOOD | speculation::STORES_UNTIL_EXEC,
        0,
        "PR_SPEC_STORE_BYPASS",
    ),
    (
        speculation::BRANCHES | speculation::BRANCHES_FOR_GOOD,
        1,
        "PR_SPEC_INDIRECT_BRANCH",
    ),
    (speculation::CACHE, 2, "PR_SPEC_L1D_FLUSH"),
];

/// Returns whether a thread can have the mitigation, given this result of `PR_GET_SPECULATION_CTRL`.
fn is_safe(state: u32) -> bool {
    const NOT_AFFECTED: u32 = 0;
    const PRCTL: u32 = 1;
    /// The mitigation is on for all threads.
    const DISABLE: u32 = 4;
    state == NOT_AFFECTED || state == DISABLE || state & PRCTL != 0
}

/// Reports settings that this host does not support.
pub(crate) fn check(tree: &Tree, report: &mut Report) {
    let threads = || tree.processes.iter().flat_map(|image| &image.threads);
    let has = |flags: u32| threads().find(|one| one.thread.flags.get() & flags != 0);
    let mut add = |tid: u32, what: &str| {
        report.add(&destination::CPU_SETTINGS, format!("thread {tid}, {what}"));
    };
    if let Some(one) = has(NO_CPUID).filter(|_| !process::has_cpuid_faulting()) {
        add(one.tid(), "ARCH_SET_CPUID");
    }
    for (flags, control, name) in CONTROLS {
        let is_unsafe = || !process::speculation(control).is_ok_and(is_safe);
        if let Some(one) = has(flags).filter(|_| is_unsafe()) {
            add(one.tid(), name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_without_the_mitigation_is_not_safe() {
        for (state, expected) in [
            (0, true),
            (1 | 2, true),
            (1 | 8, true),
            (2, false),
            (4, true),
            // The result for `PR_SPEC_L1D_FLUSH` when flushing is disabled system-wide.
            (8, false),
        ] {
            assert_eq!(is_safe(state), expected, "{state}");
        }
    }
}
