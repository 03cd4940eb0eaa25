// SPDX-License-Identifier: GPL-2.0
//! Fits a plan to its destination.

use crate::plan::Plan;
use crate::survey::Survey;
use pmig_net::transport::address::PeerAddress;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::ObstacleReport;
use pmig_runtime::container::image::EngineKind;
use pmig_runtime::container::layer::is_layer;
use pmig_state::earlier_peer;
use pmig_state::resources::container::codec;
use pmig_state::resources::data::resource::workload_among;

impl Survey {
    /// Fails if `plan` has a flag for data that would be ignored. A drain has one `--bandwidth` for all its jobs.
    pub(crate) fn ensure_flags_apply(&self, plan: &Plan) -> Result<(), Failure> {
        let is_limited =
            plan.bandwidth.is_some() && !(plan.options.home.is_drain() && plan.replicates);
        let has_flags = is_limited || !plan.left_dirs.is_empty();
        if !has_flags
            || plan.grouped().is_some()
            || self.has_workload()
            || self.obstacles.iter().any(ObstacleReport::refuses)
        {
            return Ok(());
        }
        let (code, need) = if plan.replicates || plan.user.is_some() {
            (
                FailureCode::NotMovable,
                "a service or container that root migrates",
            )
        } else {
            (
                FailureCode::PeerVersion,
                "pmig 0.6.0 or later on the destination",
            )
        };
        Err(Failure::new(
            code,
            format!("--leave-dir and --bandwidth need {need}"),
        ))
    }

    /// Turns off in `plan` what the agent at `address`, with this `version` and these `facts`, cannot do. Returns whether this
    /// survey has used any of that, and must be repeated.
    pub(crate) fn narrow(
        &self,
        plan: &mut Plan,
        address: &PeerAddress,
        version: &str,
        facts: &[u8],
    ) -> bool {
        plan.replicates &= earlier_peer::replicates_data(version);
        plan.has_maintenance &= earlier_peer::has_maintenance(version);
        plan.forwards_udp &= earlier_peer::forwards_udp(version);
        plan.replicates_layers &= earlier_peer::replicates_layers(version);
        let has_layer = || {
            let workload = workload_among(&self.records);
            matches!(workload, Ok(Some(workload)) if workload.items.iter().any(is_layer))
        };
        plan.archives_root = !earlier_peer::replicates_incus(version)
            && codec::among(&self.records).is_some_and(|image| image.engine == EngineKind::Incus);
        self.narrow_options(&mut plan.options, address, facts)
            || plan.archives_root
            || (!plan.replicates_layers && has_layer())
            || (!(plan.has_maintenance && plan.forwards_udp) && self.has_workload())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_host::workload::DataItem;
    use pmig_host::workload::Treatment;
    use pmig_host::workload::Workload;
    use pmig_proto::Target;
    use pmig_state::image::data;
    use pmig_state::image::tree::Tree;

    #[test]
    fn an_earlier_peer_is_offered_no_writable_layer() {
        let mut tree = Tree::default();
        let items = vec![DataItem {
            path: "/upper".into(),
            treatment: Treatment::Managed,
            reason: "writable layer".into(),
            ..DataItem::default()
        }];
        let workload = Workload {
            items,
            ..Workload::default()
        };
        data::set_workload(&mut tree, Some(workload));
        let survey = Survey {
            records: tree.to_records(),
            ..Survey::default()
        };
        let address = PeerAddress::parse("b", 1).expect("an address");
        for (version, is_earlier) in [("0.9.0+1.gab", true), (crate::VERSION, false)] {
            let mut plan = Plan::of(Target::Process(5));
            assert_eq!(survey.narrow(&mut plan, &address, version, &[]), is_earlier);
            assert_eq!(plan.replicates_layers, !is_earlier);
        }
    }

    #[test]
    fn an_earlier_peer_is_offered_no_workload() {
        let mut tree = Tree::default();
        data::set_workload(&mut tree, Some(Workload::default()));
        let survey = Survey {
            records: tree.to_records(),
            ..Survey::default()
        };
        let address = PeerAddress::parse("b", 1).expect("an address");
        let mut plan = Plan::of(Target::Process(5));
        assert!(survey.narrow(&mut plan, &address, "0.8.0", &[]));
        assert!(plan.has_maintenance && !plan.forwards_udp);
        for (version, is_earlier, code) in [
            ("0.5.0+1.gab", true, FailureCode::PeerVersion),
            (crate::VERSION, false, FailureCode::NotMovable),
        ] {
            let mut plan = Plan::of(Target::Process(5));
            plan.left_dirs.push("/a".into());
            assert_eq!(survey.ensure_flags_apply(&plan), Ok(()));
            assert_eq!(survey.narrow(&mut plan, &address, version, &[]), is_earlier);
            assert_eq!(plan.replicates, !is_earlier);
            let plain = Survey::default().ensure_flags_apply(&plan);
            assert_eq!(plain.map_err(|failure| failure.code), Err(code));
        }
    }
}
