// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for the namespaces of the whole tree.

use crate::engine::demands::Demands;
use crate::engine::resource::Capture;
use crate::engine::resource::CaptureStage;
use crate::engine::resource::Resource;
use crate::engine::resource::Restore;
use crate::engine::resource::RestoreStage;
use crate::error::CaptureError;
use crate::image::error::ImageError;
use crate::image::records::Buffer;
use crate::image::records::ByteCounts;
use crate::image::tree::Tree;
use crate::resources::namespaces;
use crate::user::User;
use pmig_host::error::VesselError;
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

    fn authorize(&self, _: &User, tree: &Tree, found: &mut Demands) {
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

    fn restore(
        &self,
        stage: RestoreStage<'_>,
        tree: &Tree,
        restore: &mut Restore<'_>,
    ) -> Result<(), VesselError> {
        match stage {
            RestoreStage::Inherited { .. } => namespaces::restore::unshare(restore.helper, tree),
            _ => Ok(()),
        }
    }
}
