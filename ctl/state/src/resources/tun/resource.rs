// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for TUN and TAP devices.

use crate::engine::demands::Demands;
use crate::engine::fdstore::FileRestorer;
use crate::engine::resource::Capture;
use crate::engine::resource::CaptureStage;
use crate::engine::resource::Check;
use crate::engine::resource::CheckStage;
use crate::engine::resource::OpenStage;
use crate::engine::resource::Resource;
use crate::error::CaptureError;
use crate::image::error::ImageError;
use crate::image::records::Buffer;
use crate::image::records::ByteCounts;
use crate::image::references::require_records;
use crate::image::tree::Tree;
use crate::image::tun::TunImage;
use crate::resources::tun;
use crate::user::User;
use pmig_host::error::VesselError;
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

    fn authorize(&self, _: &User, tree: &Tree, found: &mut Demands) {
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
