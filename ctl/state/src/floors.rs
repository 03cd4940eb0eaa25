// SPDX-License-Identifier: GPL-2.0
//! Tests that imports go one way, and that drivers name no resource outside the core of a process.

#[path = "../../tests/common/floors.rs"]
mod checker;

use checker::imports;
use std::path::Path;

/// The modules that loop over the registry.
const DRIVERS: [&str; 5] = ["admission", "authz", "capture", "codec", "restorer"];

/// The core of a process.
const CORE: [&str; 12] = [
    "aio",
    "fdtable",
    "files",
    "locks",
    "mempolicy",
    "mm",
    "namespaces",
    "pidns",
    "process",
    "ptrace",
    "threads",
    "timers",
];

/// Returns the top-level module of a file. A resource's `image.rs` may be a module of `image`.
fn top_module(file: &Path) -> String {
    match include_str!("image/mod.rs").contains(&format!("\"../{}.rs\"", file.display())) {
        true => "image".to_owned(),
        false => file.iter().next().expect("a name").display().to_string(),
    }
}

#[test]
fn drivers_name_only_the_core_of_a_process() {
    let is_core = |path: &[String]| {
        path.get(1)
            .is_some_and(|name| CORE.contains(&name.as_str()))
    };
    let mut all = imports();
    all.retain(|(_, top, path)| {
        DRIVERS.contains(&top.as_str()) && path[0] == "resources" && !is_core(path)
    });
    assert!(all.is_empty(), "{all:?}");
}
