// SPDX-License-Identifier: GPL-2.0
//! Finds absolute paths in configuration text of any syntax.

use std::collections::BTreeSet;
use std::path::PathBuf;

/// Returns what may be paths, outside comments. One with a variable or wildcard yields the directory before that.
pub(crate) fn paths_in(text: &str) -> BTreeSet<PathBuf> {
    let mut paths = BTreeSet::new();
    for line in text.lines().map(str::trim_start) {
        if matches!(
            line.as_bytes(),
            [] | [b'#' | b';', ..] | [b'/', b'/', ..] | [b'-', b'-', b' ', ..]
        ) {
            continue;
        }
        for (start, _) in line.match_indices('/') {
            let (before, rest) = line.split_at(start);
            // systemd prefixes paths with these.
            let lead = before.trim_end_matches(['-', '+', '!']);
            let begins_word = lead.is_empty()
                || lead.ends_with([' ', '\t', '=', ':', ',', '"', '\'', '(', '[', '<', '>']);
            let is_url = rest.starts_with("//") && !rest.starts_with("///");
            if !begins_word || is_url || before.contains(" #") || before.contains("\t#") {
                continue;
            }
            let phrase = rest
                .split(['"', '\'', ';', ',', ':', ')', ']', '<', '>'])
                .next()
                .unwrap_or(rest);
            // Whether a space ends the path depends on the syntax, so each reading is a candidate.
            let spaces = phrase.match_indices([' ', '\t']).map(|(end, _)| end);
            for end in spaces.take(4).chain([phrase.len()]) {
                let mut path = &phrase[..end];
                if let Some(variable) = path.find(['$', '%', '*', '?', '{', '[']) {
                    path = &path[..path[..variable].rfind('/').unwrap_or(0)];
                }
                if path.len() > 1 && ![" /", " -/", " +/"].iter().any(|next| path.contains(*next)) {
                    paths.insert(PathBuf::from(path).components().collect());
                }
            }
        }
    }
    paths
}
