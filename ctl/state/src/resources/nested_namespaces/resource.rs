// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for mount and UTS namespaces of single processes.

use crate::engine::prelude::*;
use crate::resources::nested_namespaces;
use crate::resources::nested_namespaces::restore::NestedNamespaces;

pub(crate) struct NestedNamespacesResource;

impl Resource for NestedNamespacesResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::Space, Kind::SpacePath],
            decode: |tree, _, record| nested_namespaces::codec::take(tree, record),
            encode: nested_namespaces::codec::encode,
            validate: nested_namespaces::codec::validate,
            ..Codec::NONE
        }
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
