// SPDX-License-Identifier: GPL-2.0
//! Looks up how the destination treats a file.

mod types;

pub(crate) use types::Claim;
pub(crate) use types::FileRules;
pub(crate) use types::Fingerprint;
pub(crate) use types::Listing;
pub(crate) use types::Ownership;
pub(crate) use types::Rule;
pub(crate) use types::RuntimeFile;
pub(crate) use types::RuntimeKind;

use crate::image::tree::Tree;

/// Returns the rule for open file `id`.
pub(crate) fn rule(tree: &Tree, id: u32) -> Option<&Rule> {
    tree.file_rules.by_file.get(&id)
}

pub(crate) fn fingerprint(tree: &Tree, id: u32) -> Option<&Fingerprint> {
    match rule(tree, id)? {
        Rule::Contents(fingerprint) | Rule::ContentsAmongLogs(fingerprint) => Some(fingerprint),
        _ => None,
    }
}

pub(crate) fn is_log(tree: &Tree, id: u32) -> bool {
    matches!(rule(tree, id), Some(Rule::Log { .. }))
}

pub(crate) fn is_among_logs(tree: &Tree, id: u32) -> bool {
    matches!(
        rule(tree, id),
        Some(Rule::DataAmongLogs | Rule::ContentsAmongLogs(_))
    )
}

pub(crate) fn runtime_files(tree: &Tree) -> &[RuntimeFile] {
    &tree.file_rules.runtime
}

pub(crate) fn runtime_file<'a>(tree: &'a Tree, path: &[u8]) -> Option<&'a RuntimeFile> {
    runtime_files(tree).iter().find(|file| file.path == path)
}

/// Returns whether open file `id` is never copied.
pub(crate) fn stays(tree: &Tree, id: u32) -> bool {
    matches!(rule(tree, id), Some(Rule::Log { .. } | Rule::HostCache)) || is_among_logs(tree, id)
}
