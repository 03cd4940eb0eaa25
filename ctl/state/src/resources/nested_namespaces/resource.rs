// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for mount and UTS namespaces of single processes.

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
use crate::resources::nested_namespaces;
use crate::resources::nested_namespaces::restore::NestedNamespaces;
use crate::user::User;
use pmig_host::error::VesselError;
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

    fn authorize(&self, _: &User, tree: &Tree, found: &mut Demands) {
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

    fn restore(
        &self,
        stage: RestoreStage<'_>,
        tree: &Tree,
        restore: &mut Restore<'_>,
    ) -> Result<(), VesselError> {
        let RestoreStage::Forked {
            vessel,
            image,
            creator,
            by_temporary_helper,
        } = stage
        else {
            return Ok(());
        };
        let (mut all, from) = (
            restore.store.states.get_mut::<NestedNamespaces>(),
            (restore.helper, &*restore.store),
        );
        // A helper has the namespaces of whichever process forked it.
        if by_temporary_helper {
            all.leave(vessel, from)?;
        }
        all.enter(tree, (vessel, image), creator, from)
    }
}
