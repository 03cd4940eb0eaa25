// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for copied files and the metadata of files.

use crate::engine::prelude::*;
use crate::engine::resource::Leftover;
use crate::filesync;
use crate::filesync::tree_codec;
use crate::ghost_files;
use pmig_files::databases;
use pmig_files::digests;
use pmig_files::directories;
use pmig_files::manifest;
use pmig_files::plan;
use pmig_files::stale_copies;
use pmig_files::trees;
use pmig_host::paths::path_of;
use pmig_image::error::io;
use pmig_image::filesync::FileAttribute;
use pmig_image::filesync::StaleCopy;
use pmig_sys::selinux;
use pmig_sys::setns;
use pmig_wire::file::open;
use pmig_wire::filesync::Attribute;
use pmig_wire::filesync::Database;
use pmig_wire::filesync::ATTRIBUTE_TOO_LONG;
use std::collections::BTreeSet;
use zerocopy::little_endian::U32;

pub(crate) struct FilesyncResource;

impl Resource for FilesyncResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[
                Kind::Build,
                Kind::Access,
                Kind::Attribute,
                Kind::Directory,
                Kind::Remnant,
                Kind::CopiedRoot,
                Kind::CopiedNode,
                Kind::Database,
            ],
            decode: |tree, counts, record| {
                filesync::codec::take(tree, counts.of(Kind::Attribute), record)
            },
            sort,
            encode,
            validate,
            ..Codec::NONE
        }
    }

    fn authorize(&self, _: &User, tree: &Tree, found: &mut Demands) {
        // `authz::file_access` checks the paths.
        // File capabilities give privileges to whoever executes the file.
        let foreign = tree
            .attributes
            .iter()
            .filter(|one| !is_unprivileged_attribute(one));
        found.extend(foreign.filter_map(|one| Some(tree.file(one.file)?.display())));
    }

    fn stages(&self) -> &'static [Stage] {
        &[
            CaptureFileList(|tree, capture| {
                trees::capture::list(tree, capture.mode)?;
                capture.states.get_mut::<Followed>().0 = stale_copies::capture::follow(tree)
                    .map_err(io("find the files that follow the processes"))?;
                Ok(())
            }),
            CaptureFileMetadata(|tree, capture| {
                if let Some(copies) = capture.copies {
                    manifest::describe(tree, copies, capture.mode)?;
                    stale_copies::capture::leave(tree, &capture.states.get::<Followed>().0);
                    trees::capture::describe(tree, copies);
                }
                databases::describe(tree, capture.mode)?;
                // A survey does that once the processes run again.
                if capture.mode == CaptureMode::Frozen {
                    digests::describe(tree, capture.mode)?;
                }
                directories::capture::describe(tree, capture.copies);
                Ok(())
            }),
            CheckHost(|tree, check| {
                check.plan = plan::check(tree, check.mode, &mut check.report);
                directories::restore::check(tree, &mut check.plan, &mut check.report);
                let is_checkpoint = check.survey.unwrap_or(tree).has_registers();
                databases::check(tree, &check.plan, is_checkpoint, &mut check.report);
            }),
            OpenContents(ghost_files::restore::copies),
            RestorePrivileged(|tree, restore| {
                databases::restore(tree, |index| restore.vessel(index))
            }),
            UndoRecover(stale_copies::restore::clean_up),
        ]
    }

    fn leftovers(&self, tree: &Tree) -> Option<Box<dyn Leftover>> {
        // A process that stays may have these mapped already.
        let shared = tree.files.iter().filter(|of| of.has(open::CONTENT_SHARED));
        let shared = BTreeSet::from_iter(shared.map(|of| &of.path));
        let copies = tree
            .remnants
            .iter()
            .filter(|copy| copy.ctime_ns.is_some() && !shared.contains(&copy.path));
        let copies = Vec::from_iter(copies.cloned());
        (!copies.is_empty()).then(|| Box::new(StaleCopies(copies)) as _)
    }
}

/// These stay, and get a seal.
#[derive(Debug)]
struct StaleCopies(Vec<StaleCopy>);

impl Leftover for StaleCopies {
    fn remove(&mut self) {
        let seal = |copy: StaleCopy| {
            if let Err(error) = stale_copies::seal::apply(&copy) {
                tracing::warn!(%error, path = %path_of(&copy.path).display(), "a return will set this file aside");
            }
        };
        let sealed = setns::outside(|| {
            self.0.drain(..).for_each(seal);
            Ok(())
        });
        if let Err(error) = sealed {
            tracing::warn!(%error, "a return will set the stale copies in memory aside");
        }
    }
}

fn is_unprivileged_attribute(one: &FileAttribute) -> bool {
    const ACLS: [&[u8]; 4] = [
        b"system.posix_acl_access",
        b"system.nfs4_acl",
        b"system.nfs4_dacl",
        b"system.nfs4_sacl",
    ];
    // With SELinux, only an unconfined user gets this far.
    let is_context = one.name == selinux::XATTR.to_bytes() && selinux::is_enabled();
    is_context || one.name.starts_with(b"user.") || ACLS.contains(&&one.name[..])
}

/// The paths of the files that migrate with the processes whether or not they are open.
#[derive(Default)]
struct Followed(BTreeSet<Vec<u8>>);

fn sort(tree: &mut Tree) {
    tree.builds.sort_by_key(|one| one.build.file.get());
    tree.access.sort_by_key(|one| one.file.get());
    tree.attributes.sort_by_key(|one| one.file);
}

fn encode(tree: &Tree, out: &mut Buffer) {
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
    tree_codec::encode(&tree.copied, out);
    out.records(&tree.databases);
    for stored in &tree.stored_ids {
        let file = stored.file.into();
        let tail = [&stored.pid.to_le_bytes()[..], &stored.address.to_le_bytes()].concat();
        out.record(&Database { file }, &tail);
    }
    for one in &tree.remnants {
        out.record(&pmig_wire::filesync::Remnant::from(one), &one.tail());
    }
}

fn validate(tree: &Tree) -> Result<(), ImageError> {
    tree_codec::validate(&tree.copied)?;
    filesync::codec::validate(tree)
}
