// SPDX-License-Identifier: GPL-2.0
//! Tests that the imports of the crate that includes this file go one way. Each paragraph of its `lib.rs` is a floor.

use std::fs;
use std::path::Path;
use std::path::PathBuf;

pub(super) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("src")
}

/// Returns the number of the paragraph of `lib.rs` that declares `module`.
fn floor(module: &str) -> usize {
    let mut paragraphs =
        include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/lib.rs")).split("\n\n");
    paragraphs
        .position(|text| text.contains(&format!("mod {module};")))
        .expect(module)
}

fn sources(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).expect("a directory");
    let paths = entries.map(|entry| entry.expect("an entry").path());
    let paths = paths.filter(|path| {
        !path
            .file_name()
            .expect("a name")
            .to_string_lossy()
            .contains("test")
    });
    paths
        .flat_map(|path| {
            if path.is_dir() {
                sources(&path)
            } else {
                vec![path]
            }
        })
        .collect()
}

/// Returns each path into this crate outside tests and comments, with its file and that file's top-level module.
pub(super) fn imports() -> Vec<(PathBuf, String, Vec<String>)> {
    let mut all = Vec::new();
    for file in sources(&root())
        .into_iter()
        .filter(|file| !file.ends_with("floors.rs"))
    {
        let relative = file
            .strip_prefix(root())
            .expect("a source")
            .with_extension("");
        let top = super::top_module(&relative);
        let text = fs::read_to_string(&file).expect("a source");
        let code = text
            .lines()
            .take_while(|line| !line.ends_with("mod tests {"));
        let code = code.map(|line| line.split("//").next().unwrap_or_default());
        for rest in code.flat_map(|line| line.split("crate::").skip(1)) {
            let path = rest
                .split(|letter: char| !letter.is_alphanumeric() && !"_:".contains(letter))
                .next();
            let path = path.unwrap_or_default().split("::").map(str::to_owned);
            all.push((file.clone(), top.clone(), path.collect()));
        }
    }
    assert!(all.len() > 500, "the sources were not found");
    all
}

#[test]
fn no_import_runs_upwards() {
    let mut all = imports();
    // A constant of the crate root is below all floors.
    all.retain(|(.., path)| !path[0].starts_with(char::is_uppercase));
    all.retain(|(_, top, path)| path[0] != *top && floor(&path[0]) >= floor(top));
    assert!(all.is_empty(), "{all:?}");
}
