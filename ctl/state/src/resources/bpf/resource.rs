// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for BPF maps.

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
use crate::image::tree::Tree;
use crate::resources::bpf;
use crate::user::User;
use pmig_host::error::VesselError;
use pmig_wire::file::FileKind;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;

pub(crate) struct BpfResource;

impl Resource for BpfResource {
    fn kinds(&self) -> &'static [Kind] {
        &[Kind::BpfMap, Kind::BpfData]
    }

    fn decode(
        &self,
        tree: &mut Tree,
        _: &mut ByteCounts,
        record: &Record<'_>,
    ) -> Result<(), ImageError> {
        bpf::codec::take(&mut tree.bpf_maps, record)
    }

    fn encode(&self, tree: &Tree, out: &mut Buffer) {
        bpf::codec::encode(&tree.bpf_maps, out);
    }

    fn validate(&self, tree: &Tree) -> Result<(), ImageError> {
        bpf::codec::validate(tree)
    }

    fn require_complete(&self, tree: &Tree) -> Result<(), ImageError> {
        bpf::codec::complete(tree)
    }

    fn authorize(&self, _: &User, tree: &Tree, found: &mut Demands) {
        found.add_if("a BPF map", !tree.bpf_maps.is_empty());
    }

    fn capture(
        &self,
        stage: CaptureStage,
        tree: &mut Tree,
        capture: &mut Capture<'_>,
    ) -> Result<(), CaptureError> {
        match stage {
            CaptureStage::OpenFiles => bpf::capture::describe(tree, capture.mode),
            _ => Ok(()),
        }
    }

    fn check(&self, stage: CheckStage, tree: &Tree, check: &mut Check<'_>) {
        if stage == CheckStage::Host {
            bpf::restore::check(tree, &mut check.report);
        }
    }

    fn file_kinds(&self) -> &'static [FileKind] {
        &[FileKind::BpfMap]
    }

    fn open(&self, stage: OpenStage, restorer: &FileRestorer<'_>) -> Result<(), VesselError> {
        match stage {
            OpenStage::Objects => bpf::restore::make(restorer),
            _ => Ok(()),
        }
    }
}
