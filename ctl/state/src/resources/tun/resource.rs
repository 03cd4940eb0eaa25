// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for TUN and TAP devices.

use crate::authz::demands::Violations;
use crate::authz::user::User;
use crate::capture::error::CaptureError;
use crate::codec::records::Buffer;
use crate::codec::records::ByteCounts;
use crate::codec::references::require_records;
use crate::image::error::ImageError;
use crate::image::tree::Tree;
use crate::resource::Capture;
use crate::resource::CaptureStage;
use crate::resource::Check;
use crate::resource::CheckStage;
use crate::resource::OpenStage;
use crate::resource::Resource;
use crate::resources::tun;
use crate::resources::tun::image::TunImage;
use crate::restorer::error::VesselError;
use crate::restorer::fdstore::FileRestorer;
use pmig_wire::file::FileKind;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;

pub(crate) struct TunResource;

impl Resource for TunResource {
    fn kinds(&self) -> &'static [Kind] {
        &[Kind::Tun]
    }

    fn decode(
        &self,
        tree: &mut Tree,
        _: &mut ByteCounts,
        record: &Record<'_>,
    ) -> Result<(), ImageError> {
        tun::codec::take(tree, record)
    }

    fn encode(&self, tree: &Tree, out: &mut Buffer) {
        tun::codec::encode(tree, out);
    }

    fn validate(&self, tree: &Tree) -> Result<(), ImageError> {
        tun::codec::validate(tree)
    }

    fn require_complete(&self, tree: &Tree) -> Result<(), ImageError> {
        require_records(
            tree,
            FileKind::Tun,
            Kind::Tun,
            tree.tuns.iter().map(TunImage::id),
        )
    }

    fn authorize(&self, _: &User, tree: &Tree, found: &mut Violations) {
        found.add_if("a network namespace or device", !tree.tuns.is_empty());
    }

    fn capture(
        &self,
        stage: CaptureStage,
        tree: &mut Tree,
        capture: &mut Capture<'_>,
    ) -> Result<(), CaptureError> {
        match stage {
            CaptureStage::Environment => tun::capture::describe(tree, capture.mode),
            _ => Ok(()),
        }
    }

    fn check(&self, stage: CheckStage, tree: &Tree, check: &mut Check<'_>) {
        if stage == CheckStage::Host {
            tun::restore::check_flags(tree, &mut check.report);
            tun::restore::check(tree, &mut check.report);
        }
    }

    fn file_kinds(&self) -> &'static [FileKind] {
        &[FileKind::Tun]
    }

    fn open(&self, stage: OpenStage, restorer: &FileRestorer<'_>) -> Result<(), VesselError> {
        match stage {
            OpenStage::Channels => tun::restore::make(restorer),
            _ => Ok(()),
        }
    }
}
