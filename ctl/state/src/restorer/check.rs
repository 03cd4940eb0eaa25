// SPDX-License-Identifier: GPL-2.0
//! Admission checks on the destination: finds the obstacles to restoring an image on this host.

use crate::filesync::plan::Plan;
use crate::image::capture_mode::CaptureMode;
use crate::image::tree::Tree;
use crate::registry::RESOURCES;
use crate::resource::Check;
use crate::resource::CheckStage;
use crate::resources::mounts;
use crate::resources::timers;
use crate::restorer::report::Finding;
use crate::restorer::report::Report;
use pmig_core::obstacle::destination;

/// See [`crate::restorer::check_mounts`].
pub(crate) fn mounts(tree: &Tree) -> Vec<Finding> {
    let mut report = Report::default();
    mounts::restore::check(tree, &mut report);
    report.0
}

/// See [`crate::restorer::check`].
pub(crate) fn check(
    tree: &Tree,
    mode: CaptureMode,
    resident: u64,
    survey: Option<&Tree>,
) -> Vec<Finding> {
    let mut check = Check {
        mode,
        resident,
        survey,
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
    for stage in [CheckStage::Host, CheckStage::Paths] {
        for resource in RESOURCES {
            resource.check(stage, tree, &mut check);
        }
    }
    check.report.0
}
