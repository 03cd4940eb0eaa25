// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for open pseudo-files.

use crate::engine::demands::Demands;
use crate::engine::resource::Capture;
use crate::engine::resource::CaptureStage;
use crate::engine::resource::Check;
use crate::engine::resource::CheckStage;
use crate::engine::resource::ModuleRecords;
use crate::engine::resource::RecordStage;
use crate::engine::resource::Resource;
use crate::engine::resource::Restore;
use crate::engine::resource::RestoreStage;
use crate::error::CaptureError;
use crate::image;
use crate::image::error::ImageError;
use crate::image::limits::MAX_FILES;
use crate::image::records::parse;
use crate::image::records::push;
use crate::image::records::Buffer;
use crate::image::records::ByteCounts;
use crate::image::references::require_records;
use crate::image::tree::Tree;
use crate::image::tree::Uses;
use crate::resources::files;
use crate::resources::kernel_files;
use crate::user::User;
use pmig_host::error::VesselError;
use pmig_wire::file::FileKind;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;

pub(crate) struct KernelFilesResource;

impl Resource for KernelFilesResource {
    fn kinds(&self) -> &'static [Kind] {
        &[Kind::KernelFile]
    }

    fn decode(
        &self,
        tree: &mut Tree,
        _: &mut ByteCounts,
        record: &Record<'_>,
    ) -> Result<(), ImageError> {
        push(
            &mut tree.kernel_files,
            record.kind,
            MAX_FILES,
            *parse(record)?.0,
        )
    }

    fn sort(&self, tree: &mut Tree) {
        tree.kernel_files.sort_by_key(|one| one.file.get());
    }

    fn encode(&self, tree: &Tree, out: &mut Buffer) {
        out.records(&tree.kernel_files);
    }

    fn validate(&self, tree: &Tree) -> Result<(), ImageError> {
        kernel_files::validate::validate(tree)
    }

    fn require_complete(&self, tree: &Tree) -> Result<(), ImageError> {
        require_records(
            tree,
            FileKind::Kernel,
            Kind::KernelFile,
            tree.kernel_files.iter().map(|one| one.file.get()),
        )
    }

    fn authorize(&self, _: &User, _: &Tree, _: &mut Demands) {
        // `authz::file_access` checks the paths.
    }

    fn capture(
        &self,
        stage: CaptureStage,
        tree: &mut Tree,
        capture: &mut Capture<'_>,
    ) -> Result<(), CaptureError> {
        match stage {
            CaptureStage::OpenFiles => kernel_files::capture::describe(tree, capture.mode),
            _ => Ok(()),
        }
    }

    fn check(&self, stage: CheckStage, tree: &Tree, check: &mut Check<'_>) {
        if stage == CheckStage::Host {
            kernel_files::restore::check(tree, &mut check.report);
        }
    }

    fn file_kinds(&self) -> &'static [FileKind] {
        &[FileKind::Kernel]
    }

    fn restore(
        &self,
        stage: RestoreStage<'_>,
        tree: &Tree,
        restore: &mut Restore<'_>,
    ) -> Result<(), VesselError> {
        match stage {
            RestoreStage::LateFiles => {
                kernel_files::restore::open(restore.helper, tree, restore.store)
            }
            _ => Ok(()),
        }
    }

    fn module_records(
        &self,
        stage: RecordStage,
        tree: &Tree,
        process: &ModuleRecords<'_>,
        out: &mut Buffer,
    ) {
        if stage == RecordStage::Objects {
            first_held(tree, process.uses, process.index, out);
        }
    }
}

/// Appends the pseudo-files (procfs, sysfs, cgroupfs) whose first holder is the process at `index`.
fn first_held(tree: &Tree, uses: &Uses<'_>, index: usize, buffer: &mut Buffer) {
    for one in &tree.kernel_files {
        let first = uses.descriptors(one.file.get()).first();
        // nsfs has neither text nor a check of the opener.
        let is_namespace = tree
            .file(one.file.get())
            .is_some_and(|of| image::kernel_files::is_namespace(&of.path));
        if let Some(first) = first.filter(|first| first.place == index && !is_namespace) {
            let mut here = *one;
            here.fd = first.descriptor.fd;
            here.tid.set(first.tid);
            buffer.record(&here, &[]);
            files::codec::encode_text(tree, one.file.get(), (first.tid, first.fd()), buffer);
        }
    }
}
