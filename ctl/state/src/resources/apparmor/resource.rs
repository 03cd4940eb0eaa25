// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for AppArmor labels.

use crate::engine::demands::Demands;
use crate::engine::resource::Capture;
use crate::engine::resource::CaptureStage;
use crate::engine::resource::Check;
use crate::engine::resource::CheckStage;
use crate::engine::resource::ModuleRecords;
use crate::engine::resource::RecordStage;
use crate::engine::resource::Resource;
use crate::engine::resource::Restore;
use crate::engine::resource::RestoreStage;
use crate::error::CaptureError;
use crate::image::error::ImageError;
use crate::image::records::Buffer;
use crate::image::records::ByteCounts;
use crate::image::tree::Tree;
use crate::resources::apparmor;
use crate::user::User;
use pmig_host::error::VesselError;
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

    fn authorize(&self, _: &User, _: &Tree, _: &mut Demands) {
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
        stage: RestoreStage<'_>,
        tree: &Tree,
        restore: &mut Restore<'_>,
    ) -> Result<(), VesselError> {
        if matches!(stage, RestoreStage::Installed) {
            restore.store.lent = apparmor::restore::reach(restore.helper, tree, restore.store)?;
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
