// SPDX-License-Identifier: GPL-2.0
//! Finds paths, accounts and commands in configuration text of any syntax.

use std::collections::BTreeSet;
use std::path::PathBuf;

/// Returns the lines without their comments.
fn lines(text: &str) -> impl Iterator<Item = &str> {
    let is_comment = |line: &str| {
        ["#", ";", "//", "-- "]
            .iter()
            .any(|mark| line.starts_with(mark))
    };
    text.lines()
        .map(str::trim_start)
        .filter(move |line| !is_comment(line))
        .filter_map(|line| line.split(" #").next()?.split("\t#").next())
}

fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split(|letter| " \t=:,;\"'()[]<>".contains(letter))
        .filter(|word| !word.is_empty())
}

/// Returns what may be relative paths: words with a slash, and the last word of each setting.
pub(crate) fn relative_paths_in(text: &str) -> BTreeSet<&str> {
    lines(text)
        .flat_map(|line| {
            words(line)
                .filter(|word| word.contains('/'))
                .chain(words(line).skip(1).last())
        })
        .filter(|word| !word.starts_with('/') && word.contains(char::is_alphanumeric))
        .map(|word| word.trim_end_matches('/'))
        .collect()
}

/// Returns the values of settings such as `guest_username` or `mail_uid`.
pub(crate) fn accounts_in(text: &str) -> impl Iterator<Item = &str> {
    let is_key = |word: &str| {
        let word = word.to_ascii_lowercase();
        ["account", "uid", "user", "username"]
            .iter()
            .any(|ending| word.ends_with(ending))
    };
    lines(text).filter_map(move |line| words(line).skip_while(|word| !is_key(word)).nth(1))
}

/// Returns what may be absolute paths, outside comments. One with a variable or wildcard yields the directory before that.
pub(crate) fn paths_in(text: &str) -> BTreeSet<PathBuf> {
    let mut paths = BTreeSet::new();
    for line in lines(text) {
        for (start, _) in line.match_indices('/') {
            let (before, rest) = line.split_at(start);
            // systemd prefixes paths with these.
            let lead = before.trim_end_matches(['-', '+', '!']);
            let begins_word = lead.is_empty()
                || lead.ends_with([' ', '\t', '=', ':', ',', '"', '\'', '(', '[', '<', '>']);
            let is_url = rest.starts_with("//") && !rest.starts_with("///");
            if !begins_word || is_url {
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

/// Returns each two neighbouring names or numbers of a line, such as a key and its value, or a host and its port.
pub(crate) fn word_pairs_in(text: &str) -> impl Iterator<Item = (&str, &str)> {
    lines(text).flat_map(|line| {
        let is_separator = |letter: char| !letter.is_alphanumeric() && !"_.-".contains(letter);
        let words = line.split(is_separator).filter(|word| !word.is_empty());
        words.clone().zip(words.skip(1))
    })
}

/// Returns the words of a script that may be commands or their arguments. A path counts if it leads into a directory of programs.
pub(crate) fn commands_in(text: &str) -> impl Iterator<Item = &str> {
    let is_separator = |letter: char| !letter.is_alphanumeric() && !"_.+-/@$".contains(letter);
    lines(text)
        .flat_map(move |line| line.split_inclusive(is_separator))
        // Variables and functions.
        .filter(|word| !word.ends_with(['=', '(']))
        .map(move |word| word.trim_end_matches(is_separator))
        .map(|word| word.rsplit_once("bin/").map_or(word, |(_, name)| name))
        .filter(|word| word.starts_with(char::is_alphabetic) && !word.contains('/'))
}
