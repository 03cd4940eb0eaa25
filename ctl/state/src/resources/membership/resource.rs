// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for audit sessions, cgroup v1 membership and autogroups.

use crate::engine::prelude::*;
use crate::resources::membership;
use crate::resources::membership::cgroup_v1;
use crate::resources::membership::cgroup_v1::CgroupsV1;
use crate::resources::membership::loginuid::Logins;

pub(crate) struct MembershipResource;

impl Resource for MembershipResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::Login, Kind::CgroupV1, Kind::Autogroup],
            decode: |tree, _, record| membership::codec::take(&mut tree.memberships, record),
            encode: |tree, out| membership::codec::encode(&tree.memberships, out),
            validate: membership::codec::validate,
            ..Codec::NONE
        }
    }

    fn authorize(&self, _: &User, _: &Tree, _: &mut Demands) {
        // They are restored with the user's permissions and login UID, whatever the image says.
    }

    fn capture(
        &self,
        stage: CaptureStage,
        tree: &mut Tree,
        _: &mut Capture<'_>,
    ) -> Result<(), CaptureError> {
        match stage {
            CaptureStage::Environment => membership::capture::describe(tree),
            _ => Ok(()),
        }
    }

    fn check(&self, stage: CheckStage, tree: &Tree, check: &mut Check<'_>) {
        if stage == CheckStage::Host {
            cgroup_v1::check(tree, &mut check.report);
        }
    }

    fn restore(
        &self,
        stage: RestoreStage<'_>,
        tree: &Tree,
        restore: &mut Restore<'_>,
    ) -> Result<(), VesselError> {
        let (states, vessels) = (&restore.store.states, restore.vessels);
        match stage {
            RestoreStage::Inherited { .. } => {
                let of_namespace = |tid| (tid == 0).then(|| restore.helper.pid());
                restore
                    .notes
                    .extend(states.get_mut::<CgroupsV1>().join(tree, of_namespace));
            }
            RestoreStage::Limits => {
                let host_tid = |tid| vessels.values().find_map(|vessel| vessel.host_tid(tid));
                restore
                    .notes
                    .extend(states.get_mut::<CgroupsV1>().join(tree, host_tid));
                let notes = membership::restore::set(tree, |index| restore.pid(index));
                restore.notes.extend(notes);
                *states.get_mut() = Logins::open(tree, restore.notes);
            }
            _ => {}
        }
        Ok(())
    }

    fn module_records(
        &self,
        stage: RecordStage,
        _: &Tree,
        process: &ModuleRecords<'_>,
        out: &mut Buffer,
    ) {
        if stage == RecordStage::Credentials {
            let logins = process.states.get::<Logins>();
            for one in process
                .tasks
                .iter()
                .filter_map(|task| logins.of_task(*task))
            {
                out.record(&one, &[]);
            }
        }
    }
}
