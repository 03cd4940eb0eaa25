// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for Podman containers.

use crate::authz::demands::Violations;
use crate::authz::user::User;
use crate::codec::records::Buffer;
use crate::codec::records::ByteCounts;
use crate::image::error::ImageError;
use crate::image::tree::Tree;
use crate::resource::Resource;
use crate::runtime::podman;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;

pub(crate) struct PodmanResource;

impl Resource for PodmanResource {
    fn kinds(&self) -> &'static [Kind] {
        &[Kind::Container]
    }

    fn decode(
        &self,
        tree: &mut Tree,
        _: &mut ByteCounts,
        record: &Record<'_>,
    ) -> Result<(), ImageError> {
        podman::codec::take(tree, record)
    }

    fn encode(&self, tree: &Tree, out: &mut Buffer) {
        podman::codec::encode(tree, out);
    }

    fn validate(&self, tree: &Tree) -> Result<(), ImageError> {
        podman::codec::validate(tree)
    }

    fn authorize(&self, _: &User, tree: &Tree, found: &mut Violations) {
        found.add_if("a container", tree.container.is_some());
    }
}
