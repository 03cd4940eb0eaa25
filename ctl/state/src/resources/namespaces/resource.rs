// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for the namespaces of the whole tree.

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
use crate::resources::namespaces;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;

pub(crate) struct NamespacesResource;

impl Resource for NamespacesResource {
    fn kinds(&self) -> &'static [Kind] {
        &[
            Kind::HostNames,
            Kind::UserNamespace,
            Kind::OwnNamespace,
            Kind::Boot,
        ]
    }

    fn decode(
        &self,
        tree: &mut Tree,
        _: &mut ByteCounts,
        record: &Record<'_>,
    ) -> Result<(), ImageError> {
        namespaces::codec::take(tree, record)
    }

    fn encode(&self, tree: &Tree, out: &mut Buffer) {
        namespaces::codec::encode(tree, out);
    }

    fn validate(&self, tree: &Tree) -> Result<(), ImageError> {
        namespaces::codec::validate(tree)
    }

    fn authorize(&self, _: &User, tree: &Tree, found: &mut Violations) {
        found.add_if("a container", tree.boot.is_some());
        found.add_if("a user namespace", tree.user_namespace.is_some());
        found.add_if(
            "a namespace",
            tree.host_names.is_some()
                || tree.ipc_namespace.is_some()
                || tree.cgroup_namespace.is_some(),
        );
    }

    fn capture(
        &self,
        stage: CaptureStage,
        tree: &mut Tree,
        _: &mut Capture<'_>,
    ) -> Result<(), CaptureError> {
        if stage == CaptureStage::Environment {
            namespaces::capture::describe(tree);
        }
        Ok(())
    }
}
