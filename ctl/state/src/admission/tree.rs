// SPDX-License-Identifier: GPL-2.0
//! Has each resource report the obstacles in a tree.

use pmig_core::obstacle::source;
use pmig_host::found::Found;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::tree::Tree;
use pmig_resources::registry::stage;
use pmig_vessels::restore_plan::RestorePlan;

/// Adds the obstacles of `tree` to those that its records have shown, and withdraws those that it overcomes.
pub fn judge(tree: &Tree, mode: CaptureMode, found: &mut Vec<Found>) {
    stage!(AdmitTree).for_each(|run| run(tree, mode, found));
    if tree.unsupported_mounts().next().is_some() {
        return;
    }
    match RestorePlan::of(tree) {
        Ok(plan) => stage!(AdmitPlan).for_each(|run| run(tree, &plan, found)),
        Err(error) => found.push(Found::new(&source::ODD_PARENT, error)),
    }
}
