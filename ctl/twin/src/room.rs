// SPDX-License-Identifier: GPL-2.0
//! Measures what a twin would get of the server's file systems.

use crate::file_systems::FileSystems;
use pmig_sys::command;
use std::cmp::Reverse;
use std::io;
use std::path::Path;
use std::path::PathBuf;
use std::process::Command;

/// Down to `/var/lib/NAME` and `/home/USER/NAME`.
const DEPTH: &str = "--max-depth=3";

/// The space that the trees take.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Of all.
    pub bytes: u64,
    /// Of the directories that have no subdirectory with half of that, the largest first. None is below another.
    pub largest: Vec<(PathBuf, u64)>,
}

impl Usage {
    /// Reads every directory, so it may take minutes.
    pub fn of(all: &FileSystems) -> io::Result<Self> {
        let (mut bytes, mut sizes) = (0, Vec::new());
        for tree in &all.trees {
            let mut du = Command::new("du");
            du.args(["--null", "--one-file-system", "--block-size=1", DEPTH]);
            for path in &tree.excluded {
                du.arg("--exclude").arg(tree.point.join(path));
            }
            // It also fails for a file that is deleted meanwhile.
            let output = du.arg(&tree.point).output()?;
            let text = String::from_utf8_lossy(&output.stdout);
            let parse = |line: &str| {
                let (size, path) = line.split_once('\t')?;
                Some((PathBuf::from(path), size.parse::<u64>().ok()?))
            };
            let own = Vec::from_iter(text.split('\0').filter_map(parse));
            match own.last().filter(|(path, _)| *path == tree.point) {
                Some((_, size)) => bytes += size,
                None => drop(command::printed(&output, "du")?),
            }
            sizes.extend(own.into_iter().filter(|(path, _)| path != Path::new("/")));
        }
        sizes.sort_by_key(|(path, size)| (Reverse(*size), path.as_os_str().len()));
        let mut largest = Vec::<(PathBuf, u64)>::new();
        for (index, (path, size)) in sizes.iter().enumerate() {
            let mut large = sizes[index + 1..]
                .iter()
                .take_while(|(_, part)| *part >= size / 2);
            let is_holder = large.any(|(inner, _)| inner.starts_with(path));
            if !is_holder && !largest.iter().any(|(outer, _)| path.starts_with(outer)) {
                largest.push((path.clone(), *size));
            }
            if largest.len() == 5 {
                break;
            }
        }
        Ok(Self { bytes, largest })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file_systems::Tree;
    use std::fs;

    #[test]
    fn the_largest_directories_are_named_without_those_that_are_left() -> io::Result<()> {
        let root = tempfile::tempdir()?;
        for (path, mib) in [
            ("var/lib/db", 4),
            ("srv/a", 1),
            ("srv/b", 1),
            ("srv/c", 1),
            ("left", 9),
        ] {
            fs::create_dir_all(root.path().join(path))?;
            fs::write(root.path().join(path).join("file"), vec![1; mib << 20])?;
        }
        let tree = Tree {
            point: root.path().into(),
            excluded: vec!["left".into()],
        };
        let usage = Usage::of(&FileSystems {
            trees: vec![tree],
            ..FileSystems::default()
        })?;
        let in_mib = |(path, size): (PathBuf, u64)| (path, size >> 20);
        let expected =
            [("var/lib/db", 4), ("srv", 3)].map(|(path, mib)| (root.path().join(path), mib));
        assert_eq!(usage.bytes >> 20, 7);
        assert_eq!(
            Vec::from_iter(usage.largest.into_iter().map(in_mib)),
            expected
        );
        Ok(())
    }
}
