// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for file rules.

use crate::engine::prelude::*;
use crate::engine::resource::Leftover;
use crate::file_rules::capture;
use crate::file_rules::create;
use crate::file_rules::listing;
use crate::file_rules::runtime_files;
use crate::file_rules::runtime_files::PidFiles;
use crate::file_rules::shared_memory::SharedMemory;
use pmig_files::digests;
use pmig_host::paths::is_below;
use pmig_host::paths::is_plain;
use pmig_image::data;
use pmig_image::error::io;
use pmig_image::file_rules::Rule;
use pmig_image::records::charge;
use pmig_image::records::parse;
use pmig_image::references::invalid;
use pmig_wire::filesync::FileRule;

const MAX_BYTES: usize = 64 << 20;
/// The file ID in the record of a runtime file.
const NOT_OPEN: u32 = 0;

pub(crate) struct FileRulesResource;

impl Resource for FileRulesResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::FileRule],
            decode,
            encode,
            validate,
            ..Codec::NONE
        }
    }

    /// Digests, caches and listings only compare a file. The other rules are valid only with a workload, which needs root.
    fn authorize(&self, _: &User, _: &Tree, _: &mut Demands) {}

    fn stages(&self) -> &'static [Stage] {
        &[
            CaptureFileList(|tree, capture| {
                runtime_files::describe(tree, capture.mode)
                    .map_err(io("list the service's files in /run"))
            }),
            CaptureFileMetadata(|tree, capture| capture::describe(tree, capture.mode)),
            AdmitTree(|tree, _, found| found.extend(listing::refusals(tree, false))),
            CheckPaths(listing::check),
            RestoreInstalled(|tree, restore| {
                create::runtime_files(tree, |index| restore.pid(index))
            }),
        ]
    }

    fn leftovers(&self, tree: &Tree) -> Option<Box<dyn Leftover>> {
        if data::workload(tree).is_none() || !tree.is_plain_service() || tree.copied.is_checkpoint {
            return None;
        }
        Some(Box::new((PidFiles::of(tree), SharedMemory::of(tree))))
    }
}

impl Leftover for (PidFiles, SharedMemory) {
    fn remove(&mut self) {
        self.0.remove();
        self.1.remove();
    }
}

fn decode(tree: &mut Tree, counts: &mut ByteCounts, record: &Record<'_>) -> Result<(), ImageError> {
    charge(counts.of(Kind::FileRule), MAX_BYTES, record)?;
    let (header, json) = parse::<FileRule>(record)?;
    let (id, rules) = (header.file.get(), &mut tree.file_rules);
    let added = match id {
        NOT_OPEN => serde_json::from_slice(json).map(|file| rules.runtime.push(file)),
        _ => serde_json::from_slice(json).map(|rule| rules.add(id, rule)),
    };
    added.or_else(|_| invalid(Kind::FileRule, id.into(), "it is malformed"))
}

fn encode(tree: &Tree, out: &mut Buffer) {
    let rules = &tree.file_rules;
    let open = rules.by_file.iter().flat_map(|(id, rule)| {
        rule.split()
            .into_iter()
            .map(|part| (*id, serde_json::to_vec(&part)))
    });
    let closed = rules
        .runtime
        .iter()
        .map(|file| (NOT_OPEN, serde_json::to_vec(file)));
    for (id, json) in open.chain(closed) {
        out.record(&FileRule { file: id.into() }, &json.unwrap_or_default());
    }
}

fn validate(tree: &Tree) -> Result<(), ImageError> {
    let rules = &tree.file_rules;
    let is_workload = data::root_workload(tree).is_some();
    for (id, rule) in &rules.by_file {
        let fits = tree.file(*id).is_some_and(|of| match rule {
            Rule::ContentsAmongLogs(_) if !is_workload => false,
            Rule::Contents(_) | Rule::ContentsAmongLogs(_) => {
                of.can_be_offered() && digests::is_accessed(of)
            }
            Rule::HostCache => of.can_be_offered() && !of.is_writable(),
            _ if listing::is_position(rule) => of.kind() == FileKind::Directory,
            _ => is_workload && of.can_be_offered(),
        });
        if !fits {
            return invalid(Kind::FileRule, (*id).into(), "it does not fit its file");
        }
    }
    for file in &rules.runtime {
        if !(is_workload && is_plain(&file.path) && is_below(&file.path, b"/run")) {
            return invalid(Kind::FileRule, 0, "it is no runtime file of a service");
        }
    }
    Ok(())
}
