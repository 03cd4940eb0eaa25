// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for copied files and the metadata of files.

use crate::authz::demands::Violations;
use crate::authz::user::User;
use crate::capture::error::io;
use crate::capture::error::CaptureError;
use crate::codec::records::Buffer;
use crate::codec::records::ByteCounts;
use crate::filesync;
use crate::filesync::databases;
use crate::filesync::directories;
use crate::filesync::image::FileAttribute;
use crate::filesync::manifest;
use crate::filesync::plan;
use crate::filesync::stale_copies;
use crate::filesync::trees;
use crate::image::error::ImageError;
use crate::image::tree::Tree;
use crate::resource::Capture;
use crate::resource::CaptureStage;
use crate::resource::Check;
use crate::resource::CheckStage;
use crate::resource::OpenStage;
use crate::resource::Resource;
use crate::resources::ghost_files;
use crate::restorer::error::VesselError;
use crate::restorer::fdstore::FileRestorer;
use pmig_wire::copy::Attribute;
use pmig_wire::copy::ATTRIBUTE_TOO_LONG;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;
use zerocopy::little_endian::U32;

pub(crate) struct FilesyncResource;

impl Resource for FilesyncResource {
    fn kinds(&self) -> &'static [Kind] {
        &[
            Kind::Build,
            Kind::Access,
            Kind::Attribute,
            Kind::Directory,
            Kind::Remnant,
            Kind::CopiedRoot,
            Kind::CopiedNode,
            Kind::Database,
        ]
    }

    fn decode(
        &self,
        tree: &mut Tree,
        counts: &mut ByteCounts,
        record: &Record<'_>,
    ) -> Result<(), ImageError> {
        filesync::codec::take(tree, counts.of(Kind::Attribute), record)
    }

    fn sort(&self, tree: &mut Tree) {
        tree.builds.sort_by_key(|one| one.build.file.get());
        tree.access.sort_by_key(|one| one.file.get());
        tree.attributes.sort_by_key(|one| one.file);
    }

    fn encode(&self, tree: &Tree, out: &mut Buffer) {
        for one in &tree.builds {
            out.record(&one.build, &one.id);
        }
        out.records(&tree.access);
        for one in &tree.attributes {
            let flags = one.value.as_ref().map_or(ATTRIBUTE_TOO_LONG, |_| 0);
            let record = Attribute {
                file: one.file.into(),
                flags: flags.into(),
                name: U32::new(u32::try_from(one.name.len()).unwrap_or(u32::MAX)),
            };
            let value = one.value.as_deref().unwrap_or_default();
            out.record(&record, &[&one.name, value].concat());
        }
        for one in &tree.ways {
            out.record(&one.directory, &one.path);
        }
        trees::codec::encode(&tree.copied, out);
        out.records(&tree.databases);
        for one in &tree.remnants {
            out.record(&pmig_wire::copy::Remnant::from(one), &one.path);
        }
    }

    fn validate(&self, tree: &Tree) -> Result<(), ImageError> {
        trees::codec::validate(&tree.copied)?;
        filesync::codec::validate(tree)
    }

    fn authorize(&self, _: &User, tree: &Tree, found: &mut Violations) {
        // `authz::file_access` checks the paths.
        // File capabilities give privileges to whoever executes the file.
        let foreign = tree
            .attributes
            .iter()
            .filter(|one| !is_unprivileged_attribute(one));
        found.extend(foreign.filter_map(|one| Some(tree.file(one.file)?.display())));
    }

    fn capture(
        &self,
        stage: CaptureStage,
        tree: &mut Tree,
        capture: &mut Capture<'_>,
    ) -> Result<(), CaptureError> {
        match stage {
            CaptureStage::FileList => {
                trees::capture::list(tree, capture.mode)?;
                capture.followed = stale_copies::capture::follow(tree)
                    .map_err(io("find the files that follow the processes"))?;
                Ok(())
            }
            CaptureStage::FileMetadata => {
                if let Some(copies) = capture.copies {
                    manifest::describe(tree, copies, capture.mode)?;
                    stale_copies::capture::leave(tree, &capture.followed);
                    trees::capture::describe(tree, copies);
                    databases::describe(tree)?;
                }
                directories::capture::describe(tree, capture.copies);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn check(&self, stage: CheckStage, tree: &Tree, check: &mut Check<'_>) {
        if stage == CheckStage::Host {
            check.plan = plan::check(tree, check.mode, &mut check.report);
            directories::restore::check(tree, &mut check.plan, &mut check.report);
            databases::check(tree, &mut check.report);
        }
    }

    fn open(&self, stage: OpenStage, restorer: &FileRestorer<'_>) -> Result<(), VesselError> {
        match stage {
            OpenStage::Contents => ghost_files::restore::copies(restorer),
            _ => Ok(()),
        }
    }

    fn recover(&self) {
        stale_copies::restore::clean_up();
    }
}

fn is_unprivileged_attribute(one: &FileAttribute) -> bool {
    const ACLS: [&[u8]; 4] = [
        b"system.posix_acl_access",
        b"system.nfs4_acl",
        b"system.nfs4_dacl",
        b"system.nfs4_sacl",
    ];
    one.name.starts_with(b"user.") || ACLS.contains(&&one.name[..])
}
