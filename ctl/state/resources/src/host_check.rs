// SPDX-License-Identifier: GPL-2.0
//! Admission checks on the destination: finds the obstacles to restoring an image on this host.

use crate::engine::stage::Check;
use crate::registry;
use crate::registry::stage;
use crate::timers;
use pmig_core::obstacle::destination;
use pmig_files::plan::Plan;
use pmig_host::report::Finding;
use pmig_host::report::Report;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::data::is_replicated;
use pmig_image::tree::Tree;

/// Lists the obstacles to restoring this tree on this host. `resident` is the resident memory of the processes on the
/// source in bytes, or 0 if unknown.
pub fn check(tree: &Tree, capture_mode: CaptureMode, resident: u64) -> Vec<Finding> {
    obstacles(tree, capture_mode, resident, None)
}

/// Like [`check()`], for frozen processes whose `survey` had no obstacles. Unchanged files are skipped; they are verified
/// when they are opened.
pub fn check_again(tree: &Tree, survey: &Tree, resident: u64) -> Vec<Finding> {
    obstacles(tree, CaptureMode::Frozen, resident, Some(survey))
}

fn obstacles(tree: &Tree, mode: CaptureMode, resident: u64, survey: Option<&Tree>) -> Vec<Finding> {
    let mut check = Check {
        mode,
        resident,
        survey,
        needs: registry::needs(tree),
        surveyed_fd_limit: survey.map_or(0, |survey| registry::needs(survey).limit()),
        plan: Plan::default(),
        report: Report::default(),
    };
    let user = tree.assume_user();
    if let Err(error) = &user {
        check
            .report
            .add(&destination::USER_RIGHTS, format!("its user ({error})"));
    }
    timers::restore::check(tree, &mut check.report);
    for run in stage!(CheckHost).chain(stage!(CheckPaths)) {
        run(tree, &mut check);
    }
    if mode == CaptureMode::Running {
        // The data is not here yet, or not complete.
        check.report.0.retain(|finding| {
            finding.code == destination::SQLITE_INODE.code
                || !finding.has_path(|path| is_replicated(tree, path))
        });
    }
    check.report.0
}
