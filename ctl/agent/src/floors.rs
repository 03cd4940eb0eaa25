// SPDX-License-Identifier: GPL-2.0
//! Tests that imports go one way, and that the protocol does not know the real machine.

#[path = "../../tests/common/floors.rs"]
mod checker;

use checker::imports;
use checker::root;
use std::collections::BTreeSet;
use std::path::Path;
use std::path::PathBuf;

fn top_module(file: &Path) -> String {
    file.iter().next().expect("a name").display().to_string()
}

#[test]
fn no_two_modules_of_a_directory_import_each_other() {
    let mut edges = BTreeSet::new();
    for (file, _, path) in imports() {
        let (from, to) = (
            file.with_extension(""),
            root().join(PathBuf::from_iter(path)),
        );
        let common = from
            .iter()
            .zip(&to)
            .take_while(|(left, right)| left == right)
            .count();
        edges.insert([from, to].map(|path| PathBuf::from_iter(path.iter().take(common + 1))));
    }
    let is_mutual =
        |[from, to]: &&[PathBuf; 2]| from < to && edges.contains(&[to.clone(), from.clone()]);
    let mutual: Vec<_> = edges.iter().filter(is_mutual).collect();
    assert!(mutual.is_empty(), "{mutual:?}");
}

#[test]
fn only_the_released_library_names_the_real_machine() {
    let mut all = imports();
    all.retain(|(_, top, path)| {
        !["host", "released"].contains(&top.as_str())
            && path[0] == "host"
            && path.get(1).is_none_or(|name| name != "common")
    });
    assert!(all.is_empty(), "{all:?}");
}
