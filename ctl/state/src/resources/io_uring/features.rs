// SPDX-License-Identifier: GPL-2.0
//! Finds the io_uring state that only some of the supported kernels can restore.

use crate::arch;
use crate::compat::kernel_features::is_supported;
use crate::image::io_uring::RingImage;
use crate::image::tree::Tree;
use pmig_core::obstacle::destination::KERNEL_FEATURE;
use pmig_host::report::Report;
use pmig_wire::io_uring::setup;
use pmig_wire::io_uring::state;

const IO_URING_NAPI_TRACKING_STATIC: u32 = 1;
const IORING_ENTER_NO_IOWAIT: u64 = 1 << 7;

/// Reports each such feature that the tree uses and this kernel lacks.
pub(super) fn check(tree: &Tree, report: &mut Report) {
    let any = |uses: &dyn Fn(&RingImage) -> bool| tree.rings.iter().any(uses);
    let has_setup = |flag: u32| any(&|image| image.ring.setup.get() & flag != 0);
    let mut threads = tree.processes.iter().flat_map(|image| &image.threads);
    let waits_without_iowait = threads.any(|thread| {
        arch::fourth_argument(thread, libc::SYS_io_uring_enter)
            .is_some_and(|flags| flags & IORING_ENTER_NO_IOWAIT != 0)
    });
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
        ("IORING_ENTER_NO_IOWAIT", waits_without_iowait),
        (
            "IO_URING_NAPI_TRACKING_STATIC",
            any(&|image| image.ring.tracking.get() == IO_URING_NAPI_TRACKING_STATIC),
        ),
    ];
    let others = [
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
