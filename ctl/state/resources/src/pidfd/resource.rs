// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for pidfds.

use crate::engine::prelude::*;
use crate::pidfd;
use pmig_compat::kernel_features;
use pmig_image::limits::MAX_FILES;
use pmig_image::records::push_record;
use pmig_image::references::require_records;
use pmig_image::tree::Uses;
use pmig_wire::pidfd::Pidfd;
use pmig_wire::pidfd::PidfdInode;
use pmig_wire::pidfd::Target;

pub(crate) struct PidfdResource;

impl Resource for PidfdResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::Pidfd],
            decode: |tree, _, record| push_record(&mut tree.pidfds, MAX_FILES, record),
            sort: |tree| tree.pidfds.sort_by_key(|one| one.file.get()),
            encode: |tree, out| out.records(&tree.pidfds),
            validate: pidfd::validate::validate,
            require_complete,
        }
    }

    fn authorize(&self, _: &User, _: &Tree, _: &mut Demands) {
        // Needs no privileges.
    }

    fn file_kinds(&self) -> &'static [FileKind] {
        &[FileKind::Pidfd]
    }

    fn needs(&self, tree: &Tree, needs: &mut Needs) {
        needs.helpers += pidfd::restore::helpers(tree);
    }

    fn stages(&self) -> &'static [Stage] {
        &[
            CaptureOpenFiles(|tree, capture| pidfd::capture::describe(tree, capture.mode)),
            CheckHost(|tree, check| {
                let has_failed =
                    |one: &Pidfd| one.target.get() == Target::Gone as u32 && one.number.get() != 0;
                let is_needed = tree.pidfds.iter().any(has_failed);
                kernel_features::PIDFD_STATUS.require(is_needed, &mut check.report);
            }),
            OpenChannels(pidfd::restore::gone),
            RestoreLateFiles(|tree, restore| {
                pidfd::restore::open(restore.helper, tree, restore.store)
            }),
            ModuleObjects(|tree, process, out| first_held(tree, process.uses, process.index, out)),
        ]
    }
}

/// Appends the inode numbers of the pidfds whose first holder is the process at `index`.
fn first_held(tree: &Tree, uses: &Uses<'_>, index: usize, buffer: &mut Buffer) {
    for one in &tree.pidfds {
        let first = uses.descriptors(one.file.get()).first();
        let first = first.filter(|first| first.place == index);
        if let Some((first, of)) = first.zip(tree.file(one.file.get())) {
            let here = PidfdInode {
                fd: first.descriptor.fd,
                tid: first.tid.into(),
                inode: of.file.inode,
            };
            buffer.record(&here, &[]);
        }
    }
}

fn require_complete(tree: &Tree) -> Result<(), ImageError> {
    require_records(
        tree,
        FileKind::Pidfd,
        Kind::Pidfd,
        tree.pidfds.iter().map(|one| one.file.get()),
    )
}
