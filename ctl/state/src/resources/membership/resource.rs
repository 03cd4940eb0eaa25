// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for audit sessions, cgroup v1 membership and autogroups.

use crate::authz::demands::Violations;
use crate::authz::user::User;
use crate::capture::error::CaptureError;
use crate::codec::records::Buffer;
use crate::codec::records::ByteCounts;
use crate::image::error::ImageError;
use crate::image::tree::Tree;
use crate::resource::Capture;
use crate::resource::CaptureStage;
use crate::resource::Check;
use crate::resource::CheckStage;
use crate::resource::Resource;
use crate::resource::Restore;
use crate::resource::RestoreStage;
use crate::resources::membership;
use crate::resources::membership::cgroup_v1;
use crate::resources::membership::loginuid::Logins;
use crate::restorer::error::VesselError;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;

pub(crate) struct MembershipResource;

impl Resource for MembershipResource {
    fn kinds(&self) -> &'static [Kind] {
        &[Kind::Login, Kind::CgroupV1, Kind::Autogroup]
    }

    fn decode(
        &self,
        tree: &mut Tree,
        _: &mut ByteCounts,
        record: &Record<'_>,
    ) -> Result<(), ImageError> {
        membership::codec::take(&mut tree.memberships, record)
    }

    fn encode(&self, tree: &Tree, out: &mut Buffer) {
        membership::codec::encode(&tree.memberships, out);
    }

    fn validate(&self, tree: &Tree) -> Result<(), ImageError> {
        membership::codec::validate(tree)
    }

    fn authorize(&self, _: &User, _: &Tree, _: &mut Violations) {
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
        stage: RestoreStage,
        tree: &Tree,
        restore: &mut Restore<'_>,
    ) -> Result<(), VesselError> {
        match stage {
            RestoreStage::Limits => {
                let vessels = restore.vessels;
                let host_tid = |tid| vessels.values().find_map(|vessel| vessel.host_tid(tid));
                restore
                    .notes
                    .extend(restore.state.cgroups_v1.join(tree, host_tid));
                let notes = membership::restore::set(tree, |index| restore.pid(index));
                restore.notes.extend(notes);
                Ok(())
            }
            RestoreStage::Security => {
                restore.state.subjects.logins = Logins::open(tree, restore.notes);
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
