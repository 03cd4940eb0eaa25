// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for systemd services.

use crate::engine::demands::Demands;
use crate::engine::obstacles::withdraw;
use crate::engine::resource::AdmissionStage;
use crate::engine::resource::Resource;
use crate::image::error::ImageError;
use crate::image::records::Buffer;
use crate::image::records::ByteCounts;
use crate::image::tree::Tree;
use crate::resources::service;
use crate::user::User;
use pmig_core::obstacle::source;
use pmig_host::found::Found;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;

pub(crate) struct ServiceResource;

impl Resource for ServiceResource {
    fn kinds(&self) -> &'static [Kind] {
        &[Kind::Service]
    }

    fn decode(
        &self,
        tree: &mut Tree,
        _: &mut ByteCounts,
        record: &Record<'_>,
    ) -> Result<(), ImageError> {
        service::codec::take(tree, record)
    }

    fn encode(&self, tree: &Tree, out: &mut Buffer) {
        service::codec::encode(tree, out);
    }

    fn validate(&self, tree: &Tree) -> Result<(), ImageError> {
        service::codec::validate(tree)
    }

    fn authorize(&self, _: &User, tree: &Tree, found: &mut Demands) {
        found.extend(tree.services.iter().map(|one| one.name.clone()));
    }

    fn obstacles(&self, stage: AdmissionStage<'_>, found: &mut Vec<Found>) {
        let AdmissionStage::Plan(tree, _) = stage else {
            return;
        };
        for one in &tree.services {
            withdraw(found, &[&source::CGROUP_CHANGES]);
            let what = match one.is_parted {
                true => &source::SERVICE_PARTED,
                false => &source::SERVICE_MOVES,
            };
            found.push(Found::new(what, &one.name));
        }
    }
}
