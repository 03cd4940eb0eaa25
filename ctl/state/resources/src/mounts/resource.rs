// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for the mount namespace.

use crate::engine::prelude::*;
use crate::mounts;
use pmig_core::obstacle::source;
use pmig_wire::mount::MountSource;

pub(crate) struct MountsResource;

impl Resource for MountsResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[
                Kind::Mount,
                Kind::MountNode,
                Kind::NodeXattr,
                Kind::BindDigest,
            ],
            decode: |tree, _, record| match record.kind {
                Kind::NodeXattr => mounts::xattrs::decode(tree, record),
                Kind::BindDigest => mounts::binds::decode(tree, record),
                _ => mounts::codec::take(tree, record),
            },
            encode: |tree, out| {
                mounts::codec::encode(&tree.mounts, &tree.nodes, out);
                mounts::xattrs::encode(tree, out);
                mounts::binds::encode(tree, out);
            },
            validate: |tree| {
                mounts::codec::validate(tree).and_then(|()| mounts::xattrs::validate(tree))
            },
            ..Codec::NONE
        }
    }

    fn authorize(&self, user: &User, tree: &Tree, found: &mut Demands) {
        // His own engine makes those of a container.
        found.add_if(
            "a mount",
            !tree.mounts.is_empty() && !user.is_in_container(),
        );
        found.add_if(
            "a privileged extended attribute",
            mounts::xattrs::is_any_privileged(tree),
        );
    }

    fn stages(&self) -> &'static [Stage] {
        &[
            CaptureMounts(mounts::capture::describe),
            CaptureView(|tree| {
                if tree.copied.is_unprivileged {
                    mounts::capture::leave_inherited(tree);
                }
            }),
            CaptureFileList(|tree, capture| mounts::contents::contents(tree, capture.mode)),
            CaptureFileMetadata(|tree, _| mounts::xattrs::capture(tree)),
            AdmitTree(|tree, mode, found| {
                // While it runs, files are deleted between the walk and the manifest.
                if mode == CaptureMode::Frozen && tree.unsupported_mounts().next().is_none() {
                    found.extend(mounts::container::uncopied_files(tree));
                }
                for one in tree.unsupported_mounts() {
                    let [path, what] =
                        [&one.path, &one.from].map(|bytes| String::from_utf8_lossy(bytes));
                    found.push(Found::new(&source::MOUNT_KIND, format!("{path} ({what})")));
                }
            }),
            AdmitPlan(|tree, _, found| found.extend(overlays(tree))),
            RestoreSpawned(
                |tree, restore, _, has_pid_namespace| match has_pid_namespace {
                    true => mounts::restore::renew_proc(tree, restore.helper.pid()),
                    false => Ok(()),
                },
            ),
            RestorePrivileged(|tree, _| {
                mounts::container::require_replicas(tree)?;
                mounts::xattrs::restore(tree)
            }),
            RestoreLimits(|tree, restore| {
                mounts::restore::mount_nested_procfs(tree, |index| restore.pid(index))
            }),
        ]
    }
}

/// Returns a note for each overlayfs mount, whose upper layer moves too.
fn overlays(tree: &Tree) -> impl Iterator<Item = Found> + '_ {
    let all = tree.mounts.iter();
    let all = all.filter(|one| one.source == MountSource::Overlay);
    let paths = all.map(|one| String::from_utf8_lossy(&one.path));
    paths.map(|path| Found::new(&source::OVERLAY_MOVES, path))
}
