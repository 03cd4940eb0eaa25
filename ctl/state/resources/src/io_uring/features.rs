// SPDX-License-Identifier: GPL-2.0
//! Finds the io_uring state that only some of the supported kernels can restore.

use pmig_compat::arch;
use pmig_compat::kernel_features::is_supported;
use pmig_core::obstacle::destination::KERNEL_FEATURE;
use pmig_host::report::Report;
use pmig_image::io_uring::RingImage;
use pmig_image::tree::Tree;
use pmig_wire::io_uring::setup;
use pmig_wire::io_uring::state;
use pmig_wire::io_uring::REGION_SUBMISSIONS;

const IO_URING_NAPI_TRACKING_STATIC: u32 = 1;
const IORING_ENTER_NO_IOWAIT: u64 = 1 << 7;
const IORING_ENTER_ABS_TIMER: u64 = 1 << 5;
/// `IORING_OP_TIMEOUT`, `IORING_OP_TIMEOUT_REMOVE`, `IORING_OP_LINK_TIMEOUT`
const TIMEOUT_OPCODES: [u8; 3] = [11, 12, 15];
const IORING_TIMEOUT_ABS: u8 = 1;
const IORING_TIMEOUT_REALTIME: u8 = 1 << 3;
/// The size of `struct io_uring_sqe`, and the offset of its `timeout_flags`.
const SQE_SIZE: usize = 64;
const TIMEOUT_FLAGS: usize = 28;

/// Returns whether SQEs, which stay after their submission, have an absolute timeout on a clock that time namespaces shift.
fn has_absolute_timeout(sqes: &[u8]) -> bool {
    sqes.chunks(SQE_SIZE).any(|sqe| {
        let flags = sqe
            .get(TIMEOUT_FLAGS)
            .map(|flags| flags & (IORING_TIMEOUT_ABS | IORING_TIMEOUT_REALTIME));
        TIMEOUT_OPCODES.contains(&sqe[0]) && flags == Some(IORING_TIMEOUT_ABS)
    })
}

/// Reports each such feature that the tree uses and this kernel lacks.
pub(super) fn check(tree: &Tree, report: &mut Report) {
    let any = |uses: &dyn Fn(&RingImage) -> bool| tree.rings.iter().any(uses);
    let has_setup = |flag: u32| any(&|image| image.ring.setup.get() & flag != 0);
    let waits_with = |flag: u64| {
        let mut threads = tree.processes.iter().flat_map(|image| &image.threads);
        threads.any(|thread| {
            arch::fourth_argument(thread, libc::SYS_io_uring_enter)
                .is_some_and(|flags| flags & flag != 0)
        })
    };
    let submits_absolute_timeouts = |image: &RingImage| {
        image.data.iter().any(|(data, bytes)| {
            data.region.get() == REGION_SUBMISSIONS && has_absolute_timeout(bytes)
        })
    };
    // Before Linux 7.1 the time in an SQE goes straight to an hrtimer (io_uring/timeout.c), so nothing can shift it.
    let has_absolute_timeouts =
        waits_with(IORING_ENTER_ABS_TIMER) || any(&submits_absolute_timeouts);
    let restricts_in_part = |image: &RingImage| {
        let has = |flag: u32| image.ring.state.get() & flag != 0;
        has(state::FEW_OPERATIONS) != has(state::FEW_REGISTRATIONS)
    };
    let constants = [
        (
            "IORING_SETUP_HYBRID_IOPOLL",
            has_setup(setup::HYBRID_IOPOLL),
        ),
        ("IORING_SETUP_CQE_MIXED", has_setup(setup::CQE_MIXED)),
        ("IORING_SETUP_SQE_MIXED", has_setup(setup::SQE_MIXED)),
        ("IORING_SETUP_SQ_REWIND", has_setup(setup::SQ_REWIND)),
        ("IORING_ENTER_NO_IOWAIT", waits_with(IORING_ENTER_NO_IOWAIT)),
        (
            "IO_URING_NAPI_TRACKING_STATIC",
            any(&|image| image.ring.tracking.get() == IO_URING_NAPI_TRACKING_STATIC),
        ),
    ];
    let others = [
        (
            "RING_TIMENS",
            "absolute io_uring timeouts in a time namespace, as of Linux 7.1",
            has_absolute_timeouts,
        ),
        (
            "PROVIDED_BUFFERS",
            "io_uring provided buffers as of Linux 6.18",
            any(&|image| !image.groups.is_empty()),
        ),
        (
            "MIN_LEFT",
            "min_left of an io_uring buffer ring",
            any(&|image| image.groups.iter().any(|(group, _)| group.least.get() != 0)),
        ),
        (
            "SPLIT_RESTRICTIONS",
            "io_uring restrictions of only requests or only registrations",
            any(&restricts_in_part),
        ),
    ];
    let constants = constants.map(|(name, is_used)| (name, name, is_used));
    for (name, description, is_used) in constants.into_iter().chain(others) {
        if is_used && report.checked(description, is_supported(name)) == Some(false) {
            report.add(&KERNEL_FEATURE, description.to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_absolute_timeouts_on_shifted_clocks_count() {
        for (opcode, flags, expected) in [
            (11, 1, true),
            (15, 5, true),
            (11, 0, false),
            (11, 9, false),
            (22, 1, false),
        ] {
            let mut sqes = [0; 128];
            (sqes[64], sqes[92]) = (opcode, flags);
            assert_eq!(has_absolute_timeout(&sqes), expected, "{opcode} {flags}");
        }
    }
}
