// SPDX-License-Identifier: GPL-2.0
//! Looks up how the destination treats a file.

mod types;

pub use types::Claim;
pub use types::FileRules;
pub use types::Fingerprint;
pub use types::Listing;
pub use types::Ownership;
pub use types::Rule;
pub use types::RuntimeFile;
pub use types::RuntimeKind;

use crate::tree::Tree;

/// Returns the rule for open file `id`.
pub fn rule(tree: &Tree, id: u32) -> Option<&Rule> {
    tree.file_rules.by_file.get(&id)
}

pub fn fingerprint(tree: &Tree, id: u32) -> Option<&Fingerprint> {
    match rule(tree, id)? {
        Rule::Contents(fingerprint) | Rule::ContentsAmongLogs(fingerprint) => Some(fingerprint),
        _ => None,
    }
}

pub fn is_log(tree: &Tree, id: u32) -> bool {
    matches!(rule(tree, id), Some(Rule::Log { .. }))
}

pub fn is_among_logs(tree: &Tree, id: u32) -> bool {
    matches!(
        rule(tree, id),
        Some(Rule::DataAmongLogs | Rule::ContentsAmongLogs(_))
    )
}

pub fn runtime_files(tree: &Tree) -> &[RuntimeFile] {
    &tree.file_rules.runtime
}

pub fn runtime_file<'a>(tree: &'a Tree, path: &[u8]) -> Option<&'a RuntimeFile> {
    runtime_files(tree).iter().find(|file| file.path == path)
}

/// Returns whether open file `id` is never copied.
pub fn stays(tree: &Tree, id: u32) -> bool {
    matches!(rule(tree, id), Some(Rule::Log { .. } | Rule::HostCache)) || is_among_logs(tree, id)
}
