// SPDX-License-Identifier: GPL-2.0
//! Has each resource report the obstacles in a tree.

use crate::engine::resource::AdmissionStage;
use crate::image::capture_mode::CaptureMode;
use crate::image::tree::Tree;
use crate::registry::RESOURCES;
use crate::vessels::restore_plan::RestorePlan;
use pmig_core::obstacle::source;
use pmig_host::found::Found;

/// Adds the obstacles of `tree` to those that its records have shown, and withdraws those that it overcomes.
pub fn judge(tree: &Tree, mode: CaptureMode, found: &mut Vec<Found>) {
    run(AdmissionStage::Tree(tree, mode), found);
    if tree.unsupported_mounts().next().is_some() {
        return;
    }
    match RestorePlan::of(tree) {
        Ok(plan) => run(AdmissionStage::Plan(tree, &plan), found),
        Err(error) => found.push(Found::new(&source::ODD_PARENT, error)),
    }
}

fn run(stage: AdmissionStage<'_>, found: &mut Vec<Found>) {
    RESOURCES
        .iter()
        .for_each(|resource| resource.obstacles(stage, found));
}
