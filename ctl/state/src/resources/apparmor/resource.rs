// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for AppArmor labels.

use crate::engine::prelude::*;
use crate::resources::apparmor;

pub(crate) struct ApparmorResource;

impl Resource for ApparmorResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::Label, Kind::FileLabel, Kind::Profile],
            decode: |tree, _, record| apparmor::codec::take(&mut tree.labels, record),
            encode: |tree, out| apparmor::codec::encode(&tree.labels, out),
            validate: apparmor::codec::validate,
            ..Codec::NONE
        }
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
