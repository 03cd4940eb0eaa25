// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for AppArmor labels.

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
use crate::resource::ModuleRecords;
use crate::resource::RecordStage;
use crate::resource::Resource;
use crate::resource::Restore;
use crate::resource::RestoreStage;
use crate::resources::apparmor;
use crate::restorer::error::VesselError;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;

pub(crate) struct ApparmorResource;

impl Resource for ApparmorResource {
    fn kinds(&self) -> &'static [Kind] {
        &[Kind::Label, Kind::FileLabel, Kind::Profile]
    }

    fn decode(
        &self,
        tree: &mut Tree,
        _: &mut ByteCounts,
        record: &Record<'_>,
    ) -> Result<(), ImageError> {
        apparmor::codec::take(&mut tree.labels, record)
    }

    fn encode(&self, tree: &Tree, out: &mut Buffer) {
        apparmor::codec::encode(&tree.labels, out);
    }

    fn validate(&self, tree: &Tree) -> Result<(), ImageError> {
        apparmor::codec::validate(tree)
    }

    fn authorize(&self, _: &User, _: &Tree, _: &mut Violations) {
        // Needs no privileges.
    }

    fn capture(
        &self,
        stage: CaptureStage,
        tree: &mut Tree,
        capture: &mut Capture<'_>,
    ) -> Result<(), CaptureError> {
        if stage == CaptureStage::Environment {
            apparmor::capture::describe(tree, capture.mode);
        }
        Ok(())
    }

    fn check(&self, stage: CheckStage, tree: &Tree, check: &mut Check<'_>) {
        if stage == CheckStage::Host {
            apparmor::restore::check(tree, &mut check.report);
        }
    }

    fn restore(
        &self,
        stage: RestoreStage,
        tree: &Tree,
        restore: &mut Restore<'_>,
    ) -> Result<(), VesselError> {
        if stage == RestoreStage::Installed {
            restore.state.labelled = apparmor::restore::reach(restore.helper, tree, restore.store)?;
        }
        Ok(())
    }

    fn module_records(
        &self,
        stage: RecordStage,
        tree: &Tree,
        process: &ModuleRecords<'_>,
        out: &mut Buffer,
    ) {
        if stage == RecordStage::Labels {
            apparmor::codec::objects(tree, process.index, process.descriptor, out);
        }
    }
}
