// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for the mount namespace.

use crate::engine::prelude::*;
use crate::resources::mounts;
use pmig_core::obstacle::source;
use pmig_wire::mount::MountSource;

pub(crate) struct MountsResource;

impl Resource for MountsResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::Mount, Kind::MountNode],
            decode: |tree, _, record| mounts::codec::take(tree, record),
            encode: |tree, out| mounts::codec::encode(&tree.mounts, &tree.nodes, out),
            validate: mounts::codec::validate,
            ..Codec::NONE
        }
    }

    fn authorize(&self, _: &User, tree: &Tree, found: &mut Demands) {
        found.add_if("a mount", !tree.mounts.is_empty());
    }

    fn obstacles(&self, stage: AdmissionStage<'_>, found: &mut Vec<Found>) {
        match stage {
            AdmissionStage::Tree(tree, _) => found.extend(tree.unsupported_mounts().map(|one| {
                let [path, what] =
                    [&one.path, &one.from].map(|bytes| String::from_utf8_lossy(bytes));
                Found::new(&source::MOUNT_KIND, format!("{path} ({what})"))
            })),
            AdmissionStage::Plan(tree, _) => found.extend(overlays(tree)),
            AdmissionStage::Records(..) => {}
        }
    }

    fn capture(
        &self,
        stage: CaptureStage,
        tree: &mut Tree,
        capture: &mut Capture<'_>,
    ) -> Result<(), CaptureError> {
        match stage {
            CaptureStage::Mounts => {
                mounts::capture::describe(tree, capture.container);
                Ok(())
            }
            CaptureStage::View if tree.copied.is_unprivileged => {
                mounts::capture::leave_inherited(tree);
                Ok(())
            }
            CaptureStage::FileList => {
                mounts::contents::contents(tree);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn restore(
        &self,
        stage: RestoreStage<'_>,
        tree: &Tree,
        restore: &mut Restore<'_>,
    ) -> Result<(), VesselError> {
        match stage {
            RestoreStage::Spawned {
                has_pid_namespace: true,
                ..
            } => mounts::restore::renew_proc(tree, restore.helper.pid()),
            RestoreStage::Limits => {
                mounts::restore::mount_nested_procfs(tree, |index| restore.pid(index))
            }
            _ => Ok(()),
        }
    }
}

/// Returns a note for each overlayfs mount, whose upper layer moves too.
fn overlays(tree: &Tree) -> impl Iterator<Item = Found> + '_ {
    let all = tree.mounts.iter();
    let all = all.filter(|one| one.source == MountSource::Overlay);
    let paths = all.map(|one| String::from_utf8_lossy(&one.path));
    paths.map(|path| Found::new(&source::OVERLAY_MOVES, path))
}
