// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for open pseudo-files.

use crate::engine::prelude::*;
use crate::files;
use crate::kernel_files;
use pmig_image::limits::MAX_FILES;
use pmig_image::records::push_record;
use pmig_image::references::require_records;
use pmig_image::tree::Uses;

pub(crate) struct KernelFilesResource;

impl Resource for KernelFilesResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::KernelFile],
            decode: |tree, _, record| push_record(&mut tree.kernel_files, MAX_FILES, record),
            sort: |tree| tree.kernel_files.sort_by_key(|one| one.file.get()),
            encode: |tree, out| out.records(&tree.kernel_files),
            validate: kernel_files::validate::validate,
            require_complete,
        }
    }

    fn authorize(&self, _: &User, _: &Tree, _: &mut Demands) {
        // `authz::file_access` checks the paths.
    }

    fn file_kinds(&self) -> &'static [FileKind] {
        &[FileKind::Kernel]
    }

    fn stages(&self) -> &'static [Stage] {
        &[
            CaptureOpenFiles(|tree, capture| kernel_files::capture::describe(tree, capture.mode)),
            CheckHost(|tree, check| kernel_files::restore::check(tree, &mut check.report)),
            RestoreLateFiles(|tree, restore| {
                kernel_files::restore::open(restore.helper, tree, restore.store)
            }),
            ModuleObjects(|tree, process, out| first_held(tree, process.uses, process.index, out)),
        ]
    }
}

/// Appends the pseudo-files (procfs, sysfs, cgroupfs) whose first holder is the process at `index`.
fn first_held(tree: &Tree, uses: &Uses<'_>, index: usize, buffer: &mut Buffer) {
    for one in &tree.kernel_files {
        let first = uses.descriptors(one.file.get()).first();
        // nsfs has neither text nor a check of the opener.
        let is_namespace = tree
            .file(one.file.get())
            .is_some_and(|of| pmig_image::kernel_files::is_namespace(&of.path));
        if let Some(first) = first.filter(|first| first.place == index && !is_namespace) {
            let mut here = *one;
            here.fd = first.descriptor.fd;
            here.tid.set(first.tid);
            buffer.record(&here, &[]);
            files::codec::encode_text(tree, one.file.get(), (first.tid, first.fd()), buffer);
        }
    }
}

fn require_complete(tree: &Tree) -> Result<(), ImageError> {
    require_records(
        tree,
        FileKind::Kernel,
        Kind::KernelFile,
        tree.kernel_files.iter().map(|one| one.file.get()),
    )
}
