// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for the mount namespace.

use crate::authz::demands::Violations;
use crate::authz::user::User;
use crate::capture::error::CaptureError;
use crate::codec::records::Buffer;
use crate::codec::records::ByteCounts;
use crate::image::error::ImageError;
use crate::image::tree::Tree;
use crate::resource::Capture;
use crate::resource::CaptureStage;
use crate::resource::Resource;
use crate::resource::Restore;
use crate::resource::RestoreStage;
use crate::resources::mounts;
use crate::restorer::error::VesselError;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;

pub(crate) struct MountsResource;

impl Resource for MountsResource {
    fn kinds(&self) -> &'static [Kind] {
        &[Kind::Mount, Kind::MountNode]
    }

    fn decode(
        &self,
        tree: &mut Tree,
        _: &mut ByteCounts,
        record: &Record<'_>,
    ) -> Result<(), ImageError> {
        mounts::codec::take(tree, record)
    }

    fn encode(&self, tree: &Tree, out: &mut Buffer) {
        mounts::codec::encode(&tree.mounts, &tree.nodes, out);
    }

    fn validate(&self, tree: &Tree) -> Result<(), ImageError> {
        mounts::codec::validate(tree)
    }

    fn authorize(&self, _: &User, tree: &Tree, found: &mut Violations) {
        found.add_if("a mount", !tree.mounts.is_empty());
    }

    fn capture(
        &self,
        stage: CaptureStage,
        tree: &mut Tree,
        capture: &mut Capture<'_>,
    ) -> Result<(), CaptureError> {
        match stage {
            CaptureStage::Mounts => {
                mounts::capture::describe(tree, capture.container);
                Ok(())
            }
            CaptureStage::FileList => {
                mounts::contents::contents(tree);
                Ok(())
            }
            _ => Ok(()),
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
                mounts::restore::mount_nested_procfs(tree, |index| restore.pid(index))
            }
            _ => Ok(()),
        }
    }
}
