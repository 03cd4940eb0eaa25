// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for pidfds.

use crate::compat::kernel_features;
use crate::engine::demands::Demands;
use crate::engine::fdstore::FileRestorer;
use crate::engine::needs::Needs;
use crate::engine::resource::Capture;
use crate::engine::resource::CaptureStage;
use crate::engine::resource::Check;
use crate::engine::resource::CheckStage;
use crate::engine::resource::ModuleRecords;
use crate::engine::resource::OpenStage;
use crate::engine::resource::RecordStage;
use crate::engine::resource::Resource;
use crate::engine::resource::Restore;
use crate::engine::resource::RestoreStage;
use crate::error::CaptureError;
use crate::image::error::ImageError;
use crate::image::limits::MAX_FILES;
use crate::image::records::parse;
use crate::image::records::push;
use crate::image::records::Buffer;
use crate::image::records::ByteCounts;
use crate::image::references::require_records;
use crate::image::tree::Tree;
use crate::image::tree::Uses;
use crate::resources::pidfd;
use crate::user::User;
use pmig_host::error::VesselError;
use pmig_wire::file::FileKind;
use pmig_wire::pidfd::Pidfd;
use pmig_wire::pidfd::PidfdInode;
use pmig_wire::pidfd::Target;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;

pub(crate) struct PidfdResource;

impl Resource for PidfdResource {
    fn kinds(&self) -> &'static [Kind] {
        &[Kind::Pidfd]
    }

    fn decode(
        &self,
        tree: &mut Tree,
        _: &mut ByteCounts,
        record: &Record<'_>,
    ) -> Result<(), ImageError> {
        push(&mut tree.pidfds, record.kind, MAX_FILES, *parse(record)?.0)
    }

    fn sort(&self, tree: &mut Tree) {
        tree.pidfds.sort_by_key(|one| one.file.get());
    }

    fn encode(&self, tree: &Tree, out: &mut Buffer) {
        out.records(&tree.pidfds);
    }

    fn validate(&self, tree: &Tree) -> Result<(), ImageError> {
        pidfd::validate::validate(tree)
    }

    fn require_complete(&self, tree: &Tree) -> Result<(), ImageError> {
        require_records(
            tree,
            FileKind::Pidfd,
            Kind::Pidfd,
            tree.pidfds.iter().map(|one| one.file.get()),
        )
    }

    fn authorize(&self, _: &User, _: &Tree, _: &mut Demands) {
        // Needs no privileges.
    }

    fn capture(
        &self,
        stage: CaptureStage,
        tree: &mut Tree,
        capture: &mut Capture<'_>,
    ) -> Result<(), CaptureError> {
        match stage {
            CaptureStage::OpenFiles => pidfd::capture::describe(tree, capture.mode),
            _ => Ok(()),
        }
    }

    fn check(&self, stage: CheckStage, tree: &Tree, check: &mut Check<'_>) {
        let has_failed =
            |one: &Pidfd| one.target.get() == Target::Gone as u32 && one.number.get() != 0;
        let is_needed = stage == CheckStage::Host && tree.pidfds.iter().any(has_failed);
        kernel_features::PIDFD_STATUS.require(is_needed, &mut check.report);
    }

    fn file_kinds(&self) -> &'static [FileKind] {
        &[FileKind::Pidfd]
    }

    fn open(&self, stage: OpenStage, restorer: &FileRestorer<'_>) -> Result<(), VesselError> {
        match stage {
            OpenStage::Channels => pidfd::restore::gone(restorer),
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
            RestoreStage::LateFiles => pidfd::restore::open(restore.helper, tree, restore.store),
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

    fn needs(&self, tree: &Tree, needs: &mut Needs) {
        needs.helpers += pidfd::restore::helpers(tree);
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
