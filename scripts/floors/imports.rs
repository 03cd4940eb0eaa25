// SPDX-License-Identifier: GPL-2.0
//! Finds which file of a crate imports from which.
//!
//! A file imports from another if it names an item that the other defines, by whatever path. Re-exports and globs are
//! followed to the definition, and neither `mod` nor `pub use` is an import itself. So a `mod.rs` that only declares and
//! re-exports is in no circle, and hides none. Tests do not count. A method call names no path, and is not seen.

use crate::tokens::is_word;
use crate::tokens::product_tokens;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::path::Path;
use std::path::PathBuf;

/// A Rust path, such as `super::image::Pipe`, in segments.
type Segments = Vec<String>;

/// A module that has its own file. An inline module is an item of that file.
#[derive(Default)]
struct Module {
    /// Its path from the crate root, such as `resources::pipe`. The root's is `crate`.
    name: String,
    parent: usize,
    children: BTreeMap<String, usize>,
    items: BTreeSet<String>,
    /// What each `use` binds.
    aliases: BTreeMap<String, Segments>,
    globs: Vec<Segments>,
    /// The paths in its code and in its private `use` declarations.
    mentions: BTreeSet<Segments>,
}

enum Definition {
    Module(usize),
    /// An item of this module.
    Item(usize, String),
}

/// The module `from` names `item`, which the module `to` defines. In another crate, `to` is the top module, as in `pmig_sys::file`.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Import {
    pub(crate) from: String,
    pub(crate) to: String,
    pub(crate) item: String,
}

/// Returns the text of a file, if it exists.
type Reader<'a> = &'a dyn Fn(&Path) -> Option<String>;

/// Returns the imports between the files of the crate whose root is the file `root`.
pub(crate) fn imports(root: &Path, read: Reader<'_>) -> BTreeSet<Import> {
    let mut modules = Modules(Vec::new());
    modules.load("crate".to_owned(), 0, root, read);
    let mut all = BTreeSet::new();
    for (index, module) in modules.0.iter().enumerate() {
        for path in &module.mentions {
            match modules.resolve(index, path, false, 0) {
                Some(Definition::Item(owner, item)) if owner != index => {
                    let (from, to) = (module.name.clone(), modules.0[owner].name.clone());
                    all.insert(Import { from, to, item });
                }
                None if path.len() > 1 && path[0].starts_with("pmig_") => {
                    let (from, to) = (module.name.clone(), path[..2].join("::"));
                    let item = path[2..].join("::");
                    all.insert(Import { from, to, item });
                }
                _ => {}
            }
        }
    }
    all
}

struct Modules(Vec<Module>);

impl Modules {
    /// Adds the module in `file` and all below it, and returns its index.
    fn load(&mut self, name: String, parent: usize, file: &Path, read: Reader<'_>) -> usize {
        let source = read(file).unwrap_or_else(|| panic!("cannot read {}", file.display()));
        let (module, declared) = parse(&product_tokens(&source));
        let index = self.0.len();
        let prefix = match index {
            0 => String::new(),
            _ => format!("{name}::"),
        };
        self.0.push(Module {
            name,
            parent,
            ..module
        });
        let directory = match file.ends_with("mod.rs") || index == 0 {
            true => file.with_file_name(""),
            false => file.with_extension(""),
        };
        for (child, explicit_path) in declared {
            let plain = directory.join(&child).with_extension("rs");
            let child_file = match explicit_path {
                Some(path) => file.with_file_name(path),
                None if read(&plain).is_some() => plain,
                None => directory.join(&child).join("mod.rs"),
            };
            let loaded = self.load(format!("{prefix}{child}"), index, &child_file, read);
            self.0[index].children.insert(child, loaded);
        }
        index
    }

    /// Returns what `path` means in the module `scope`, unless that is in another crate. `is_prefix` says that more segments
    /// follow it, since a function may have the name of a module. `depth` ends the search among globs that import each other.
    fn resolve(
        &self,
        scope: usize,
        path: &[String],
        is_prefix: bool,
        depth: u8,
    ) -> Option<Definition> {
        let Some((name, rest)) = path.split_first() else {
            return Some(Definition::Module(scope));
        };
        match self.look_up(scope, name, is_prefix || !rest.is_empty(), depth)? {
            Definition::Module(inner) => self.resolve(inner, rest, is_prefix, depth),
            item => Some(item),
        }
    }

    fn look_up(&self, scope: usize, name: &str, is_prefix: bool, depth: u8) -> Option<Definition> {
        let module = self.0.get(scope).filter(|_| depth < 8)?;
        let child = match name {
            "crate" => Some(0),
            "self" => Some(scope),
            "super" => Some(module.parent),
            _ => module.children.get(name).copied(),
        };
        if let Some(child) = child.filter(|_| is_prefix) {
            return Some(Definition::Module(child));
        }
        let follow = |path: &Segments, is_prefix| self.resolve(scope, path, is_prefix, depth + 1);
        let is_item = module.items.contains(name);
        let item = is_item.then(|| Definition::Item(scope, name.to_owned()));
        match module.aliases.get(name) {
            Some(path) if is_prefix || !is_item => follow(path, is_prefix),
            _ => item.or(child.map(Definition::Module)).or_else(|| {
                module
                    .globs
                    .iter()
                    .find_map(|glob| match follow(glob, true)? {
                        Definition::Module(inner) => {
                            self.look_up(inner, name, is_prefix, depth + 1)
                        }
                        Definition::Item(..) => None,
                    })
            }),
        }
    }
}

/// Returns the names of a file, and the modules that it declares, each with its `#[path]`.
fn parse(tokens: &[&str]) -> (Module, Vec<(String, Option<PathBuf>)>) {
    const DEFINERS: [&str; 9] = [
        "const", "enum", "fn", "mod", "static", "struct", "trait", "type", "union",
    ];
    let (mut module, mut declared) = (Module::default(), Vec::new());
    let (mut index, mut depth, mut explicit_path) = (0, 0, None);
    while index < tokens.len() {
        let (before, mut length) = (&tokens[..index], 1);
        match tokens[index..] {
            ["{", ..] => depth += 1,
            ["}", ..] => depth -= 1,
            ["#", "[", "path", "=", path, ..] => {
                explicit_path = Some(PathBuf::from(path.trim_matches('"')));
            }
            ["mod", name, ";", ..] => {
                declared.push((name.to_owned(), explicit_path.take()));
                length = 2;
            }
            ["use", first, ..] if is_word(first) => {
                let path = path_at(&tokens[index + 1..]);
                length = 2 * path.len();
                if !matches!(before, [.., "pub" | ")"]) {
                    module.mentions.insert(path.clone());
                }
                let name = match tokens[index + length..] {
                    ["::", "*", ..] => None,
                    ["::", ..] => {
                        assert!(depth > 0, "write one import a line: {path:?}");
                        None
                    }
                    ["as", name, ..] => Some(name),
                    _ => Some(tokens[index + length - 1]),
                };
                match name {
                    // A macro gets a path by `use NAME;`.
                    Some(name) if path == [name] => drop(module.items.insert(name.to_owned())),
                    Some(name) => drop(module.aliases.insert(name.to_owned(), path)),
                    None => module.globs.push(path),
                }
            }
            [keyword, name, ..] if depth == 0 && DEFINERS.contains(&keyword) => {
                module.items.insert(name.to_owned());
            }
            // The name of a field, a parameter or a method.
            [_, ":", ..] => {}
            [word, ..] if is_word(word) && !is_member(before) => {
                let path = path_at(&tokens[index..]);
                length = 2 * path.len() - 1;
                module.mentions.insert(path);
            }
            _ => {}
        }
        index += length;
    }
    (module, declared)
}

/// Whether the word after these tokens is a field, a method or an associated item.
fn is_member(before: &[&str]) -> bool {
    matches!(before, [.., "." | "::" | "fn"]) && !matches!(before, [.., ".", "."])
}

/// Returns the path with which `tokens` begin.
fn path_at(tokens: &[&str]) -> Segments {
    let more = tokens[1..].as_chunks::<2>().0.iter();
    let more = more.take_while(|pair| pair[0] == "::" && is_word(pair[1]));
    let segments = [tokens[0]].into_iter().chain(more.map(|pair| pair[1]));
    segments.map(str::to_owned).collect()
}

#[test]
fn names_are_followed_to_the_file_that_defines_them() {
    let files = [
        ("lib.rs", "mod a; mod b; #[path = \"x.rs\"] mod c;"),
        ("a/mod.rs", "mod run; pub use run::run; pub use run::Job;"),
        (
            "a/run.rs",
            "use crate::b; pub struct Job; pub fn run() { b::f() }",
        ),
        ("b.rs", "use super::a::*; pub fn f() { run(); x.Job }"),
        (
            "x.rs",
            "fn g(_: crate::a::Job) {} #[cfg(test)] use crate::b::f;",
        ),
    ];
    let read = |path: &Path| {
        let file = files.iter().find(|(name, _)| path == Path::new(name));
        file.map(|(_, text)| text.to_string())
    };
    let found = imports(Path::new("lib.rs"), &read).into_iter();
    let found = found.map(|Import { from, to, item }| format!("{from} {to} {item}"));
    let expected = ["a::run b f", "b a::run run", "c a::run Job"];
    assert_eq!(found.collect::<Vec<_>>(), expected);
}
