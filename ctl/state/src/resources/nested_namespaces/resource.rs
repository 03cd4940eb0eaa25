// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for mount and UTS namespaces of single processes.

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
use crate::resources::nested_namespaces;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;

pub(crate) struct NestedNamespacesResource;

impl Resource for NestedNamespacesResource {
    fn kinds(&self) -> &'static [Kind] {
        &[Kind::Space, Kind::SpacePath]
    }

    fn decode(
        &self,
        tree: &mut Tree,
        _: &mut ByteCounts,
        record: &Record<'_>,
    ) -> Result<(), ImageError> {
        nested_namespaces::codec::take(tree, record)
    }

    fn encode(&self, tree: &Tree, out: &mut Buffer) {
        nested_namespaces::codec::encode(tree, out);
    }

    fn validate(&self, tree: &Tree) -> Result<(), ImageError> {
        nested_namespaces::codec::validate(tree)
    }

    fn authorize(&self, _: &User, tree: &Tree, found: &mut Violations) {
        found.add_if("a mount", !tree.spaces.is_empty());
    }

    fn capture(
        &self,
        stage: CaptureStage,
        tree: &mut Tree,
        _: &mut Capture<'_>,
    ) -> Result<(), CaptureError> {
        if stage == CaptureStage::Mounts {
            nested_namespaces::capture::describe(tree);
        }
        Ok(())
    }
}
