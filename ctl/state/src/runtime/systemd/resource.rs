// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for systemd services.

use crate::authz::demands::Violations;
use crate::authz::user::User;
use crate::codec::records::Buffer;
use crate::codec::records::ByteCounts;
use crate::image::error::ImageError;
use crate::image::tree::Tree;
use crate::resource::Resource;
use crate::runtime::systemd;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;

pub(crate) struct SystemdResource;

impl Resource for SystemdResource {
    fn kinds(&self) -> &'static [Kind] {
        &[Kind::Service]
    }

    fn decode(
        &self,
        tree: &mut Tree,
        _: &mut ByteCounts,
        record: &Record<'_>,
    ) -> Result<(), ImageError> {
        systemd::codec::take(tree, record)
    }

    fn encode(&self, tree: &Tree, out: &mut Buffer) {
        systemd::codec::encode(tree, out);
    }

    fn validate(&self, tree: &Tree) -> Result<(), ImageError> {
        systemd::codec::validate(tree)
    }

    fn authorize(&self, _: &User, tree: &Tree, found: &mut Violations) {
        found.extend(tree.services.iter().map(|one| one.name.clone()));
    }
}
