// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for mount and UTS namespaces of single processes.

use crate::engine::prelude::*;
use crate::nested_namespaces;
use crate::nested_namespaces::restore::NestedNamespaces;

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

    fn stages(&self) -> &'static [Stage] {
        &[
            CaptureMounts(|tree, _| nested_namespaces::capture::describe(tree)),
            OpenContents(|files| {
                if !files.tree.spaces.is_empty() {
                    files.states.get_mut::<NestedNamespaces>().staged =
                        files.copies.temporary_paths();
                }
                Ok(())
            }),
            RestoreForked(|tree, restore, new| {
                let mut all = restore.store.states.get_mut::<NestedNamespaces>();
                let from = (restore.helper, &*restore.store);
                // A helper has the namespaces of whichever process forked it.
                if new.by_temporary_helper {
                    all.leave(new.vessel, from.0)?;
                }
                all.enter(tree, (new.vessel, new.image), new.creator, from)
            }),
        ]
    }
}
