// SPDX-License-Identifier: GPL-2.0
//! Fake processes as the workloads of a group.

use crate::plan::MemberPlan;
use crate::plan::Plan;
use pmig_host::workload::Member;
use pmig_host::workload::Workload;
use pmig_image::tree::Tree;
use pmig_proto::Target;
use pmig_resources::codec::tree::TreeCodec;

pub(super) fn plans(plan: &Plan, pids: &[u32]) -> Vec<Plan> {
    let targets = Vec::from_iter(pids.iter().copied().map(Target::Process));
    let member = |(predecessors, target): (usize, &Target)| Plan {
        member: Some(MemberPlan {
            name: name_of(target),
            is_named: *target == plan.request.target,
            reason: (*target != plan.request.target).then(|| "it is connected".to_owned()),
            targets: targets.clone(),
            predecessors,
            pod_size: 1,
            shares_with_container: false,
            shares_data: true,
            discovery: None,
        }),
        ..plan.with_target(target.clone())
    };
    targets.iter().enumerate().map(member).collect()
}

fn name_of(target: &Target) -> String {
    format!("w{}", target.pid())
}

/// Returns the records of a member's workload.
pub(super) fn records(plan: &Plan) -> Vec<u8> {
    let Some(member) = plan.member.as_ref() else {
        return Vec::new();
    };
    let group = member.targets.iter().map(|target| Member {
        name: name_of(target),
        ..Member::default()
    });
    let tree = Tree {
        workload: Some(Workload {
            name: member.name.clone(),
            group: group.collect(),
            ..Workload::default()
        }),
        ..Tree::default()
    };
    tree.to_records()
}
