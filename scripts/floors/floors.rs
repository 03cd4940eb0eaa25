// SPDX-License-Identifier: GPL-2.0
//! Tests that the imports of every crate under `ctl/` go one way. [`imports`] says what counts as one.

mod imports;
mod tokens;

use imports::Import;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::path::PathBuf;
use std::sync::LazyLock;

/// Files may import each other, directly or not, in groups of at most so many.
const LARGEST_CIRCLE: usize = 3;

/// Modules of `ctl/runtime` that implement its `Runtime`, and so belong on a higher floor than their directory.
const ABOVE_THEIR_FLOOR: [&str; 2] = ["systemd::adapter", "systemd::launcher"];

struct Crate {
    /// The text of its `lib.rs`.
    root: String,
    imports: BTreeSet<Import>,
}

/// The crates, by their directories in the repository.
static CRATES: LazyLock<BTreeMap<String, Crate>> = LazyLock::new(|| {
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let inner = ["ctl", "ctl/state"].into_iter().flat_map(|parent| {
        let entries = fs::read_dir(repository.join(parent)).expect(parent);
        entries.map(move |entry| Path::new(parent).join(entry.expect("an entry").file_name()))
    });
    let read = |file: &Path| fs::read_to_string(file).ok();
    let crates = inner.chain([PathBuf::from("ctl")]).filter_map(|directory| {
        let file = repository.join(&directory).join("src/lib.rs");
        let (root, imports) = (read(&file)?, imports::imports(&file, &read));
        assert!(!imports.is_empty(), "no imports in {}", file.display());
        Some((directory.display().to_string(), Crate { root, imports }))
    });
    crates.collect()
});

/// Returns the first `count` segments of the path of a module.
fn ancestor(module: &str, count: usize) -> &str {
    let end = module.match_indices("::").nth(count - 1);
    end.map_or(module, |(end, _)| &module[..end])
}

/// Describes each circle of more than `largest` nodes. `node` says to which one a module belongs, if to any.
fn circles(
    imports: &BTreeSet<Import>,
    largest: usize,
    node: impl Fn(&str) -> Option<&str>,
) -> String {
    let mut edges: BTreeMap<&str, BTreeMap<&str, BTreeSet<&str>>> = BTreeMap::new();
    for import in imports {
        if let Some((from, to)) = node(&import.from).zip(node(&import.to)) {
            let items = edges.entry(from).or_default().entry(to).or_default();
            items.insert(&import.item);
        }
    }
    let reached_from = |start| {
        let (mut reached, mut pending) = (BTreeSet::from([start]), vec![start]);
        while let Some(from) = pending.pop() {
            let targets = edges.get(from).into_iter().flat_map(BTreeMap::keys);
            pending.extend(targets.filter(|to| reached.insert(**to)));
        }
        (start, reached)
    };
    let reached: BTreeMap<_, _> = edges.keys().copied().map(reached_from).collect();
    let circles = reached.iter().map(|(start, targets)| {
        let leads_back = |to: &&&str| reached.get(**to).is_some_and(|back| back.contains(start));
        targets.iter().filter(leads_back).collect::<Vec<_>>()
    });
    let mut text = String::new();
    for circle in BTreeSet::from_iter(circles.filter(|circle| circle.len() > largest)) {
        writeln!(text, "a circle of {}:", circle.len()).expect("a string");
        for from in &circle {
            let is_inside = |(to, _): &(&&str, _)| *to != *from && circle.contains(to);
            for (to, items) in edges[**from].iter().filter(is_inside) {
                let items = Vec::from_iter(items.iter().copied()).join(" ");
                writeln!(text, "  {from} -> {to}: {items}").expect("a string");
            }
        }
    }
    text
}

/// Describes each import that is `forbidden`.
fn listed(imports: &BTreeSet<Import>, forbidden: impl Fn(&Import) -> bool) -> String {
    let found = imports.iter().filter(|import| forbidden(import));
    let lines = found.map(|Import { from, to, item }| format!("  {from} -> {to}: {item}\n"));
    lines.collect()
}

/// Fails with all `faults` that are found in any crate .
fn hold(faults: impl Fn(&Crate) -> String) {
    let mut text = String::new();
    for (name, member) in CRATES.iter() {
        let found = faults(member);
        if !found.is_empty() {
            write!(text, "\n{name}:\n{found}").expect("a string");
        }
    }
    assert!(text.is_empty(), "{text}");
}

#[test]
fn no_circle_spans_more_than_three_files() {
    hold(|member| circles(&member.imports, LARGEST_CIRCLE, |module| Some(module)));
}

#[test]
fn no_circle_spans_two_resources() {
    let imports = &CRATES["ctl/state/resources"].imports;
    let found = circles(imports, 1, |module| Some(ancestor(module, 1)));
    assert!(found.is_empty(), "{found}");
}

/// Each paragraph of a `lib.rs` is a floor, whose modules import only from the paragraphs before it, unless it says that they
/// import each other.
#[test]
fn no_import_runs_upwards() {
    hold(|member| {
        let paragraphs = Vec::from_iter(member.root.split("\n\n"));
        let floor = |module: &str| {
            let declaration = format!("mod {module};");
            paragraphs
                .iter()
                .position(|text| text.contains(&declaration))
        };
        listed(&member.imports, |import| {
            let [from, to] = [&import.from, &import.to].map(|module| ancestor(module, 1));
            if from == to || ABOVE_THEIR_FLOOR.contains(&import.from.as_str()) {
                return false;
            }
            match floor(from).zip(floor(to)) {
                Some((from, to)) if from == to => !paragraphs[to].contains("import each other"),
                Some((from, to)) => from < to,
                // The items of `lib.rs` itself are on no floor.
                None => false,
            }
        })
    });
}

#[test]
fn no_two_modules_of_a_directory_of_the_agent_import_each_other() {
    let siblings = |import: &Import| {
        let segments = import.from.split("::").zip(import.to.split("::"));
        let common = segments.take_while(|(from, to)| from == to).count();
        [&import.from, &import.to].map(|module| ancestor(module, common + 1).to_owned())
    };
    for name in ["ctl/ties", "ctl/agent", "ctl/drain"] {
        let imports = &CRATES[name].imports;
        let edges = BTreeSet::from_iter(imports.iter().map(siblings));
        let found = listed(imports, |import| {
            let [from, to] = siblings(import);
            let are_siblings = from.matches("::").count() == to.matches("::").count();
            are_siblings && edges.contains(&[to, from])
        });
        assert!(found.is_empty(), "{name}:\n{found}");
    }
}

#[test]
fn the_protocol_of_the_agent_does_not_name_the_real_machine() {
    let found = listed(&CRATES["ctl/agent"].imports, |import| {
        ancestor(&import.from, 1) != "host"
            && ancestor(&import.to, 1) == "host"
            && ancestor(&import.to, 2) != "host::common"
    });
    assert!(found.is_empty(), "{found}");
}

#[test]
fn drivers_name_only_the_core_of_a_process() {
    /// The modules that loop over the registry.
    const DRIVERS: [&str; 7] = [
        "admission",
        "authz",
        "capture",
        "codec",
        "host_check",
        "restorer",
        "undo",
    ];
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
    let [drivers, resources] =
        ["ctl/state", "ctl/state/resources"].map(|name| &CRATES[name].imports);
    let registered = resources.iter().filter(|import| import.from == "registry");
    let registered = registered.filter_map(|import| import.to.strip_suffix("::resource"));
    let others =
        BTreeSet::from_iter(registered.filter(|name| *name != "engine" && !CORE.contains(name)));
    assert!(others.contains("pipe"), "{others:?}");
    let names_another = |import: &Import| {
        let module = import.to.trim_start_matches("pmig_resources::");
        DRIVERS.contains(&ancestor(&import.from, 1)) && others.contains(ancestor(module, 1))
    };
    let found = listed(drivers, names_another) + &listed(resources, names_another);
    assert!(found.is_empty(), "{found}");
}
